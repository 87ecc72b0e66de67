# Sourced by scripts/release: the archive that install.sh fetches, and what the other packages take from it.
# shellcheck shell=bash

# The same folder, the same bytes. archive FOLDER NAME FILE: what is in FOLDER/NAME, without who packed it and when.
archive() {
    tar -C "$1" --sort=name --mtime="@$SOURCE_DATE_EPOCH" --owner=0 --group=0 --numeric-owner --format=gnu \
        -cf - "$2" | gzip -n9 > "$3"
}

# What the commands say of themselves. describe PROGRAM SHARE
describe() {
    local program="$1" share="$2" page name
    mkdir -p "$share"/{man/man1,bash-completion/completions,zsh/site-functions,fish/vendor_completions.d}
    for page in $(run_as quorate "$program" manual); do
        run_as quorate "$program" manual "$page" | gzip -n9 > "$share/man/man1/$page.1.gz"
    done
    for name in quorate etcdctl; do
        run_as "$name" "$program" completion bash > "$share/bash-completion/completions/$name"
        run_as "$name" "$program" completion zsh > "$share/zsh/site-functions/_$name"
        run_as "$name" "$program" completion fish > "$share/fish/vendor_completions.d/$name.fish"
    done
}

# The folder that everything else is made of: $STAGE/$NAME.
stage() {
    local folder="$STAGE/$NAME" name
    mkdir -p "$folder/systemd"
    strip_program "$1" "$folder/quorate"
    for name in etcd etcdctl etcdutl kubectl-past; do
        ln -s quorate "$folder/$name"
    done
    describe "$folder/quorate" "$folder/share"
    install -D -m 644 packaging/chart/files/alerts.yaml "$folder/share/quorate/alerts.yaml"
    cp README.md CHANGELOG.md LICENSE "$folder/"
    cp packaging/debian/quorate.service "$folder/systemd/"
    for name in quorate-archive-verify.{service,timer}; do
        cp "packaging/debian/quorate.$name" "$folder/systemd/$name"
    done
    notices --package quorate > "$folder/LICENSES-OF-LIBRARIES"
    # Whoever packs may have another umask.
    chmod -R u=rwX,go=rX "$folder"
}

make_lab() {
    local name="quorate-lab-v$VERSION-linux-$MACHINE"
    build_lab_release
    mkdir -p "$STAGE/$name"
    strip_program "$SHIPPED_LAB" "$STAGE/$name/quorate-lab"
    cp docs/judge.md LICENSE "$STAGE/$name/"
    notices --package cluster-tests --no-default-features > "$STAGE/$name/LICENSES-OF-LIBRARIES"
    chmod -R u=rwX,go=rX "$STAGE/$name"
    archive "$STAGE" "$name" "$DIST/$name.tar.gz"
}

make_tarball() { archive "$STAGE" "$NAME" "$DIST/$NAME.tar.gz"; }
