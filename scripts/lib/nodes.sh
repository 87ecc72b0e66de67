# Sourced by scripts/test: kubeadm and the chart on real Kubernetes nodes. See cluster-tests/nodes/README.md.
# shellcheck shell=bash

NODES_SOURCE="$ROOT/cluster-tests/nodes"
NODES="$QUORATE_CACHE/nodes"

needs_nodes() {
    local controller
    [ "$(id -u)" = 0 ] || skip "the nodes need root"
    [ "$(uname -m)" = x86_64 ] || skip "the nodes need x86-64"
    for controller in cpu cpuacct cpuset devices freezer memory pids; do
        [ -w "/sys/fs/cgroup/$controller/tasks" ] && grep -q "^[0-9]*:$controller:" /proc/self/cgroup && continue
        skip "the nodes need cgroup v1, with a writable hierarchy for each controller, and $controller has none"
    done
    unshare --net --mount --pid --uts --ipc --cgroup --fork true || skip "the nodes need namespaces"
    grep -qw overlay /proc/filesystems || skip "the nodes need overlayfs"
    mkdir -p "$SMOKE_DIR"
    [[ "$(stat --file-system --format=%T "$SMOKE_DIR")" =~ ^(ext|xfs) ]] || skip "the nodes need ext4 or XFS at $SMOKE_DIR"
    need ip iproute2
    unshare --net sh -c 'ip link add type bridge && ip link add type veth' || skip "the nodes need bridges and veth links"
    need pgrep procps
    need jq
    need openssl
    need python3
}

# One process installs at a time. Each list is copied last, so an interrupted installation starts again.
setup_nodes() (
    set -e
    mkdir -p "$NODES"
    exec 9> "$NODES/lock"
    flock 9
    cmp -s "$NODES_SOURCE/conda.txt" "$NODES/conda/conda.txt" || install_kubernetes
    cmp -s "$NODES_SOURCE/debian.txt" "$NODES/debian/debian.txt" || unpack_container_runtime
    unshare --net env LD_LIBRARY_PATH="$NODES/debian/usr/lib/x86_64-linux-gnu" "$NODES/debian/usr/sbin/iptables" -t nat -S \
        > /dev/null || skip "the nodes need nftables"
)

install_kubernetes() {
    command -v micromamba > /dev/null || skip "no micromamba here to install Kubernetes with"
    say "installing Kubernetes, Helm and CoreDNS into $NODES/conda"
    rm -rf "$NODES/conda"
    micromamba create -q -y -p "$NODES/conda" --override-channels -c conda-forge --file "$NODES_SOURCE/conda.txt" \
        || skip "cannot install the packages in $NODES_SOURCE/conda.txt from conda-forge"
    cp "$NODES_SOURCE/conda.txt" "$NODES/conda/"
}

unpack_container_runtime() (
    local packages name
    command -v apt-get > /dev/null || skip "no apt-get here to download containerd with"
    say "unpacking containerd into $NODES/debian"
    mapfile -t packages < <(grep -v '^#' "$NODES_SOURCE/debian.txt")
    rm -rf "$NODES/debian"
    # The controller manager's pod mounts this directory, and can't create it in a read-only /usr.
    mkdir -p "$NODES/debian/usr/libexec/kubernetes/kubelet-plugins/volume/exec"
    cd "$NODES/debian" || exit
    apt_download "${packages[@]}" || { apt_update_once && apt_download "${packages[@]}"; } \
        || skip "cannot download the packages in $NODES_SOURCE/debian.txt"
    for name in *.deb; do
        dpkg -x "$name" .
        rm "$name"
    done
    for name in bin sbin lib; do
        [ ! -d "$name" ] || cp -a "$name" usr/
    done
    for name in {iptables,ip6tables}{,-save,-restore}; do
        ln -sf xtables-nft-multi "usr/sbin/$name"
    done
    cp "$NODES_SOURCE/debian.txt" .
)

# pack_for_nodes SOURCES VERSION PROGRAM DIRECTORY: makes the image and the chart with the packaging scripts in SOURCES.
# shellcheck disable=SC2034 # The packaging scripts read these variables.
pack_for_nodes() (
    set -e
    local script library
    cd "$1" || exit
    for script in addresses tarball.sh image.sh chart.sh; do
        # shellcheck source=/dev/null
        source "packaging/$script"
    done
    VERSION="$2" DIST="$4" STAGE="$4/stage" NAME=program MACHINE=amd64 REVISION=none SOURCE_DATE_EPOCH=0
    mkdir -p "$STAGE/$NAME" "$STAGE/image/root"
    strip -o "$STAGE/$NAME/quorate" "$3"
    touch "$STAGE/$NAME"/{LICENSE,LICENSES-OF-LIBRARIES}
    # A debug build needs shared libraries, and a released commit is built as one.
    for library in $(ldd "$3" 2> /dev/null | grep -o '/[^ ]*'); do
        cp --dereference --parents "$library" "$STAGE/image/root"
    done
    make_image
    make_chart
    mv "$STAGE/$NAME/quorate" "$DIST/"
    rm -rf "$STAGE"
)

# pack_releases PROGRAM: puts this release into $SMOKE_DIR/current, and the one before it into $SMOKE_DIR/previous.
pack_releases() {
    local commit="$LAST_RELEASE" version
    version="$(release_version)"
    git cat-file -e "$commit^{commit}" || skip "this clone lacks the commit $commit; run git fetch --unshallow"
    setup_released "$commit"
    rm -rf "$SMOKE_DIR"/{current,previous}
    mkdir -p "$SMOKE_DIR/previous/sources"
    git archive "$commit" packaging | tar --extract --directory "$SMOKE_DIR/previous/sources"
    # The commit names the release, because its program may report another version.
    pack_for_nodes "$SMOKE_DIR/previous/sources" "0.0.0-$commit" "$RELEASED" "$SMOKE_DIR/previous"
    pack_for_nodes "$ROOT" "$version" "$1" "$SMOKE_DIR/current"
}

# nodes_story [SCENARIO...]: the logs of all nodes stay in $SMOKE_DIR.
nodes_story() {
    LAB_PROGRAMS="$NODES" PATH="$ETCD:$VERSITYGW:$PATH" python3 -B "$NODES_SOURCE/story.py" "$SMOKE_DIR" "$@"
}
