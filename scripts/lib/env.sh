# Sourced by every script: where things are.
# shellcheck shell=bash
ROOT="$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)"
export ROOT
cd "$ROOT" || exit 1
# What is made or unpacked once and serves every checkout: RocksDB's library, etcd's programs.
QUORATE_CACHE="${QUORATE_CACHE:-${XDG_CACHE_HOME:-${HOME:?HOME must be set}/.cache}/quorate}"
TARGET="${CARGO_TARGET_DIR:-$ROOT/target}"
TOOLS="$QUORATE_CACHE/tools"
export PATH="$PATH:$TOOLS/usr/bin"
LAB="$TARGET/debug/cluster-tests"
OPTIMIZED="$TARGET/release"
OPTIMIZED_LAB="$OPTIMIZED/cluster-tests"
LOCAL="$ROOT/scripts/lib/cluster"

say() { printf '==> %s\n' "$*" >&2; }
die() { printf '%s: %s\n' "$(basename "$0")" "$*" >&2; exit 1; }

# wait_for WHAT COMMAND...: repeats the command until it succeeds, for up to a minute.
wait_for() {
    local deadline=$((SECONDS + 60))
    until "${@:2}"; do
        [ "$SECONDS" -lt "$deadline" ] || die "waited a minute for $1"
        sleep 0.01
    done
}

# Where data goes that no test is about: to memory, if there is enough of it.
memory_dir() {
    local free
    free="$(df --output=avail -k /dev/shm 2> /dev/null | tail -1)"
    if [ -w /dev/shm ] && [ "${free:-0}" -gt 2000000 ]; then
        printf '/dev/shm/quorate-%s' "$(id -u)"
    else
        printf 'target/faults'
    fi
}
