# Sourced by scripts/test: the page at /ui, checked and played in a browser. Building Quorate needs none of this.
# shellcheck shell=bash
UI="$ROOT/tests/ui"
UI_PATH="$PATH:/usr/sbin:$TOOLS/usr/sbin"

# Fails aloud without Node or a browser; with them installs what the checks need, once.
setup_ui() {
    if ! node -e 'process.exit(process.versions.node.split(".")[0] >= 26 ? 0 : 1)' 2> /dev/null; then
        say "no Node 26 here, which the page's tests need"
        return 1
    fi
    if ! { command -v chromium || command -v chromium-browser || command -v google-chrome; } > /dev/null; then
        # Without a wide font pictures of the page look like no screen of today.
        install_packages chromium fonts-noto-core
    fi
    # Without them the tests behind a proxy and with a hanging disk are skipped.
    # nginx is only unpacked, because installing it would start a server.
    PATH="$UI_PATH" command -v nginx > /dev/null || (unpack_debian nginx "$TOOLS") || true
    (need strace) || true
    setup_ui_packages
}

setup_ui_packages() {
    [ "$UI/node_modules/.package-lock.json" -nt "$UI/package-lock.json" ] && return
    say "installing what the page's tests need into $UI/node_modules"
    (cd "$UI" && npm ci --no-fund --no-audit >&2 && touch node_modules/.package-lock.json)
}

ui_checks() { (cd "$UI" && npm run types && npm run lint); }

# The stories play in `quorate dev`, which says in QUORATE_PAGE where its page is; those of states that a healthy cluster does
# not have, before a cluster that is played (tests/ui/server.js). ui_stories PROGRAM
ui_stories() {
    local report="$SMOKE_DIR/stories.txt"
    mkdir -p "$SMOKE_DIR"
    # `dev` keeps its own variables from a command.
    (cd "$UI" && "$1" dev --no-open -- env PATH="$UI_PATH" QUORATE_BIN="$1" npm run stories) | tee "$report"
    # Node exits with 0 when tests are skipped.
    grep -q ' skipped 0' "$report" || skip "some of the page's tests did not run; the reasons are above"
}

# ui_picture FILE: the page of a real `quorate dev` a moment after the leader was killed, for the README.
ui_picture() {
    local told page dev
    told="$(mktemp)"
    "$TARGET/debug/quorate" dev --no-open > "$told" &
    dev=$!
    until page="$(grep -om 1 'http://[^ ]*/ui/' "$told")"; do
        kill -0 "$dev" || die "quorate dev has ended"
        sleep 0.1
    done
    (cd "$UI" && QUORATE_PAGE="${page%/ui/}" node picture.js "$1")
    kill -INT "$dev"
    wait "$dev" || true
    rm -f "$told"
}
