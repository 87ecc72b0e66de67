# Sourced by scripts/test: runs the manual's example programs through scripts/partition.
# shellcheck shell=bash

SERVICE_FAULTS=(--fault 'kill-leader at 2s for 4s' --fault 'isolate-leader at 9s for 8s' --fault 'silence-leader at 20s for 15s')
# Just after the last fault.
DRAIN_AT_SECONDS=36

# two_copies SERVICE: runs as the tested program. Job N adds N to the total, so a job that is lost or repeated changes it.
two_copies() {
    local first second created total
    "$1" &
    first=$!
    "$1" &
    second=$!
    sleep "$DRAIN_AT_SECONDS"
    "$QUORATE" put service/config/state draining --command-timeout 30s
    wait "$first"
    wait "$second"
    created="$("$QUORATE" get service/created --print-value-only)"
    total="$("$QUORATE" get service/total --print-value-only)"
    echo "$created jobs have a total of $total"
    [ "$created" -ge 10 ]
    [ "$total" = $((created * (created + 1) / 2)) ]
}

# test_program NAME ARGUMENT...: the output goes to target/test/services/NAME.log, and the report next to it.
test_program() {
    "$ROOT/scripts/partition" "${BUSY[@]}" --report "target/test/services/$1" "${@:2}" > "target/test/services/$1.log" 2>&1
}

# has_line NAME PATTERN
has_line() { grep -qE -- "$2" "target/test/services/$1.log" || die "target/test/services/$1.log has no line like: $2"; }

# test_service NAME SERVICE ARGUMENT...
test_service() {
    test_program "$1" "${SERVICE_FAULTS[@]}" --wait "${@:3}" -- timeout 300 bash -ec 'two_copies "$@"' - "$2" \
        || die "$(cat "target/test/services/$1.log")"
    has_line "$1" '^Passed: Safety held\.'
    ! grep '^  hint' "target/test/services/$1.log" || die "$1 got a hint"
}

test_careless() {
    # The hint no-keep-alive needs 11.5 s of silence. The fault alone must provide them, because the program can start late.
    test_program careless --fault 'silence-leader at 2s for 15s' -- "$1"
    has_line careless 'careless is watching'
    has_line careless '^Passed: .* ran until it was stopped'
    has_line careless '^  1 lease expired'
    for hint in one-endpoint no-keep-alive no-require-leader; do
        has_line careless "^  hint $hint:"
    done
    grep -q 'What your program saw' target/test/services/careless/report.html
}

test_first_example() {
    local store status=0
    for store in quorate etcd; do
        test_program "first-$store" --cluster "$store" --nemesis none -- "$TARGET/debug/examples/put_and_watch"
        has_line "first-$store" '^swapped: true$'
        has_line "first-$store" '^revision [0-9]+: goodbye$'
    done
    ! test_program failing --nemesis none -- sh -c 'exit 3' || die "a program that failed has passed"
    has_line failing '^Failed: .*The program failed .*status: 3'
    test_program idle --nemesis none -- true || status=$?
    expect "the exit status of a run without a call" 3 "$status"
    has_line idle '^Proves too little: .* It made no call'
}

test_services() {
    local built="$TARGET/go" rust="$TARGET/debug/examples/service" beside
    rm -rf target/test/services
    mkdir -p target/test/services "$built"
    (cd cluster-tests/clients/go && go build -o "$built" ./service ./careless)
    export QUORATE="$TARGET/debug/quorate" DRAIN_AT_SECONDS
    export -f two_copies
    # With these two, the runs don't all wait for cargo's lock.
    export QUORATE_BIN="$QUORATE" LAB_BIN="$TARGET/debug/quorate-lab"
    # A cluster of unoptimized members keeps a processor busy, so only two run at a time.
    {
        test_service rust "$rust"
        test_service rust-on-etcd "$rust" --cluster etcd
    } &
    beside=$!
    test_service go "$built/service"
    test_careless "$built/careless"
    test_first_example
    wait "$beside"
    grep -h 'jobs have a total' target/test/services/*.log
}

# audit_parts NAME ARGUMENT...
audit_parts() {
    local parts="$TARGET/debug/examples/parts" journal="target/test/services/$1.journal"
    rm -rf "$journal" "target/test/services/$1"
    test_program "$@" --copies 3 --check "${parts@Q} audit $journal" -- "$parts" run "$journal" \
        || die "$(cat "target/test/services/$1.log")"
    has_line "$1" '^Passed: .* The check passed\.'
}

test_client_parts() {
    local store second faults=(--fault 'kill-leader at 8s for 4s' --fault 'isolate-leader at 18s for 8s')
    mkdir -p target/test/services
    export QUORATE_BIN="$TARGET/debug/quorate" LAB_BIN="$TARGET/debug/quorate-lab"
    # The laboratory aims at plain puts first, so it takes many faults to reach the transactions.
    for second in $(seq 3 2 29); do
        faults+=(--fault "lose-response at ${second}s" --fault "delay-write at ${second}s for 7s")
    done
    for store in quorate etcd; do
        audit_parts "parts-$store" --cluster "$store"
        audit_parts "parts-$store-failover" --cluster "$store" "${faults[@]}"
        has_line "parts-$store-failover" 'lost the response to .* Txn'
    done
}
