# Sourced by scripts/test: schedules the parts of the suite, and reports their outcomes.
# shellcheck shell=bash
#
# A part NAME is the function part_NAME. It runs once, because a second try would hide a race. A compiler never competes
# with a cluster, which would miss its heartbeats. So a part that shares the machine does all its compiling and installing in
# prepare_NAME, which runs alone. A `spare` part runs in the background, but gets only CPU time that the other parts leave.
# Only a cluster in a session of its own, as from scripts/cluster, can get as little as half of the processors beside it.

TIERS=(first ci full long)
LOGS="$ROOT/target/test"
# The exit status of a part that this machine cannot run, as in automake.
SKIPPED=77
PARTS=()
declare -A TIER_OF MODE_OF ABOUT

# part NAME TIER alone|shared|spare DESCRIPTION: declares a part. Within a tier, parts start in the order of their declarations.
part() {
    PARTS+=("$1")
    TIER_OF[$1]="$2" MODE_OF[$1]="$3" ABOUT[$1]="$4"
}

is_part() { [ -n "$1" ] && [ -n "${ABOUT[$1]:-}" ]; }

skip() {
    printf 'skipped: %s\n' "$*"
    exit "$SKIPPED"
}

# parts_up_to TIER: the parts of this tier and of all earlier ones, one per line.
parts_up_to() {
    local tier name
    for tier in "${TIERS[@]}"; do
        for name in "${PARTS[@]}"; do
            [ "${TIER_OF[$name]}" != "$tier" ] || printf '%s\n' "$name"
        done
        [ "$tier" != "$1" ] || break
    done
}

list_parts() {
    local name
    for name in $(parts_up_to long); do
        printf '%-14s %-5s %s\n' "$name" "${TIER_OF[$name]}" "${ABOUT[$name]}"
    done
}

# A checksum of everything that decides a part's outcome. Outside a git checkout, no two runs have the same one.
fingerprint() {
    local file
    {
        printf '%s\n' "$LONG" "${QUORATE_BIN:-}" "${SCENARIOS:-}" "$(rustc --version)"
        { git ls-files -z --cached --others --exclude-standard 2> /dev/null || date +%s%N >&3; } \
            | while IFS= read -r -d '' file; do
                [ ! -f "$file" ] || printf './%s\0' "$file"
            done | LC_ALL=C sort -z | xargs -0 -r sha256sum
    } 3>&1 | sha256sum
}

outcome_of() { awk '{ print $NF }' "$LOGS/$1.outcome" 2> /dev/null || printf 'missing\n'; }

# supervise NAME FUNCTION: runs the function in a process group of its own, so that nothing it starts outlives the time limit.
# Appends to the part's log and times, and sets STATUS. Never call it in a condition, where bash would ignore `set -e`.
supervise() {
    local name="$1" begun=$SECONDS minutes=60 signal=TERM child
    [ -z "$LONG" ] || minutes=150
    times >> "$LOGS/$name.times"
    set -m
    "$2" >> "$LOGS/$name.log" 2>&1 < /dev/null &
    child=$!
    set +m
    printf '%s\n' "$child" > "$LOGS/$name.pid"
    while kill -0 "$child" 2> /dev/null; do
        if [ $((SECONDS - begun)) -gt $((minutes * 60)) ]; then
            printf 'sending SIG%s after %d minutes\n' "$signal" "$minutes" >> "$LOGS/$name.log"
            kill "-$signal" -- "-$child" || true
            signal=KILL minutes=$((minutes + 1))
        fi
        sleep 0.2
    done
    STATUS=0
    wait "$child" || STATUS=$?
    [ "$signal" = TERM ] || STATUS=1
    # A part that failed may have left a load running.
    kill -TERM -- "-$child" 2> /dev/null || true
    rm -f "$LOGS/$name.pid"
    times >> "$LOGS/$name.times"
    printf 'wall %d\n' $((SECONDS - begun)) >> "$LOGS/$name.times"
}

# record NAME: writes and prints the part's outcome, from STATUS, with its wall and CPU seconds.
record() {
    local name="$1" outcome=FAILED
    [ "$STATUS" != 0 ] || outcome=passed
    [ "$STATUS" != "$SKIPPED" ] || [ -n "${CI:-}" ] || outcome=skipped
    # Each step left five lines: this shell's times and its children's before it, the same after it, and its duration.
    sed 's/[ms,]/ /g; s/\./ /g' "$LOGS/$name.times" | awk -v name="$name" -v outcome="$outcome" '
        { seconds = 60 * ($1 + $4) + $2 + $5 + ($3 + $6) / 1000 }
        NR % 5 == 2 { cpu -= seconds }
        NR % 5 == 4 { cpu += seconds }
        NR % 5 == 0 { wall += $2 }
        END { printf "%5d s %5d cpu  %-14s %s\n", wall, cpu, name, outcome }' | tee "$LOGS/$name.outcome" >&2
    # A source that changed during the run may or may not have been tested.
    [ "$outcome" != passed ] || [ "$(fingerprint)" != "$SOURCES" ] || printf '%s\n' "$SOURCES" > "$LOGS/$name.passed"
}

# Runs the part's prepare function, if it has one. If that fails, the part has its outcome and doesn't run.
prepare_part() {
    declare -F "prepare_$1" > /dev/null || return 0
    supervise "$1" "prepare_$1"
    [ "$STATUS" = 0 ] || record "$1"
}

run_part() {
    local name="$1" number
    [ ! -e "$LOGS/$name.outcome" ] || return 0
    say "$name: ${ABOUT[$name]}"
    # Each part has its own directory and loopback address for a cluster.
    # shellcheck disable=SC2034 # smoke.sh reads it.
    SMOKE_DIR="$ROOT/target/smoke/$name"
    for number in "${!PARTS[@]}"; do
        [ "${PARTS[$number]}" != "$name" ] || export QUORATE_CLUSTER_IP="127.60.$number.1"
    done
    supervise "$name" "part_$name"
    record "$name"
}

# in_own_shell COMMAND...: a shell's times include every child that has ended, so they would count a spare part twice.
in_own_shell() {
    "$@" &
    wait $!
}

run_spare_part() {
    # Where the system refuses this, the part must not compete with a cluster, so the caller waits for it.
    if chrt --idle 0 true 2> /dev/null; then
        (chrt --idle --pid 0 "$BASHPID"; run_part "$1") &
        SPARE_JOBS+=("$!")
    else
        in_own_shell run_part "$1"
    fi
}

# run_tier PART...: the parts that run alone, and then the shared ones, two at a time.
run_tier() {
    local name shared=() SPARE_JOBS=(0)
    for name in "$@"; do
        if [ "${MODE_OF[$name]}" = shared ]; then
            shared+=("$name")
            continue
        fi
        in_own_shell prepare_part "$name"
        if [ "${MODE_OF[$name]}" = spare ]; then run_spare_part "$name"; else in_own_shell run_part "$name"; fi
        [ "$name" != build ] || [ "$(outcome_of build)" = passed ] || return 0
    done
    for name in "${shared[@]}"; do
        in_own_shell prepare_part "$name"
    done
    for name in "${shared[@]}"; do
        while [ "$(jobs -rp | grep -cvxF "${SPARE_JOBS[@]/#/-e}")" -ge 2 ]; do
            wait -n || true
        done
        run_part "$name" &
    done
    wait
}

# Parts have process groups of their own, which Ctrl-C doesn't reach.
interrupt() {
    local file
    trap '' INT TERM HUP
    for file in "$LOGS"/*.pid; do
        [ ! -f "$file" ] || kill -TERM -- "-$(cat "$file")" 2> /dev/null || true
    done
    die "interrupted; add --resume to continue"
}

# report PART...: failures come last but for the table, because people read the end and CI keeps only that.
report() {
    local name passed=0 failed=0 skipped=0 logs=()
    for name in "$@"; do
        [ ! -f "$LOGS/$name.log" ] || logs+=("$LOGS/$name.log")
    done
    sed -nE 's/^test (.*) \.\.\. ok <([0-9.]+)s>$/\2 \1/p' /dev/null "${logs[@]}" | LC_ALL=C sort -rn \
        | awk 'NR == 1 { print "\nThe slowest tests:" } NR <= 5 { printf "%7.1f s  %s\n", $1, $2 }'
    for name in "$@"; do
        case "$(outcome_of "$name")" in
            passed) passed=$((passed + 1)) ;;
            skipped)
                skipped=$((skipped + 1))
                printf '\n%s %s\n' "$name" "$(tail -n 1 "$LOGS/$name.log")"
                ;;
            FAILED)
                failed=$((failed + 1))
                printf '\n%s ended with:\n' "$name"
                tail -n 25 "$LOGS/$name.log" | cut -c 1-400
                grep -E -A 3 "^thread .* panicked|^test .* FAILED" "$LOGS/$name.log" | awk 'NR <= 60' | cut -c 1-400 || true
                ;;
            *) failed=$((failed + 1)) ;;
        esac
    done
    printf '\n'
    for name in "$@"; do
        cat "$LOGS/$name.outcome" 2> /dev/null || printf '%19s%-14s did not run\n' '' "$name"
    done
    printf '\n%d passed, %d failed, %d skipped, in %d s\n' "$passed" "$failed" "$skipped" "$SECONDS"
    [ "$failed" = 0 ]
}

# run_suite RESUME PART...
run_suite() {
    local resume="$1" wanted=" ${*:2} " name tier all=() due=() batch
    mkdir -p "$LOGS"
    SOURCES="$(fingerprint)"
    # Whatever tests a program must test the current one.
    for name in "${@:2}"; do
        [[ "$name" =~ ^(format|lints|more-lints|source)$ ]] || wanted+='build '
    done
    for name in $(parts_up_to long); do
        [[ "$wanted" = *" $name "* ]] || continue
        all+=("$name")
        # Another script may have replaced the programs since the last build.
        if [ -n "$resume" ] && [ "$name" != build ] && [ "$(cat "$LOGS/$name.passed" 2> /dev/null)" = "$SOURCES" ]; then
            say "$name: has already passed on these sources"
        else
            due+=("$name")
            rm -f "$LOGS/$name".{log,times,outcome,passed}
        fi
    done
    rm -f "$LOGS"/*.pid
    trap interrupt INT TERM HUP
    for tier in "${TIERS[@]}"; do
        batch=()
        for name in "${due[@]}"; do
            [ "${TIER_OF[$name]}" != "$tier" ] || batch+=("$name")
        done
        run_tier "${batch[@]}"
        [[ "$wanted" != *" build "* ]] || [ "$(outcome_of build)" = passed ] || break
    done
    report "${all[@]}"
}
