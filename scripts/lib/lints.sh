# Sourced by scripts/test: the linters and type checkers. Those of the web page are in ui.sh.
# shellcheck shell=bash

lint_rust() {
    cargo clippy --locked --workspace --all-targets --features quorate/canaries -- -D warnings
    # As a user's Cargo resolves them: without planted bugs, and without the features that the rest of the workspace turns on.
    cargo clippy --locked --package quorate -- -D warnings
    cargo clippy --locked --package quorate-client -- -D warnings
}

# Each of these compiles our code again, with other features.
lint_rust_variants() {
    local manifest
    for manifest in proto/Cargo.toml src/*/Cargo.toml src/*/*/Cargo.toml; do
        cargo check --locked --manifest-path "$manifest"
    done
    cargo clippy --locked "${LAB_PACKAGE[@]}" -- -D warnings
    cargo clippy --locked --package quorate-client-bench --features compare -- -D warnings
    # The comments at the top of modules link to private items.
    RUSTDOCFLAGS="-D warnings -A rustdoc::private-intra-doc-links" \
        cargo doc --locked --workspace --no-deps --document-private-items
}

# dependencies CARGO_OPTION...: one line for each third-party crate, with its features.
dependencies() {
    cargo tree --locked --prefix none --format '{p} {f}' "$@" | sed -E '/^$| \(\//d; s/ \(\*\)$//' | LC_ALL=C sort -u
}

lint_dependencies() {
    local client all own crate different
    client="$(dependencies --package quorate-client --edges normal,build)"
    if grep -E 'rocksdb|openraft|prost-build' <<< "$client"; then
        die "quorate-client must build without RocksDB, openraft and protoc"
    fi
    # Three more are our own.
    [ "$(cut -d ' ' -f 1,2 <<< "$client" | uniq | wc -l)" -le 127 ] || die "quorate-client must bring at most 130 crates"
    all="$(cargo tree --locked --package quorate --edges normal,build --prefix none --format '{lib} {f}')"
    if grep -E '[ ,](test-util|in-memory|canaries)\b' <<< "$all"; then
        die "the program must not have features that are meant for tests"
    fi
    all="$(dependencies --workspace)"
    for crate in . cluster-tests cluster-tests/*/ src/*/ src/*/*/ tools/*/; do
        grep -qs '^quorate-features' "$crate/Cargo.toml" || continue
        own="$(dependencies --manifest-path "$crate/Cargo.toml")"
        different="$(LC_ALL=C comm -13 <(printf '%s\n' "$all") <(printf '%s\n' "$own"))"
        [ -z "$different" ] || die "testing only $crate would compile these again, with fewer features. Give them the" \
            "features that \`cargo tree --workspace --format '{p} {f}'\` shows, in tools/features/Cargo.toml:"$'\n'"$different"
    done
}

# Checks every shell script, except those that are older than this check.
lint_shell() {
    local files file scripts=()
    files="$(git ls-files --cached --others --exclude-standard | grep -vxFf scripts/lib/unlinted.txt)"
    while read -r file; do
        [ -f "$file" ] || continue
        if [[ "$file" = *.sh ]] || head -n 1 "$file" | grep -qaE '^#!.*[/ ](ba)?sh\b'; then
            scripts+=("$file")
        fi
    done <<< "$files"
    shellcheck --external-sources --source-path=SCRIPTDIR "${scripts[@]}"
}

# The Go programs that load a cluster. The other Go code is built with Kubernetes, which takes minutes.
lint_go() (
    local unformatted
    cd cluster-tests/clients/go || exit
    unformatted="$(gofmt -l .)"
    [ -z "$unformatted" ] || die "run gofmt on: $unformatted"
    go vet ./...
)

# The Python packages of tests/chart/requirements.txt. Helm is installed there too.
CHART_TOOLS="$QUORATE_CACHE/chart-tools"
setup_python_tools() {
    local list="$ROOT/tests/chart/requirements.txt"
    ! cmp -s "$list" "$CHART_TOOLS/requirements.txt" || return 0
    need_python
    python3 -m venv "$CHART_TOOLS"
    "$CHART_TOOLS/bin/pip" install -q --disable-pip-version-check --retries 2 -r "$list"
    cp "$list" "$CHART_TOOLS/"
}

lint_python() (
    cd tests/chart || exit
    for directory in "$ROOT"/{tests/chart,packaging,cluster-tests/{control-plane,applications,nodes,benchmarks/tables}}; do
        "$CHART_TOOLS/bin/ruff" format --config pyproject.toml --check "$directory"
        "$CHART_TOOLS/bin/ruff" check --config pyproject.toml --config "src = ['$directory']" "$directory"
        "$CHART_TOOLS/bin/mypy" "$directory"
    done
)
