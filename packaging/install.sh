#!/bin/sh
# Installs Quorate @VERSION@: downloads the archive for this machine, verifies its SHA-256, and copies the binary, man
# pages and completions to PREFIX. It starts nothing and changes nothing else.
#
#   sh install.sh                           to /usr/local as root, otherwise to ~/.local
#   PREFIX=/opt/quorate sh install.sh       to another directory
#   FROM=/media/quorate sh install.sh       from your own directory or URL
#   NAMES="etcd etcdctl" sh install.sh      also under these names: etcd, etcdctl, etcdutl
set -eu

VERSION='@VERSION@'
FROM="${FROM:-@DOWNLOADS@/v$VERSION}"
NAMES="${NAMES:-}"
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
for name in $NAMES; do
    case "$name" in
        etcd | etcdctl | etcdutl) ;;
        *) fail "NAMES: $name is not etcd, etcdctl or etcdutl" ;;
    esac
done

archive="quorate-v$VERSION-linux-$machine"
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
cp "$work/$archive/quorate" "$PREFIX/bin/.quorate.new"
mv -f "$PREFIX/bin/.quorate.new" "$PREFIX/bin/quorate"
for name in $NAMES; do
    ln -sf quorate "$PREFIX/bin/$name"
done
cp -R "$work/$archive/share/." "$PREFIX/share/"

echo "installed $PREFIX/bin/quorate"
case ":$PATH:" in
    *":$PREFIX/bin:"*) echo "start a member:  quorate serve" ;;
    *) echo "start a member:  $PREFIX/bin/quorate serve     ($PREFIX/bin is not on your PATH)" ;;
esac
