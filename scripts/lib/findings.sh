# Sourced by scripts/test after applications.sh: partition runs that must find a program's planted bug, or nothing.
# shellcheck shell=bash

FINDINGS=(unfenced-write lost-update applied-twice stale-view)
FINDINGS_DIR=target/test/findings

# judge_copies NAME SEED ARGUMENT...: runs three copies. The output goes to NAME-SEED.log, and the report next to it.
judge_copies() {
    local report="$FINDINGS_DIR/$1-$2"
    # The callers read the verdict from the report, so a run that leaves none counts against them.
    "$ROOT/scripts/partition" "${BUSY[@]}" --copies 3 --seed "$2" --report "$report" "${@:3}" > "$report.log" 2>&1 || true
}

# in_seeds NAME COUNT ARGUMENT...: the runs mostly wait, so several share the processors.
in_seeds() {
    local seed
    for seed in $(seq "$2"); do
        [ "$(jobs -pr | wc -l)" -le "$(nproc)" ] || wait -n
        judge_copies "$1" "$seed" "${@:3}" &
    done
    wait
}

# count_reports NAME CONDITION: the number of NAME's reports that meet a condition in jq.
count_reports() { cat "$FINDINGS_DIR/$1"-[0-9]*/report.json | jq --slurp "map(select($2)) | length"; }

# finds_bug NAME PROGRAM BUG: in nine of ten seeds, the run fails with that finding, from a call in its first minute.
finds_bug() {
    local found
    in_seeds "$1-$3" 10 -- "$2" "$3"
    found="$(count_reports "$1-$3" ".verdict == \"failed\" and any(.program.findings[];
        .name == \"$3\" and .[\"counts-as\"] == \"finding\" and any(.steps[]; .[\"is-offender\"] and .to < 60e6))")"
    say "$1: $3 was found in $found of 10 seeds"
    [ "$found" -ge 9 ] || die "see $FINDINGS_DIR/$1-$3-*.log"
}

# finds_nothing NAME COUNT ARGUMENT...
finds_nothing() {
    in_seeds "$@"
    expect "the passed runs in $FINDINGS_DIR/$1-*.log" "$2" "$(count_reports "$1" '.verdict == "passed"')"
    say "$1 passed in $2 seeds"
}

begin_findings() {
    rm -rf "$FINDINGS_DIR"
    mkdir -p "$FINDINGS_DIR"
    # With these two, the runs don't all wait for cargo's lock.
    export QUORATE_BIN="$1" LAB_BIN="$TARGET/debug/quorate-lab"
}

test_one_finding() {
    local log="$FINDINGS_DIR/short-1.log"
    begin_findings "$TARGET/debug/quorate"
    judge_copies short 1 --fault 'freeze-holder at 4s' --time 30s -- "$TARGET/debug/examples/buggy" unfenced-write
    grep -q '^Failed: Copy . wrote service/.* after it had lost the election service/leader' "$log" || die "$(cat "$log")"
    grep -q '✘ unfenced-write' "$FINDINGS_DIR/short-1/report.html"
}

test_findings() {
    local go="$TARGET/go" rust="$TARGET/debug/examples" name seed
    begin_findings "$OPTIMIZED/quorate"
    mkdir -p "$go"
    (cd cluster-tests/clients/go && go build -o "$go" ./service ./buggy ./recipes)
    for name in "${FINDINGS[@]}"; do
        finds_bug rust "$rust/buggy" "$name"
        finds_bug go "$go/buggy" "$name"
    done
    finds_nothing rust-service 50 -- "$rust/service"
    finds_nothing go-service 50 -- "$go/service"
    finds_nothing rust-none 3 -- "$rust/buggy" none
    finds_nothing go-none 3 -- "$go/buggy" none
    for name in mutex election stm; do
        finds_nothing "$name" 6 -- "$go/recipes" "$name"
    done
    for seed in 1 2 3; do
        patroni_copies "$seed"
    done
    expect "the passed runs in $FINDINGS_DIR/patroni-*.log" 3 "$(count_reports patroni '.verdict == "passed"')"
}

# patroni_copies SEED: in a network namespace, other users cannot reach Patroni's settings.
patroni_copies() {
    local report="$FINDINGS_DIR/patroni-$1"
    PATH="$APPLICATIONS/python/bin:$APPLICATIONS/conda/bin:$PATH" PGPASSWORD="$SRANDOM$SRANDOM" on_its_own_localhost \
        "$ROOT/scripts/partition" "${BUSY[@]}" --copies 2 --seed "$1" --time 90s --report "$report" \
        -- "$APPLICATIONS_SOURCE/patroni-copy" "$PWD/$report-data" > "$report.log" 2>&1 || die "see $report.log"
}
