# Sourced by scripts/release: the chart as `helm package` would pack it, but with the same bytes each time.
# shellcheck shell=bash

make_chart() {
    local work="$STAGE/chart" version
    version="$(sed -n 's/^version: //p' packaging/chart/Chart.yaml)"
    mkdir -p "$work"
    cp -R packaging/chart "$work/etcd"
    rm -rf "$work/etcd/ci"
    sed -i "s|^appVersion: .*|appVersion: \"$VERSION\"|" "$work/etcd/Chart.yaml"
    # The chart must ask for the name that image.sh gives the image.
    sed -i "s|<images>|$(image_path)|" "$work/etcd/values.yaml" "$work/etcd/templates/_helpers.tpl"
    chmod -R u=rwX,go=rX "$work/etcd"
    archive "$work" etcd "$DIST/etcd-$version.tgz"
}
