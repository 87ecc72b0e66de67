# Sourced by manual and examples: runs the commands in a page's `console` blocks as printed.
#
#   $ COMMAND         runs in this shell, on the administrator's machine. `n1$` runs on that machine, and `each$` on all three
#   # exits with N    is the expected status, instead of 0
#   # repeat until    lets the command be repeated, for up to a minute
#   # if it exists    lets the command fail because its file is missing
#   any other line    must appear in the output, where … matches anything
#
# Each story runs in namespaces without a route to the outside, so the printed addresses and paths are the test's own.
# shellcheck shell=bash
SCRIPT="$(realpath "$0")"
for library in env smoke machines; do
    # shellcheck source=/dev/null
    source "${SCRIPT%/*}/$library.sh"
done

WORK="$ROOT/target/smoke/${SCRIPT##*/}"
export PATH="$TARGET/debug:$PATH:/usr/sbin"

# steps PAGE [HEADING]: a line for each command, with its line number, prompt, text and expected output, separated by tabs.
steps() {
    awk -v wanted="${2:-}" '
        /^ *```/ { inside = /console$/ && (wanted == "" || heading == wanted); next }
        /^##+ / { heading = $0; sub(/^#+ /, "", heading) }
        !inside { next }
        { sub(/^ +/, ""); continues = sub(/\\$/, "") }
        continued { printf "%s", $0 }
        !continued && sub(/^[a-z0-9]*\$/, "&\t") { printf "%s%d\t%s", (found++ ? "\n" : ""), NR, $0; continued = 1 }
        !continued { printf "\t%s", $0 }
        { continued = continues }
        END { if (found) print "" }' "$ROOT/docs/$1"
}

# attempt PROMPT COMMAND LINE...: whether the command ends as the page says. Questions get $ANSWERS, or yes.
# $DOCTOR_STATUS is the status of `doctor`, for a page that is followed while something is wrong.
# $BUNDLE_STATUS is that of `doctor --bundle`, if it differs.
attempt() {
    local status=0 wanted=0 line pattern
    [[ "$2" != *'quorate doctor'* ]] || wanted="${DOCTOR_STATUS:-0}"
    [[ "$2" != *'quorate doctor --bundle'* ]] || wanted="${BUNDLE_STATUS:-$wanted}"
    [[ ! "$2" =~ \#.*exits\ with\ ([0-9]+) ]] || wanted="${BASH_REMATCH[1]}"
    case "$1" in
        '$') eval "$2" ;;
        'each$') each "$2" ;;
        *) on "${1%$}" "$2" ;;
    esac > "$HERE/output" 2>&1 <<< "${ANSWERS:-y}" || status=$?
    [[ "$2" != *'# if it exists'* || "$(< "$HERE/output")" != *'cannot stat'*'No such file'* ]] || return 0
    expect "the exit status" "$wanted" "$status" || return
    for line in "${@:3}"; do
        pattern="$(sed 's/[[\.*^$]/\\&/g; s/…/.*/g' <<< "$line")"
        grep -q -- "^ *$pattern *$" "$HERE/output" || { echo "missing: $line"; return 1; }
    done
}

# follow PAGE [HEADING]
follow() {
    local all step deadline
    all="$(steps "$@")"
    [ -n "$all" ] || die "there are no commands in $*"
    while IFS=$'\t' read -ra step; do
        printf '%s%s\n' "${step[1]}" "${step[2]}"
        deadline=0
        [[ "${step[2]}" != *'# repeat until'* ]] || deadline=$((SECONDS + 60))
        until attempt "${step[@]:1}" > "$HERE/mismatch"; do
            [ "$SECONDS" -lt "$deadline" ] || die "docs/$1:${step[0]}: $(cat "$HERE/mismatch" "$HERE/output")"
            sleep 0.2
        done
        cat "$HERE/output"
        echo "$1:${step[0]}" >> "$WORK/followed"
    done <<< "$all"
}

quietly() { "$@" > /dev/null 2>&1; }
finds() { [[ "$(quorate doctor -w json)" = *"\"$1\""* ]]; }

# listing PAGE HEADING LANGUAGE: the text of a code block.
listing() {
    awk -v wanted="$2" -v fence='```'"$3" '
        /^```/ { inside = $0 == fence && heading == wanted; next }
        /^##+ / { heading = $0; sub(/^#+ /, "", heading) }
        inside { print; found = 1 }
        END { exit !found }' "$ROOT/docs/$1" || die "docs/$1 has no $3 block under $2"
}

# The production cluster, in two halves, so that a story can change the members' folders in between.
prepare_cluster() {
    local name
    for name in "${MACHINES[@]}"; do
        boot "$name"
    done
    follow operations.md 'Write the certificates and settings'
}

start_cluster() {
    follow operations.md 'Start the members'
    follow operations.md 'Turn on users'
    quorate put app/color blue
}

# tell STORY: runs as the first process of its namespaces, so everything that it starts ends with it.
tell() {
    # The first process gets only the signals that it handles.
    trap 'exit 1' INT TERM
    unset QUORATE_CLUSTER_IP "${!ETCD@}" {http,https,all,grpc}_proxy {HTTP,HTTPS,ALL}_PROXY
    HERE="$WORK/$1"
    mkdir "$HERE"
    cd "$HERE" || exit
    connect_administrator
    "story_$1"
}

# tell_stories [STORY...]: runs the functions story_STORY, or all of them.
tell_stories() {
    local story stories=("$@")
    if [ "${1:-}" = --inside ] && [ $$ = 1 ]; then
        tell "$2"
        exit
    fi
    rm -rf "$WORK"
    mkdir -p "$WORK"
    [ $# != 0 ] || mapfile -t stories < <(compgen -A function story_)
    # One at a time: beside a second cluster, a busy machine delays round trips, and doctor rightly reports slow links.
    for story in "${stories[@]#story_}"; do
        say "$story, at $SECONDS s"
        unshare --map-root-user --net --mount --pid --kill-child --mount-proc "$SCRIPT" --inside "$story"
    done
}

# nothing_was_left_out PAGE...: a new section needs a story.
nothing_was_left_out() {
    local page line
    for page in "$@"; do
        for line in $(steps "$page" | cut -f 1); do
            grep -qxF "$page:$line" "$WORK/followed" || die "no story runs docs/$page:$line"
        done
    done
}
