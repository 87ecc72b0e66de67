# Sourced by scripts/test after env.sh, setup.sh and smoke.sh: Kubernetes' own tests of its storage and of its API server
# for custom resources, with Quorate in the place of etcd.
# shellcheck shell=bash

KUBERNETES_SOURCE="$ROOT/cluster-tests/kubernetes"
KUBERNETES_VERSION="$(awk '$1 == "k8s.io/apiserver" { print $2 }' "$KUBERNETES_SOURCE/go.mod")"
KUBERNETES="$QUORATE_CACHE/kubernetes-$KUBERNETES_VERSION"
KUBERNETES_LOGS="$ROOT/target/kubernetes"
# Debug information only costs compile time, because Go's stack traces don't need it. past.sh uses the same flags, so that
# both builds share most of their packages in Go's cache.
KUBERNETES_GO_FLAGS=(-gcflags=all=-dwarf=false '-ldflags=-s -w')

# Compiled once, in a quarter of an hour, by one at a time.
setup_kubernetes() {
    command -v go > /dev/null || skip "no Go here to compile Kubernetes' tests with"
    mkdir -p "$QUORATE_CACHE"
    (flock 9 && compile_kubernetes) 9> "$KUBERNETES.lock"
}

# Copies of the two modules, in which the tests can start another program than the etcd that is built into them.
compile_kubernetes() {
    # What was compiled of other sources, or by halves, is compiled again.
    ! diff -qr "$KUBERNETES_SOURCE" "$KUBERNETES/source" > /dev/null 2>&1 || return 0
    local modules server="$KUBERNETES/apiserver/pkg/storage/etcd3/testserver"
    # In its place, for the tests know where they were compiled.
    rm -rf "$KUBERNETES"
    mkdir -p "$KUBERNETES"
    (cd "$KUBERNETES_SOURCE" && go mod download) || return
    modules="$(go env GOMODCACHE)/k8s.io"
    cp -r "$modules/apiserver@$KUBERNETES_VERSION" "$KUBERNETES/apiserver"
    cp -r "$modules/apiextensions-apiserver@$KUBERNETES_VERSION" "$KUBERNETES/apiextensions"
    chmod -R u+w "$KUBERNETES"
    cp "$KUBERNETES_SOURCE/other.go" "$server/"
    sed -i -e 's|^\tdefer autoPortLock.Unlock()$|&\n\tif bin := os.Getenv("OTHER_ETCD"); bin != "" {\n\t\treturn runOther(t, bin, tweakConfig)\n\t}|' \
        -e 's|"tcp", ":0"|"tcp", "127.0.0.1:0"|' "$server/test_server.go"
    grep -q OTHER_ETCD "$server/test_server.go" \
        || die "the test server of Kubernetes $KUBERNETES_VERSION starts etcd in another way"
    mkdir -p "$KUBERNETES/apiextensions/test/load"
    cp "$KUBERNETES_SOURCE/load_test.go" "$KUBERNETES/apiextensions/test/load/"
    say "compiling the tests of Kubernetes $KUBERNETES_VERSION, once"
    (cd "$KUBERNETES/apiserver" && go test "${KUBERNETES_GO_FLAGS[@]}" -vet=off -c -o ../storage.test ./pkg/storage/etcd3) \
        && (cd "$KUBERNETES/apiextensions" && go test "${KUBERNETES_GO_FLAGS[@]}" -vet=off -c -o ../integration.test ./test/integration) \
        && (cd "$KUBERNETES/apiextensions" && go test "${KUBERNETES_GO_FLAGS[@]}" -vet=off -c -o ../load.test ./test/load) \
        && cp -r "$KUBERNETES_SOURCE" "$KUBERNETES/source"
}

# kubernetes_test PROGRAM FOLDER ARGUMENT...: runs it there, and says of all that it prints how the tests ended.
kubernetes_test() (
    log="$KUBERNETES_LOGS/$1.log"
    cd "$KUBERNETES/$2" || exit
    failed=0
    "$KUBERNETES/$1.test" -test.v "${@:3}" > "$log" 2>&1 || failed=$?
    printf '%s: %d passed\n' "$1" "$(grep -c '^--- PASS' "$log")"
    grep -E '^--- FAIL|^ *--- SKIP|^panic:' "$log" || true
    [ "$failed" = 0 ] && grep -q '^--- PASS' "$log"
)

# kubernetes_storage [PATTERN]: the storage of its API server, each test with a member of its own.
kubernetes_storage() {
    mkdir -p "$KUBERNETES_LOGS"
    # The tests tell programs by their names.
    ln -sf "$TARGET/debug/quorate" "$KUBERNETES_LOGS/etcd"
    OTHER_ETCD="$KUBERNETES_LOGS/etcd" \
        kubernetes_test storage apiserver/pkg/storage/etcd3 -test.parallel 4 -test.run "${1:-.}"
}

kubernetes_endpoints() { printf 'http://%s,http://%s,http://%s' "$(smoke_endpoint 1)" "$(smoke_endpoint 2)" "$(smoke_endpoint 3)"; }

# kubernetes_api [PATTERN]: an API server for custom resources on three members. It is told of one: a test of its takes
# what it is told for one address.
kubernetes_api() (
    set -e
    trap 'smoke down > /dev/null 2>&1 || true' EXIT
    mkdir -p "$KUBERNETES_LOGS"
    smoke up --nodes 3 --fresh
    KUBE_INTEGRATION_ETCD_URL="http://$(smoke_endpoint 1)" \
        kubernetes_test integration apiextensions/test/integration -test.run "${1:-.}"
)

# kubernetes_load SECONDS: many clients of such a server, while one member after the other is killed. Nothing that was
# acknowledged may be lost, no watcher may miss a change or see an older one.
kubernetes_load() (
    set -e
    trap 'smoke down > /dev/null 2>&1 || true' EXIT
    mkdir -p "$KUBERNETES_LOGS"
    smoke up --nodes 3 --fresh
    export OBJECTS=300 WATCHERS=20 SECONDS_LONG="$1"
    KUBE_INTEGRATION_ETCD_URL="$(kubernetes_endpoints)" kubernetes_test load apiextensions/test/load &
    load=$!
    member=1
    while kill -0 "$load" 2> /dev/null; do
        smoke kill "$member"
        sleep 3
        smoke restart "$member"
        sleep 5
        member=$((member % 3 + 1))
    done
    wait "$load"
    grep -E '^(updates|get\+update|acknowledged) ' "$KUBERNETES_LOGS/load.log"
)
