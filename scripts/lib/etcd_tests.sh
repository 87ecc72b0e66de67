# Sourced by scripts/test after setup.sh: etcd's own end-to-end tests, with Quorate in the place of its server.
# shellcheck shell=bash

ETCD_TESTS_SOURCE="$ROOT/cluster-tests/etcd-tests"
ETCD_TESTS="$QUORATE_CACHE/$(sed -nE 's|^\s*go.etcd.io/etcd/tests/v3 v([0-9.]+).*|etcd-tests-\1|p' "$ETCD_TESTS_SOURCE/go.mod")"

# Compiled once, in two minutes.
setup_etcd_tests() {
    local suite made="$ETCD_TESTS.part.$$"
    [ ! -d "$ETCD_TESTS" ] || return 0
    mkdir -p "$made"
    for suite in common e2e; do
        (cd "$ETCD_TESTS_SOURCE" && go test -mod=readonly -vet=off -tags e2e -c -o "$made/$suite.test" "go.etcd.io/etcd/tests/v3/$suite") \
            || { rm -rf "$made"; return 1; }
    done
    mv -T "$made" "$ETCD_TESTS"
}

# etcd_tests SUITE PATTERN: those of its tests, but for what cluster-tests/etcd-tests/differences names.
etcd_tests() (
    log="$ROOT/target/test/etcd-tests-$1.log" failed=0
    programs="$ROOT/target/etcd-tests"
    mkdir -p "$programs"
    # The tests tell programs by their names.
    ln -sf "$TARGET/debug/quorate" "$programs/etcd"
    ln -sf "$ETCD/etcdctl" "$ETCD/etcdutl" "$programs/"
    differences="$(awk '/^Test/ { printf "%s^%s$", separator, $1; separator = "|" }' "$ETCD_TESTS_SOURCE/differences")"
    sources="$(cd "$ETCD_TESTS_SOURCE" && go list -mod=readonly -m -f '{{.Dir}}' go.etcd.io/etcd/tests/v3)"
    # Their certificates are beside them.
    cd "$sources/$1" || exit
    "$ETCD_TESTS/$1.test" -bin-dir "$programs" -test.v -test.timeout 60m -test.run "$2" -test.skip "$differences" \
        > "$log" 2>&1 || failed=$?
    printf '%s: %d passed\n' "$1" "$(grep -c '^--- PASS' "$log")"
    grep -E '^ *--- (FAIL|SKIP)|^panic:' "$log" || true
    [ "$failed" = 0 ] && grep -q '^--- PASS' "$log"
)
