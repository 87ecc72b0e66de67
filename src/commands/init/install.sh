#!/bin/sh
# Installs this member's certificates and settings for the Debian package, and starts the service. Run it as root.
# If this member is already installed, it replaces the certificates, keys and revocation lists.
set -eu
CDPATH='' cd -- "$(dirname -- "$0")"
certificates=/etc/quorate
settings=/etc/default/quorate
data=/var/lib/quorate/default
files='client-ca.crt peer-ca.crt client.crl peer.crl server.key server.crt peer.key peer.crt'

fail() {
    printf 'install.sh: %s\n' "$*" >&2
    exit 1
}

# put FILE TARGET OWNER MODE: replaces the target in one step, because a running member can read it at any time.
put() {
    install -o "$3" -m "$4" "$1" "$2.new"
    mv -f "$2.new" "$2"
}

# Whether the machine has this member's key, or one that it had before. A replacement has another, even with the same name.
is_same_member() {
    cmp -s peer.key "$certificates/peer.key" \
        || { [ -e "$certificates/peer.key" ] && grep -qs "$(sha256sum < "$certificates/peer.key" | cut -c 1-64)" earlier-keys; }
}

# use_list SETTING FILE: adds the setting if it is missing. A cluster whose lists are empty can do without it.
use_list() {
    grep -qs '^# revoked' client.crl peer.crl && ! grep -q "^[[:space:]]*$1=" "$settings" || return 0
    { touch "$certificates/needs-restart" && printf '\n%s=%s\n' "$1" "$certificates/$2" >> "$settings"; } \
        || fail "cannot add $1 to $settings, so nothing is revoked yet"
}

# Whether the member needs a restart to read the lists. The mark outlasts a run that is interrupted before that.
use_lists() {
    use_list ETCD_CLIENT_CRL_FILE client.crl
    use_list ETCD_PEER_CRL_FILE peer.crl
    [ -e "$certificates/needs-restart" ]
}

[ "$(id -u)" = 0 ] || fail "run this as root"
id quorate > /dev/null 2>&1 || fail "there is no user named quorate: install the Debian package first, or use serve.sh"
# A renewal leaves the archive's key alone, because it may have been rotated on this machine.
if [ -e archive.key ] && ! { [ -e "$certificates/archive.key" ] && is_same_member; }; then
    files="archive.key $files"
fi
for file in $files settings address; do
    [ -s "$file" ] || fail "$PWD/$file is missing or empty: copy the whole folder again"
done
name=$(cut -d = -f 1 address)

if grep -qs '^[[:space:]]*[^#[:space:]]' "$settings"; then
    installed=true
    is_same_member \
        || fail "$settings belongs to another member or cluster. To replace it, stop the service, and move these away:" \
            "$settings $certificates $data"
else
    installed=false
    [ -z "$(ls -A "$data" 2> /dev/null)" ] \
        || fail "$data already has data. If you no longer need it, stop the service and move it away"
    for file in $files; do
        [ ! -e "$certificates/$file" ] || cmp -s "$file" "$certificates/$file" || { [ "$file" != archive.key ] && is_same_member; } \
            || fail "$certificates/$file already exists. If you no longer need it, move it away"
    done
fi

[ -d "$certificates" ] || install -d -m 755 "$certificates"
for file in $files; do
    case $file in
        *.key) put "$file" "$certificates/$file" quorate 600 ;;
        *) put "$file" "$certificates/$file" root 644 ;;
    esac
done

if $installed && grep -qs '^# revoked' client.crl peer.crl \
    && grep -Es '^[[:space:]]*ETCD_(CLIENT|PEER)_CRL_FILE=' "$settings" | grep -Eqv "$certificates/(client|peer)\.crl"; then
    fail "the files are installed, but $settings names a revocation list of your own, so nothing is revoked yet." \
        "Append client.crl and peer.crl to your lists"
fi
if $installed && use_lists; then
    echo "Restarting $name, so that it reads the revocation lists. Wait until the cluster is healthy before the next member."
    systemctl try-restart quorate
    rm "$certificates/needs-restart"
    exit
elif $installed; then
    echo "Installed the certificates of $name, and kept $settings. A running member loads them without a restart."
    echo "If it isn't running, start it with: systemctl start quorate"
    exit
fi
# The settings can contain a bucket's credentials. Shells load them too, and fail on Windows line ends.
rm -f "$settings.new"
(umask 077 && tr -d '\r' < ./settings > "$settings.new")
mv -f "$settings.new" "$settings"
! use_lists || rm "$certificates/needs-restart"
systemctl enable quorate
# The first start waits for the other members.
systemctl start --no-block quorate
echo "Installed $name, which is now starting. To follow its log, run: journalctl -fu quorate"
