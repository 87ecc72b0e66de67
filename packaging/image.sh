# Sourced by scripts/release: the image, made of files alone. No engine, no base image, no shell inside.
# shellcheck shell=bash
#
# It keeps two contracts. etcd's own image: the programs in /usr/local/bin, no entry point, `etcd` where nothing is said, root,
# /var/lib/etcd. And Bitnami's: its folders, and the paths of its scripts, which are links to the program (src/commands/bitnami/).

make_image() {
    local root="$STAGE/image/root" layout="$STAGE/image/layout" out="$DIST/quorate-v$VERSION-image-$MACHINE.tar"
    mkdir -p "$root" "$layout/blobs/sha256"
    fill_root "$root"
    archive_layer "$root" "$STAGE/image/layer.tar"
    describe_image "$layout" "$STAGE/image/layer.tar"
    tar -C "$layout" --sort=name --mtime="@$SOURCE_DATE_EPOCH" --owner=0 --group=0 --numeric-owner --format=gnu \
        -cf "$out" blobs index.json manifest.json oci-layout
}

# The part of the image's name before /etcd. The placeholder in packaging/addresses is not a valid name.
image_path() {
    if [[ "$IMAGES" = '<'* ]]; then echo quorate; else echo "$IMAGES"; fi
}

fill_root() {
    local root="$1" name
    mkdir -p "$root"/{etc/ssl/certs,tmp,run,usr/local/bin,usr/share/doc/quorate,var/etcd,var/lib/etcd} \
        "$root"/opt/bitnami/{etcd/bin,etcd/conf,etcd/certs,etcd/secrets,scripts/etcd} "$root"/{bitnami/etcd,init-snapshot,snapshots}
    cp "$STAGE/$NAME/quorate" "$root/usr/local/bin/"
    for name in etcd etcdctl etcdutl; do
        ln -s quorate "$root/usr/local/bin/$name"
        ln -s ../../../../usr/local/bin/quorate "$root/opt/bitnami/etcd/bin/$name"
    done
    ln -s quorate "$root/usr/local/bin/kubectl-past"
    for name in entrypoint run healthcheck snapshot preupgrade; do
        ln -s ../../../../usr/local/bin/quorate "$root/opt/bitnami/scripts/etcd/$name.sh"
    done
    cp "$STAGE/$NAME"/{LICENSE,LICENSES-OF-LIBRARIES} "$root/usr/share/doc/quorate/"
    cp /etc/ssl/certs/ca-certificates.crt "$root/etc/ssl/certs/"
    printf 'root:x:0:0:root:/root:/sbin/nologin\netcd:x:1001:0:etcd:/var/lib/etcd:/sbin/nologin\n' > "$root/etc/passwd"
    printf 'root:x:0:\netcd:x:1001:\n' > "$root/etc/group"
    # Engines bring their own.
    printf '127.0.0.1 localhost\n::1 localhost\n' > "$root/etc/hosts"
    # Without it some resolvers ask DNS before /etc/hosts.
    printf 'hosts: files dns\n' > "$root/etc/nsswitch.conf"
    chmod -R u=rwX,go=rX "$root"
    # OpenShift starts it as any user, whose group is 0.
    chmod 775 "$root"/{bitnami/etcd,snapshots,opt/bitnami/etcd/{conf,certs,secrets}}
    chmod 1777 "$root/tmp"
    chmod 700 "$root/var/lib/etcd"
}

archive_layer() {
    tar -C "$1" --sort=name --mtime="@$SOURCE_DATE_EPOCH" --owner=0 --group=0 --numeric-owner --format=gnu -cf "$2" .
}

# blob LAYOUT FILE: keeps it there by its digest, and prints {digest, size} in JSON.
blob() {
    local sum
    sum="$(sha256sum < "$2")"
    sum="${sum%% *}"
    cp "$2" "$1/blobs/sha256/$sum"
    printf '{"digest":"sha256:%s","size":%d}' "$sum" "$(stat --format=%s "$2")"
}

describe_image() {
    local layout="$1" layer="$2" work="$STAGE/image" contents packed config manifest name
    # What it is called once it was loaded from the file.
    name="$(image_path)/etcd"
    contents="$(sha256sum < "$layer")"
    gzip -n9 "$layer"
    packed="$(blob "$layout" "$layer.gz")"
    jq --null-input --compact-output --arg contents "sha256:${contents%% *}" --arg machine "$MACHINE" \
        --arg version "$VERSION" --arg revision "$REVISION" --arg time "$(date -u -d "@$SOURCE_DATE_EPOCH" +%FT%TZ)" '{
            created: $time, architecture: $machine, os: "linux",
            config: {
                # QUORATE_IMAGE: here variables of Bitnami'\''s image are a contract, elsewhere chance.
                Env: [
                    "PATH=/usr/local/bin:/opt/bitnami/etcd/bin",
                    "SSL_CERT_FILE=/etc/ssl/certs/ca-certificates.crt",
                    "QUORATE_IMAGE=\($version)"
                ],
                Cmd: ["/usr/local/bin/etcd"],
                WorkingDir: "/var/lib/etcd",
                ExposedPorts: {"2379/tcp": {}, "2380/tcp": {}},
                Labels: {
                    "org.opencontainers.image.title": "Quorate",
                    "org.opencontainers.image.description": "A replicated key-value store that speaks the etcd v3 protocol",
                    "org.opencontainers.image.version": $version,
                    "org.opencontainers.image.revision": $revision,
                    "org.opencontainers.image.licenses": "Apache-2.0",
                    "org.opencontainers.image.created": $time
                }
            },
            rootfs: {type: "layers", diff_ids: [$contents]},
            history: [{created: $time, created_by: "scripts/release"}]
        }' > "$work/config"
    config="$(blob "$layout" "$work/config")"
    jq --null-input --compact-output --argjson config "$config" --argjson layer "$packed" '{
            schemaVersion: 2, mediaType: "application/vnd.oci.image.manifest.v1+json",
            config: ({mediaType: "application/vnd.oci.image.config.v1+json"} + $config),
            layers: [{mediaType: "application/vnd.oci.image.layer.v1.tar+gzip"} + $layer]
        }' > "$work/manifest"
    manifest="$(blob "$layout" "$work/manifest")"
    jq --null-input --compact-output --argjson manifest "$manifest" --arg machine "$MACHINE" --arg tag "v$VERSION" \
        --arg name "$name" '{
            schemaVersion: 2, mediaType: "application/vnd.oci.image.index.v1+json",
            manifests: [{mediaType: "application/vnd.oci.image.manifest.v1+json"} + $manifest + {
                platform: {architecture: $machine, os: "linux"},
                annotations: {
                    "org.opencontainers.image.ref.name": $tag,
                    "io.containerd.image.name": "\(if $name | test("^[^/]*[.:]") then "" else "docker.io/" end)\($name):\($tag)"
                }
            }]
        }' > "$layout/index.json"
    # For a Docker from before it knew OCI's layout.
    jq --null-input --compact-output --argjson config "$config" --argjson layer "$packed" --arg name "$name:v$VERSION" '
        def path: .digest | sub("sha256:"; "blobs/sha256/");
        [{Config: ($config | path), RepoTags: [$name], Layers: [$layer | path]}]' > "$layout/manifest.json"
    printf '{"imageLayoutVersion":"1.0.0"}' > "$layout/oci-layout"
}
