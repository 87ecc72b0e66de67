# Sourced by scripts/test after env.sh and setup.sh: `kubectl past` on a real Kubernetes control plane.
# shellcheck shell=bash

CONTROL_PLANE_SOURCE="$ROOT/cluster-tests/control-plane"
CONTROL_PLANE="$QUORATE_CACHE/control-plane-$(awk '$1 == "k8s.io/kubernetes" { print $2 }' "$CONTROL_PLANE_SOURCE/go.mod")"

# kube-apiserver, kube-controller-manager and kubectl. They are built once, by one process at a time.
setup_control_plane() {
    command -v go > /dev/null || skip "no Go here to build Kubernetes with"
    mkdir -p "$CONTROL_PLANE"
    (flock 9 && build_control_plane) 9> "$CONTROL_PLANE.lock"
}

build_control_plane() {
    # The copy is made last, so an interrupted build starts again.
    ! cmp -s "$CONTROL_PLANE_SOURCE/go.mod" "$CONTROL_PLANE/go.mod" || return 0
    say "building $(basename "$CONTROL_PLANE"), once"
    (cd "$CONTROL_PLANE_SOURCE" && go build -mod=readonly -ldflags='-s -w' -o "$CONTROL_PLANE" tool) \
        && cp "$CONTROL_PLANE_SOURCE/go.mod" "$CONTROL_PLANE/"
}

# past_story etcd|quorate: the store that Kubernetes runs on. The logs of all processes stay in $SMOKE_DIR.
past_story() {
    local node="$SMOKE_DIR/$1" store="$ETCD/etcd"
    [ "$1" = etcd ] || store="$TARGET/debug/quorate"
    need openssl
    need python3
    rm -rf "$node"
    mkdir -p "$node/bin"
    ln -s "$store" "$node/bin/etcd"
    ln -s "$TARGET/debug/quorate" "$node/bin/kubectl-past"
    say "Kubernetes on $1"
    PATH="$node/bin:$CONTROL_PLANE:$PATH" python3 -B "$CONTROL_PLANE_SOURCE/story.py" "$node" "$QUORATE_CLUSTER_IP"
}

check_past_python() (
    set -e
    cd packaging
    "$CHART_TOOLS/bin/ruff" format --config pyproject.toml --check "$CONTROL_PLANE_SOURCE"
    "$CHART_TOOLS/bin/ruff" check --config pyproject.toml "$CONTROL_PLANE_SOURCE"
    "$CHART_TOOLS/bin/mypy" "$CONTROL_PLANE_SOURCE"
)
