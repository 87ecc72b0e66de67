# Sourced by scripts/test: the faults that hit a program, --check and --secure. It uses the functions of services.sh.
# shellcheck shell=bash

# gateway_writer COPY: runs as the tested program. It starts a daemon, and puts new keys through the JSON gateway.
gateway_writer() {
    local token key number=0
    post() { curl -q --silent --fail --noproxy '*' --cacert "$ETCDCTL_CACERT" "${ETCDCTL_ENDPOINTS%%,*}/v3/$1" -d "${@:2}"; }
    setsid sleep 600 &
    echo "$!" >> "$NOTES/daemons-$1"
    token="$(post auth/authenticate "{\"name\":\"${ETCDCTL_USER%:*}\",\"password\":\"${ETCDCTL_USER#*:}\"}" | jq -r .token)"
    while sleep 0.2; do
        key="writes/$QUORATE_COPY/$$/$((++number))"
        post kv/put "{\"key\":\"$(printf %s "$key" | base64)\",\"value\":\"eA==\"}" -H "Authorization: $token" > /dev/null \
            || echo "$key" >> "$NOTES/failed-$1"
    done
}

# are_gone FILE...: whether the processes that the files list have all ended.
are_gone() {
    local id
    while read -r id; do [ ! -e "/proc/$id/cwd" ] || return 1; done < <(cat "$@")
}

test_faults_of_copies() {
    # shellcheck disable=SC2016 # The check's own shell expands it.
    local is_stored='[ "$("$QUORATE" get "$(tail -1 "$NOTES/failed-1")" --print-value-only)" = x ]'
    test_program copies --copies 2 --secure --check "$is_stored" \
        --fault 'lose-response 1 at 2s' --fault 'delay-write 1 at 3s for 1s' --fault 'kill-copy 2 at 4s for 1s' \
        -- bash -c 'gateway_writer "$@"' - '{copy}' || die "$(cat target/test/services/copies.log)"
    has_line copies '^Passed: .* The check passed\.'
    has_line copies "delay-write: held back copy 1's Put of writes/1/"
    expect "the starts of copy 2" 2 "$(wc -l < "$NOTES/daemons-2")"
    are_gone "$NOTES"/daemons-* || die "a daemon has outlived its copy"
}

test_check_that_hangs() {
    local status=0
    test_program hanging --nemesis none --check 'sleep 600' --check-timeout 1s -- "$QUORATE" put key value || status=$?
    expect "the exit status of a run whose check hangs" 1 "$status"
    has_line hanging '^Failed: .*The check did not finish within 1s'
}

test_killed_laboratory() {
    local laboratory
    # shellcheck disable=SC2016 # The program's own shell expands it.
    (cd "$NOTES" && exec "$LAB_BIN" run --fault 'freeze-copy at 1s for 60s' -- sh -c 'setsid sleep 600 & echo $! > frozen; wait') \
        > "$NOTES/killed.log" 2>&1 &
    laboratory=$!
    wait_for "the copy to be frozen" grep -q 'froze copy 1' "$NOTES/killed.log"
    kill -KILL "$laboratory"
    wait "$laboratory" 2> /dev/null || true
    wait_for "the frozen copy to end" are_gone "$NOTES/frozen"
}

test_copies() {
    export NOTES="$ROOT/target/test/copies" QUORATE="$TARGET/debug/quorate"
    export QUORATE_BIN="$QUORATE" LAB_BIN="$TARGET/debug/quorate-lab"
    export -f gateway_writer
    rm -rf "$NOTES"
    mkdir -p "$NOTES" target/test/services
    test_faults_of_copies
    test_check_that_hangs
    test_killed_laboratory
}
