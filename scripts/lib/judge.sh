# Sourced by scripts/test after smoke.sh: quorate-lab, used as a stranger would use it.
# shellcheck shell=bash

# judged STATUS ARGUMENT...: the trial ends with this exit status. Its output is in $SMOKE_DIR/output.
judged() {
    local status=0
    rm -rf "$SMOKE_DIR/report"
    mkdir -p "$SMOKE_DIR"
    "$SHIPPED_LAB" judge --report "$SMOKE_DIR/report" "${@:2}" > "$SMOKE_DIR/output" 2>&1 || status=$?
    cat "$SMOKE_DIR/output"
    expect "the exit status of judge ${*:2}" "$1" "$status"
}
reported() { jq -e "$1" "$SMOKE_DIR/report/report.json" > /dev/null; }

judge_refusals() {
    judged 2 -- etcd --data-dir '{dta}'
    judged 2 --only trap-99 -- etcd
    judged 2 --nemesis bridge -- ./store '{client}'
    judged 4 -- ./no-such-store
    judged 4 -- sh -c 'echo no such flag; exit 1' '{client}'
    says 'no such flag' cat "$SMOKE_DIR/output"
    judged 4 --only features -- "$TARGET/debug/quorate" serve --data-dir "$SMOKE_DIR/shared" --listen-peer-urls '{peer-url}' \
        --listen-client-urls '{client-url}' --advertise-client-urls '{client-url}'
    says 'has the keys of the one before' cat "$SMOKE_DIR/output"
    rm -rf "$SMOKE_DIR/shared"
}

# An etcd that is told not to sync must be caught.
judge_finds_lost_writes() {
    judged 1 --seed 1 --only crash-writes -- etcd --unsafe-no-fsync
    reported 'any(.findings[].violations[]; .explanation | startswith("power cut"))'
}

# The shipped program replays a story and a schedule, away from the clone. The scripts build nothing if they are given programs.
judge_replays() (
    set -e
    local schedule=(--schedule "$SMOKE_DIR/schedule.json" --rate 100 --workload register)
    mkdir -p "$SMOKE_DIR/bin"
    cd "$SMOKE_DIR"
    printf '#!/bin/sh\necho "cargo was called"; exit 1\n' > bin/cargo
    chmod +x bin/cargo
    PATH="$SMOKE_DIR/bin:$PATH"
    echo '{"nodes": 3, "ends-ms": 9000, "steps": [
        {"at-ms": 3000, "for-ms": 2000, "nemesis": "kill-leader", "fault": {"kind": "kill", "who": "leader"}}]}' > schedule.json
    says '^1 story as written' "$SHIPPED_LAB" script --program "$SHIPPED" leader_cut_off
    says ' 1 fault)' "$SHIPPED_LAB" judge --only faults --report replayed "${schedule[@]}" -- "$SHIPPED" serve
    LAB_BIN="$SHIPPED_LAB" says '1 of 1 faults done' "$ROOT/scripts/partition" --program "$SHIPPED" "${BUSY[@]}" "${schedule[@]}"
)

# Quorate is started by a script that doesn't `exec`, so kills and cuts have to reach the script's child.
judge_quorate() {
    local store=(sh -c '"$0" serve "$@"; exit' "$SHIPPED")
    judged 0 --require leases,users --time 30s ${LONG:+--thorough --control etcd} -- "${store[@]}"
    reported '[.findings[] | select(.judge | startswith("crash-")) | select(.verdict == "passed")] | length >= 5'
    says 'passed all' "$SHIPPED_LAB" check "$SMOKE_DIR"/report/faults-*
    [ -z "$LONG" ] || judged 0 --only crash-snapshot --behind 1500 -- "$SHIPPED" serve --snapshot-count 50
}

PORCUPINE="$TARGET/porcupine"
build_porcupine() { (cd "$ROOT/cluster-tests/clients/go" && go test ./porcupine && go build -o "$PORCUPINE" ./porcupine); }

# both_judges LAB VERDICT STATUS ARGUMENT...: in a run with these arguments, the judge `linearizable` has this verdict. The run
# and Porcupine both end with this exit status.
both_judges() {
    local report="$SMOKE_DIR/$2" status=0
    rm -rf "$report"
    "$1" run "${BUSY[@]}" --workload register --time 30s --rate 200 --report "$report" "${@:4}" || status=$?
    expect "the exit status of the run" "$3" "$status"
    expect "our judge's verdict" "$2" "$(jq -r '.[] | select(.judge == "linearizable") | .verdict' "$report/findings.json")"
    "$1" export "$report" > "$report/registers.jsonl"
    status=0
    "$PORCUPINE" < "$report/registers.jsonl" || status=$?
    expect "the exit status of Porcupine" "$3" "$status"
}
