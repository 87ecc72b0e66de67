#!/bin/sh
# Installs Quorate @VERSION@: downloads the archive for this machine, verifies its SHA-256, and copies the binary, man
# pages and completions to PREFIX. It adds the link kubectl-past, for `kubectl past`. It starts nothing and changes
# nothing else.
#
#   sh install.sh                           to /usr/local as root, otherwise to ~/.local
#   sh install.sh quorate-lab               the judge of other stores, instead of Quorate
#   PREFIX=/opt/quorate sh install.sh       to another directory
#   FROM=/media/quorate sh install.sh       from your own directory or URL
#   NAMES="etcd etcdctl" sh install.sh      also under these names: etcd, etcdctl, etcdutl
set -eu

VERSION='@VERSION@'
FROM="${FROM:-@DOWNLOADS@/v$VERSION}"
NAMES="${NAMES:-}"
program="${1:-quorate}"
if [ "$(id -u)" = 0 ]; then
    PREFIX="${PREFIX:-/usr/local}"
else
    PREFIX="${PREFIX:-$HOME/.local}"
fi

fail() {
    echo "install.sh: $*" >&2
    exit 1
}

fetch() {
    case "$FROM" in
        '<'*) fail "Quorate has no public download URL yet: set FROM to a directory with the output of scripts/release" ;;
        http://* | https://*)
            if command -v curl > /dev/null; then
                curl --fail --silent --show-error --location --output "$work/$1" "$FROM/$1"
            else
                wget -q -O "$work/$1" "$FROM/$1"
            fi ;;
        *) cp "$FROM/$1" "$work/$1" ;;
    esac || fail "cannot fetch $FROM/$1"
}

[ "$(uname -s)" = Linux ] || fail "binaries are only available for Linux; on other systems, build from source"
case "$(uname -m)" in
    x86_64) machine=amd64 ;;
    aarch64) machine=arm64 ;;
    armv[678]*) fail "this is a 32-bit system; Quorate needs a 64-bit one, such as Raspberry Pi OS (64-bit)" ;;
    *) fail "no binary is available for $(uname -m); build from source" ;;
esac
case "$program" in
    quorate) next='start a member' command=serve ;;
    quorate-lab) next='judge a store' command='judge --help' NAMES= ;;
    *) fail "$program is not quorate or quorate-lab" ;;
esac
for name in $NAMES; do
    case "$name" in
        etcd | etcdctl | etcdutl) ;;
        *) fail "NAMES: $name is not etcd, etcdctl or etcdutl" ;;
    esac
done

archive="$program-v$VERSION-linux-$machine"
work="$(mktemp -d)"
trap 'rm -rf "$work"' EXIT
fetch SHA256SUMS
fetch "$archive.tar.gz"
# BusyBox's sha256sum has no --check.
sum="$(cd "$work" && sha256sum "$archive.tar.gz")"
tr -d '\r' < "$work/SHA256SUMS" | grep -qxF "$sum" \
    || fail "$archive.tar.gz does not match SHA256SUMS; nothing was installed"
tar -xzf "$work/$archive.tar.gz" -C "$work"

mkdir -p "$PREFIX/bin" "$PREFIX/share"
# Copy next to the old binary, then rename, so that a running member keeps the file it was started from.
cp "$work/$archive/$program" "$PREFIX/bin/.$program.new"
mv -f "$PREFIX/bin/.$program.new" "$PREFIX/bin/$program"
for name in $NAMES; do
    ln -sf quorate "$PREFIX/bin/$name"
done
if [ "$program" = quorate ]; then
    plugin="$PREFIX/bin/kubectl-past"
    if [ ! -e "$plugin" ] && [ ! -L "$plugin" ]; then
        ln -s quorate "$plugin"
    elif [ "$(readlink -f "$plugin")" != "$(readlink -f "$PREFIX/bin/quorate")" ]; then
        echo "install.sh: kept $plugin, which is a different file; use \`quorate past\` instead of \`kubectl past\`" >&2
    fi
fi
[ ! -d "$work/$archive/share" ] || cp -R "$work/$archive/share/." "$PREFIX/share/"

echo "installed $PREFIX/bin/$program"
case ":$PATH:" in
    *":$PREFIX/bin:"*) echo "$next:  $program $command" ;;
    *) echo "$next:  $PREFIX/bin/$program $command     ($PREFIX/bin is not on your PATH)" ;;
esac
