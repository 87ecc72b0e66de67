# Sourced by scripts/test after smoke.sh: what scripts/release makes, installed and used as by somebody who found it.
# shellcheck shell=bash

# The version that is in Cargo.toml.
release_version() { sed -n '/^\[workspace.package\]/,/^\[/s/^version = "\(.*\)"/\1/p' Cargo.toml; }

make_key() {
    need openssl
    openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out "$SMOKE_DIR/$1.key"
    openssl pkey -in "$SMOKE_DIR/$1.key" -pubout -out "$SMOKE_DIR/$1.pub"
}

# Packs twice, into two folders: the same bytes.
smoke_release() (
    set -e
    version="$(release_version)"
    rm -rf "$SMOKE_DIR"
    mkdir -p "$SMOKE_DIR"
    make_key maintainer
    scripts/release "$version" --arch "$(debian_arch)" --to "$SMOKE_DIR/dist" --key "$SMOKE_DIR/maintainer.key"
    scripts/release "$version" --arch "$(debian_arch)" --to "$SMOKE_DIR/again"
    cmp "$SMOKE_DIR/dist/SHA256SUMS" "$SMOKE_DIR/again/SHA256SUMS"
    if scripts/release 99.0.0 --to "$SMOKE_DIR/wrong" 2> "$SMOKE_DIR/refusal"; then
        printf 'a version that is not in Cargo.toml was packed\n'
        exit 1
    fi
    says 'the version in Cargo.toml is' cat "$SMOKE_DIR/refusal"
    # The docs say the addresses that the one place has.
    source packaging/addresses
    grep -qF "$DOWNLOADS/" docs/installing.md
    grep -qF "$IMAGES/etcd" docs/installing.md
    grep -qF "$REPOSITORY" README.md
    grep -qF "$SECURITY_CONTACT" SECURITY.md
)

# The release passes its check, and each way of tampering with it fails.
smoke_check() (
    set -e
    forged="$SMOKE_DIR/forged"
    scripts/check-release --key "$SMOKE_DIR/maintainer.pub" "$SMOKE_DIR/dist"
    make_key forger
    # rejected MESSAGE COMMAND: runs COMMAND in a copy of the release.
    rejected() {
        rm -rf "$forged"
        cp -r "$SMOKE_DIR/dist" "$forged"
        (cd "$forged" && eval "$2")
        says "$1" sh -c '! "$@" 2>&1' - scripts/check-release --key "$SMOKE_DIR/maintainer.pub" "$forged"
    }
    rejected 'do not match' 'echo >> install.sh'
    rejected 'extra.deb is not in' 'touch extra.deb'
    rejected 'is not signed' 'rm SHA256SUMS.sig'
    rejected 'was changed' 'sed -i 1d SHA256SUMS'
    rejected 'was not signed with' 'openssl dgst -sha256 -sign ../forger.key SHA256SUMS | base64 > SHA256SUMS.sig'
)

# The command from docs/installing.md, with the real cosign.
smoke_cosign() (
    set -e
    PATH="$PATH:$QUORATE_CACHE/cosign/bin"
    if ! command -v cosign > /dev/null; then
        command -v micromamba > /dev/null || skip "no cosign here, and no micromamba to install it with"
        micromamba create -q -y -p "$QUORATE_CACHE/cosign" -c conda-forge cosign
    fi
    cd "$SMOKE_DIR/dist"
    # Without a network: the check must not depend on Sigstore's services.
    verify() { unshare --net cosign verify-blob --key "$1" --signature SHA256SUMS.sig --insecure-ignore-tlog SHA256SUMS; }
    verify ../maintainer.pub
    ! verify ../forger.pub
)

# takes_a_put PORT COMMAND...: the member that this starts takes a put and gives it back; then it is ended.
takes_a_put() (
    port="$1"
    shift
    # With a process group of its own: it may be started by others, which do not pass signals on.
    set -m
    "$@" > "$SMOKE_DIR/member.log" 2>&1 &
    member=$!
    set +m
    trap 'kill -- "-$member" 2> /dev/null; wait "$member" 2> /dev/null || true' EXIT
    begun=$SECONDS
    until "$SMOKE_CTL" --endpoints "$QUORATE_CLUSTER_IP:$port" put greeting hello > /dev/null 2>&1; do
        if [ $((SECONDS - begun)) -gt 30 ] || ! kill -0 "$member" 2> /dev/null; then
            printf 'no put within 30 s; the member said:\n'
            tail -n 20 "$SMOKE_DIR/member.log"
            exit 1
        fi
        sleep 0.1
    done
    expect "what was put" hello "$("$SMOKE_CTL" --endpoints "$QUORATE_CLUSTER_IP:$port" get greeting --print-value-only)"
)

smoke_install() (
    set -e
    prefix="$SMOKE_DIR/prefix" begun=$SECONDS
    export PREFIX="$prefix" FROM="$SMOKE_DIR/dist" NAMES="etcd etcdctl"
    sh "$FROM/install.sh"
    SMOKE_CTL="$prefix/bin/etcdctl"
    url="http://$QUORATE_CLUSTER_IP:27379"
    takes_a_put 27379 "$prefix/bin/etcd" --data-dir "$SMOKE_DIR/installed.etcd" --listen-client-urls "$url" \
        --advertise-client-urls "$url" --listen-peer-urls "http://$QUORATE_CLUSTER_IP:27380"
    printf 'from the archive to the first put and back: %d s\n' $((SECONDS - begun))
    says 'from.*key' gzip -dc "$prefix/share/man/man1/quorate-get.1.gz"
    says from-key cat "$prefix/share/bash-completion/completions/quorate"
    cmp packaging/chart/files/alerts.yaml "$prefix/share/quorate/alerts.yaml"
    says 'kubectl past' "$prefix/bin/kubectl-past" --help
    # Another program named kubectl-past is kept.
    mkdir -p "$SMOKE_DIR/taken/bin"
    printf 'other\n' > "$SMOKE_DIR/taken/bin/kubectl-past"
    PREFIX="$SMOKE_DIR/taken" sh "$FROM/install.sh"
    expect "the other kubectl-past" other "$(cat "$SMOKE_DIR/taken/bin/kubectl-past")"
    # Alpine has only BusyBox's tools.
    need busybox
    mkdir "$SMOKE_DIR/busybox"
    "$(command -v busybox)" --install -s "$SMOKE_DIR/busybox"
    env PATH="$SMOKE_DIR/busybox" PREFIX="$SMOKE_DIR/alpine" sh "$FROM/install.sh"
    diff -r "$prefix" "$SMOKE_DIR/alpine"
    sh "$FROM/install.sh" quorate-lab
    says 'passed all' "$prefix/bin/quorate-lab" judge --only features --report "$SMOKE_DIR/judged" -- "$prefix/bin/etcd"
    # The programs are stripped, but the mangled names of C++ types remain.
    grep -qa N7rocksdb "$prefix/bin/quorate" || expect "RocksDB in quorate" yes no
    ! grep -qa N7rocksdb "$prefix/bin/quorate-lab" || expect "RocksDB in quorate-lab" no yes
    # An archive that is not the one of the release installs nothing.
    cp -r "$SMOKE_DIR/dist" "$SMOKE_DIR/changed"
    printf x >> "$(ls "$SMOKE_DIR"/changed/quorate-v*.tar.gz)"
    if FROM="$SMOKE_DIR/changed" PREFIX="$SMOKE_DIR/nothing" sh "$FROM/install.sh" 2> /dev/null; then
        printf 'a changed archive was installed\n'
        exit 1
    fi
    [ ! -e "$SMOKE_DIR/nothing" ]
)

# A Debian of its own, to install into: made once.
DEBIAN="$QUORATE_CACHE/debian-bookworm-$(dpkg --print-architecture 2> /dev/null || true).tar.gz"
setup_debian() (
    set -e
    [ ! -f "$DEBIAN" ] || return 0
    need debootstrap
    say "bootstrapping a Debian into $DEBIAN"
    folder="$(mktemp -d)"
    trap 'rm -rf "$folder"' EXIT
    debootstrap --variant=minbase --include=adduser,systemd bookworm "$folder" > "$LOGS/debootstrap.txt"
    mkdir -p "$QUORATE_CACHE"
    tar -C "$folder" -czf "$DEBIAN.part" .
    mv "$DEBIAN.part" "$DEBIAN"
)

# in_debian COMMAND...: there, with processes of its own. A service manager would start services; nobody does here.
in_debian() {
    unshare --mount --pid --fork --kill-child --mount-proc="$SMOKE_DIR/debian/proc" \
        chroot "$SMOKE_DIR/debian" env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin DEBIAN_FRONTEND=noninteractive "$@"
}

# Beside Debian's etcd, then in its place, then gone: nothing of anybody's data is lost.
smoke_debian() (
    set -e
    root="$SMOKE_DIR/debian"
    mkdir -p "$root"
    tar -C "$root" -xzf "$DEBIAN"
    # It was bootstrapped in a folder that only its owner may enter.
    chmod 755 "$root"
    printf '#!/bin/sh\nexit 101\n' > "$root/usr/sbin/policy-rc.d"
    chmod +x "$root/usr/sbin/policy-rc.d"
    (cd "$root/tmp" && apt_download etcd-server)
    cp "$SMOKE_DIR"/dist/*.deb "$root/tmp/"
    in_debian sh -c 'dpkg --install /tmp/etcd-server_*.deb'
    printf 'ETCD_MAX_TXN_OPS=200\n' >> "$root/etc/default/etcd"
    mkdir -p "$root/var/lib/etcd/default/member"
    printf 'precious\n' > "$root/var/lib/etcd/default/member/data"

    begun=$SECONDS
    in_debian sh -c 'dpkg --install /tmp/quorate_*.deb'
    expect "who owns /usr/bin/etcd" "etcd-server: /usr/bin/etcd" "$(in_debian dpkg --search /usr/bin/etcd)"
    says 'kubectl past' in_debian kubectl-past --help
    for rules in quorate/alerts.yaml doc/quorate/examples/archive-rules.yaml; do
        in_debian cat "/usr/share/$rules" | cmp packaging/chart/files/alerts.yaml -
    done
    in_debian install -d -m 700 -o quorate -g quorate /var/lib/quorate
    url="http://$QUORATE_CLUSTER_IP:27379"
    SMOKE_CTL="$SMOKE_DIR/prefix/bin/etcdctl"
    takes_a_put 27379 in_debian setpriv --reuid quorate --regid quorate --clear-groups quorate serve \
        --data-dir /var/lib/quorate/default --listen-client-urls "$url" --advertise-client-urls "$url" \
        --listen-peer-urls "http://$QUORATE_CLUSTER_IP:27380"
    printf 'from the .deb to the first put and back: %d s\n' $((SECONDS - begun))

    settings="$(cat "$root/etc/default/etcd")"
    in_debian sh -c 'dpkg --install /tmp/quorate-etcd_*.deb' < /dev/null
    # It exits with 0 after a warning, such as one about a misspelled setting.
    says_nothing "systemd's warnings" in_debian sh -c '"$@" 2>&1' - systemd-analyze --man=no verify \
        /lib/systemd/system/{quorate,etcd}.service /lib/systemd/system/quorate-archive-verify.{service,timer}
    in_debian id etcd
    in_debian sh -c 'dpkg --install /tmp/quorate_*.deb /tmp/quorate-etcd_*.deb'
    in_debian dpkg --purge quorate-etcd quorate
    expect "the data of etcd" precious "$(cat "$root/var/lib/etcd/default/member/data")"
    expect "the settings of etcd" "$settings" "$(cat "$root/etc/default/etcd")"
    [ -d "$root/var/lib/quorate/default/member" ]

    # Without Debian's etcd, the package creates the settings and purges them.
    in_debian dpkg --purge etcd-server
    in_debian sh -c 'dpkg --install /tmp/quorate_*.deb /tmp/quorate-etcd_*.deb'
    cmp packaging/debian/etcd.settings "$root/etc/default/etcd"
    in_debian dpkg --purge quorate-etcd quorate
    [ ! -e "$root/etc/default/etcd" ]

    # A routine cleanup purges the etcd that was replaced.
    in_debian sh -c 'dpkg --install /tmp/etcd-server_*.deb'
    printf 'ETCD_MAX_TXN_OPS=200\n' >> "$root/etc/default/etcd"
    in_debian sh -c 'dpkg --install /tmp/quorate_*.deb /tmp/quorate-etcd_*.deb' < /dev/null
    in_debian dpkg --purge etcd-server
    expect "the data after etcd's purge" precious "$(cat "$root/var/lib/etcd/default/member/data")"
    expect "the settings after etcd's purge" "$settings" "$(cat "$root/etc/default/etcd")"
    in_debian id etcd
    expect "the modes of the settings" "600 600" "$(stat -c %a "$root"/etc/default/{etcd,quorate} | xargs)"
)

# The image by its files: each has the digest that it is called by, and the configuration names the layer that there is.
smoke_image() (
    set -e
    image="$SMOKE_DIR/image"
    mkdir -p "$image/layout" "$image/rootfs"
    tar -C "$image/layout" -xf "$(ls "$SMOKE_DIR"/dist/quorate-*-image-*.tar)"
    cd "$image/layout"
    for blob in blobs/sha256/*; do
        expect "the digest of $blob" "$(basename "$blob")" "$(sha256sum < "$blob" | cut -d ' ' -f 1)"
    done
    blob() { jq -er "$2" "$1" | sed 's|^sha256:|blobs/sha256/|'; }
    manifest="$(blob index.json '.manifests[0].digest')"
    config="$(blob "$manifest" .config.digest)"
    layer="$(blob "$manifest" '.layers[0].digest')"
    expect "the layer" "$(jq -r '.rootfs.diff_ids[0]' "$config")" "sha256:$(gzip -dc "$layer" | sha256sum | cut -d ' ' -f 1)"
    tar -C ../rootfs -xzf "$layer"
    for name in usr/local/bin/{etcd,etcdctl,etcdutl,kubectl-past} opt/bitnami/etcd/bin/etcd \
        opt/bitnami/scripts/etcd/{run,healthcheck}.sh; do
        expect "where $name leads" "$image/rootfs/usr/local/bin/quorate" "$(realpath "../rootfs/$name")"
    done
    cp "$config" ../image.json
)

# run_image NAME USER VARIABLE=VALUE...: starts what the image says, as that user, with a root folder that is read-only and
# an empty volume; nothing of an engine is needed.
run_image() {
    local name="$1" user="$2" bundle="$SMOKE_DIR/image"
    shift 2
    rm -rf "$bundle/$name"
    mkdir -p "$bundle/$name/volume"
    chown "$user:0" "$bundle/$name/volume"
    (cd "$bundle/$name" && runc spec)
    jq --slurpfile image "$bundle/image.json" --argjson user "$user" --arg bundle "$bundle" --arg name "$name" \
        '.process.terminal = false | .process.user = {uid: $user, gid: 0} | .process.cwd = $image[0].config.WorkingDir
        | .process.args = $image[0].config.Cmd | .process.env = $image[0].config.Env + $ARGS.positional
        | .process.capabilities = (if $user == 0 then .process.capabilities | map_values(["CAP_CHOWN", "CAP_SETUID", "CAP_SETGID", "CAP_DAC_OVERRIDE"]) else {} end)
        | .root = {path: "\($bundle)/rootfs", readonly: true}
        | .linux.namespaces |= map(select(.type != "cgroup"))
        | .mounts += [{destination: "/bitnami/etcd", type: "bind", source: "\($bundle)/\($name)/volume", options: ["rbind", "rw"]}]' \
        --args "$@" < "$bundle/$name/config.json" > "$bundle/$name/config.part"
    mv "$bundle/$name/config.part" "$bundle/$name/config.json"
    runc run --bundle "$bundle/$name" "quorate-smoke-$name" > "$bundle/$name/log" 2>&1 &
}

# Bitnami's contract: a password from the first answer on, their health check and their snapshots, as any user and as root.
smoke_container() (
    set -e
    need runc
    trap 'for name in any root; do runc kill "quorate-smoke-$name" KILL 2> /dev/null || true; done; wait
        for name in any root; do runc delete --force "quorate-smoke-$name" 2> /dev/null || true; done' EXIT
    for user in any:4711 root:0; do
        name="${user%:*}" begun=$SECONDS
        run_image "$name" "${user#*:}" ETCD_ROOT_PASSWORD=s3cret ETCD_SNAPSHOTS_DIR=/bitnami/etcd
        inside() { runc exec "quorate-smoke-$name" "$@"; }
        until inside /opt/bitnami/scripts/etcd/healthcheck.sh > /dev/null 2>&1; do
            if [ $((SECONDS - begun)) -gt 30 ]; then
                printf 'the image does not get well as %s:\n' "$user"
                tail -n 20 "$SMOKE_DIR/image/$name/log"
                exit 1
            fi
            sleep 0.1
        done
        says OK inside /usr/local/bin/etcdctl --user root:s3cret put greeting hello
        printf 'from the image to the first put as %s: %d s\n' "$user" $((SECONDS - begun))
        says 'user name is empty' sh -c '! "$@" 2>&1' - runc exec "quorate-smoke-$name" etcdctl put greeting nobody
        says 'Snapshot saved' inside /opt/bitnami/scripts/etcd/snapshot.sh
        ls "$SMOKE_DIR/image/$name"/volume/db-*
        says 'ready to serve client requests' cat "$SMOKE_DIR/image/$name/log"
        ! grep -q s3cret "$SMOKE_DIR/image/$name/log" || expect "the root password in the log" no yes
    done
    # Nobody stays root there.
    expect "whose the data are" 1001 "$(stat -c %u "$SMOKE_DIR/image/root/volume/data")"
)

HELM_VERSION=v4.3.2
setup_helm() {
    [ ! -x "$CHART_TOOLS/bin/helm" ] || return 0
    command -v go > /dev/null || skip "no Go here to build Helm with"
    say "building Helm $HELM_VERSION, once: nine minutes of processor time"
    GOBIN="$CHART_TOOLS/bin" go install "helm.sh/helm/v4/cmd/helm@$HELM_VERSION"
}

# The image's files and settings around an empty program: whoever starts it mounts one over that.
make_hollow_image() (
    set -e
    # shellcheck source=packaging/addresses
    source "$ROOT/packaging/addresses"
    # shellcheck source=packaging/image.sh
    source "$ROOT/packaging/image.sh"
    rm -rf "$SMOKE_DIR"
    STAGE="$SMOKE_DIR" DIST="$SMOKE_DIR" NAME=hollow
    VERSION="$(release_version)" MACHINE="$(debian_arch)" REVISION=none SOURCE_DATE_EPOCH=0
    mkdir -p "$STAGE/$NAME"
    touch "$STAGE/$NAME"/{quorate,LICENSE,LICENSES-OF-LIBRARIES}
    make_image
)

# What the chart renders, as processes: tests/chart/try_chart.py. Their namespaces need no root.
play_chart() {
    local within=(unshare --user --map-root-user --net --mount --pid --fork --kill-child --mount-proc) story
    "${within[@]}" true || skip "this kernel gives nobody namespaces, in which the chart's pods could run"
    need ip iproute2
    need jq
    make_hollow_image
    for story in users peers; do
        printf '\n%s\n' "$story"
        "${within[@]}" "$CHART_TOOLS/bin/python" -B tests/chart/try_chart.py --helm "$CHART_TOOLS/bin/helm" \
            --chart packaging/chart --image "$SMOKE_DIR/image" --program "$TARGET/debug/quorate" \
            --logs "$SMOKE_DIR" "$story"
    done
}
