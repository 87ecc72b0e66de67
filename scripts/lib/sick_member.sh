# Sourced by scripts/test: one member of three is sick, and clients that know all three endpoints must not notice.
# shellcheck shell=bash
#
# A load gets the endpoints and a folder, and prints "started". Requests that begin while the folder has the file `count` must
# succeed. When `stop` appears, the load checks that its leases and watches are alive, and prints "N requests".

SICK_CLIENTS="$QUORATE_CACHE/sick-member"

setup_sick_member() {
    need javac default-jdk-headless
    need mvn maven
    need curl
    need ip iproute2
    setup_nft
    local sources="$ROOT/cluster-tests/clients"
    if ! cmp -s "$sources/jetcd/pom.xml" "$SICK_CLIENTS/pom.xml"; then
        rm -rf "$SICK_CLIENTS"
        mvn -q -B -f "$sources/jetcd/pom.xml" dependency:copy-dependencies -DoutputDirectory="$SICK_CLIENTS"
        cp "$sources/jetcd/pom.xml" "$SICK_CLIENTS"
    fi
    javac -Xlint:all,-path,-classfile -Werror -proc:none -cp "$SICK_CLIENTS/*" -d "$SICK_CLIENTS" "$sources/jetcd/Load.java"
    (cd "$sources/go" && go vet . && go build -o "$SICK_CLIENTS/go-load" .)
}

# In namespaces, for a disk that can be filled and a firewall.
sick_member() {
    unshare --mount --net --map-root-user true || skip "this kernel gives no namespaces"
    setup_sick_member
    SICK_CLIENTS="$SICK_CLIENTS" QUORATE_BIN="${QUORATE_BIN:-$TARGET/debug/quorate}" \
        unshare --mount --net --map-root-user "$BASH" "$ROOT/scripts/lib/sick-member" "$@"
}
