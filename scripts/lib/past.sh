# Sourced by scripts/test after env.sh, setup.sh and kubernetes.sh: `kubectl past` on a real Kubernetes control plane.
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
    (cd "$CONTROL_PLANE_SOURCE" && go build -mod=readonly "${KUBERNETES_GO_FLAGS[@]}" -o "$CONTROL_PLANE" tool) \
        && cp "$CONTROL_PLANE_SOURCE/go.mod" "$CONTROL_PLANE/"
}

# on_control_plane SCRIPT etcd|quorate [ARGUMENT...]: runs a script that starts Kubernetes on that store. The logs of all
# processes stay in $SMOKE_DIR.
on_control_plane() {
    local node="$SMOKE_DIR/$1-$2" store="$ETCD/etcd"
    [ "$2" = etcd ] || store="$TARGET/debug/quorate"
    rm -rf "$node"
    mkdir -p "$node/bin"
    ln -s "$store" "$node/bin/etcd"
    ln -s "$TARGET/debug/quorate" "$node/bin/kubectl-past"
    ln -s "$CHART_TOOLS/bin/helm" "$node/bin/helm"
    say "$1.py, with Kubernetes on $2"
    PATH="$node/bin:$CONTROL_PLANE:$PATH" python3 -B "$CONTROL_PLANE_SOURCE/$1.py" "$node" "$QUORATE_CLUSTER_IP" "${@:3}"
}

# Six seeds in a row cover every kind of accident.
past_round_trips() {
    # This release loses an operator's password with its namespace, which shows that a round trip can fail.
    setup_released e75ffdd
    if [ -z "$LONG" ]; then
        on_control_plane round_trip etcd {0..5} --faulty "$RELEASED" 6
    else
        on_control_plane round_trip etcd {0..47} --faulty "$RELEASED" 48
        on_control_plane round_trip quorate {49..60}
    fi
}
