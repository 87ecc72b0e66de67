# Sourced by scripts/test: the programs of released commits, for the upgrade tests.
# shellcheck shell=bash

# Members run beside this commit only.
LAST_RELEASE=7f174d5

# setup_released [COMMIT]: puts that commit's program at $RELEASED, by default the last release's. It unpacks the published
# one if that is beside the checkout, and builds it otherwise.
setup_released() {
    local commit="${1:-$LAST_RELEASE}" packed
    RELEASED="$QUORATE_CACHE/released-$commit"
    [ ! -x "$RELEASED" ] || return 0
    packed="$ROOT/../shared/data/released/$commit/quorate-$(uname -m).xz"
    mkdir -p "$QUORATE_CACHE"
    if [ -f "$packed" ]; then
        need xz xz-utils
        xz -dc "$packed" > "$RELEASED.part"
        chmod +x "$RELEASED.part"
    else
        build_released "$commit" "$RELEASED.part"
    fi
    mv "$RELEASED.part" "$RELEASED"
}

# build_released COMMIT FILE
build_released() {
    local commit="$1" work="$QUORATE_CACHE/released-build"
    git cat-file -e "$commit^{commit}" || skip "this clone lacks the commit $commit; run git fetch --unshallow"
    say "building the released commit $commit, once"
    rm -rf "$work"
    mkdir -p "$work/source"
    # All releases are built at this path, so with the files' old dates Cargo would reuse another release's crates.
    git archive "$commit" | tar --extract --touch --directory "$work/source"
    (
        cd "$work/source" || exit
        # That commit's version of RocksDB, which is usually the current one and already compiled.
        compile_rocksdb
        configure_cargo
        # With our build directory, and the features of the whole workspace, Cargo reuses the dependencies that it has compiled for
        # us. Our own crates don't collide with the release's, because their version is higher.
        QUORATE_COMMIT="$(git -C "$ROOT" rev-parse --short=12 "$commit")" CARGO_BUILD_BUILD_DIR="$TARGET" \
            CARGO_TARGET_DIR="$work/target" CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false \
            cargo build --locked --workspace --bin quorate
    )
    strip -o "$2" "$work/target/debug/quorate"
    rm -rf "$work"
}
