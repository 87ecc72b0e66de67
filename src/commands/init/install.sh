#!/bin/sh
# Installs this member's certificates and settings for the Debian package, and starts the service. Run it as root.
# If this member is already installed, it replaces the certificates, keys and revocation lists, but never with older lists.
# It then also installs the settings that have changed in the folder, and keeps all others as they are on the machine.
set -eu
CDPATH='' cd -- "$(dirname -- "$0")"
certificates=/etc/quorate
settings=/etc/default/quorate
# The folder's settings at the last run.
earlier=$certificates/settings.installed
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

# take COUNT: reads that many bytes, one per line in hex, into $value.
take() {
    value='' left=$1
    while [ "$left" -gt 0 ] && read -r byte; do
        value=$value$byte left=$((left - 1))
    done
}

# entries FILE: for each list from `quorate init`, prints its CA's name, and then NAME:SERIAL for each entry, all in hex. It reads the
# DER itself, because the machine may lack openssl. The tags are 30 and 31 for containers, 0c for the name, and 02 for numbers.
entries() {
    name=''
    sed -n '/^-----BEGIN/,/^-----END/p' "$1" | grep -v '^-----' | base64 -di 2> /dev/null | od -An -v -tx1 | grep -o '[0-9a-f][0-9a-f]' \
        | while read -r tag && take 1; do
            [ $((0x0$value)) -lt 128 ] || take $((0x$value - 128))
            case $tag in 30 | 31) continue ;; esac
            take $((0x0$value))
            case $tag:$value in
                0c:*) name=$value && echo "$name" ;;
                02:???*) echo "$name:$value" ;;
            esac
        done | grep '^51756f7261746520' || true # "Quorate "
}

# has LINES LINE
has() {
    printf '%s\n' "$1" | grep -Fqx "$2"
}

# check_list FILE: fails if the folder's file is older than the machine's. A file has the lists of all trusted CAs, oldest first.
check_list() {
    offered=$(entries "$1")
    [ -n "$offered" ] || fail "$PWD/$1 is damaged: copy the whole folder again"
    [ -e "$certificates/$1" ] || return 0
    present=$(entries "$certificates/$1")
    oldest=$(echo "$offered" | head -n 1)
    newest=$(echo "$present" | grep -v : | tail -n 1)
    for authority in $(echo "$offered" | grep -v :); do
        has "$present" "$authority" || continue
        { has "$present" "$oldest" && has "$offered" "$newest"; } \
            || fail "nothing was installed, because this folder is from before a step of --replace-ca that the machine has taken." \
                "Use the newest copy of the cluster's folder. To go back on purpose, first delete $certificates/*.crl"
        for entry in $(echo "$present" | grep "^$authority:"); do
            case $offered in *"$entry"*) continue ;; esac
            fail "nothing was installed, because $1 lacks revocations that $certificates/$1 has. Use the newest copy of the" \
                "cluster's folder. If it is lost, copy $certificates/*.crl into the one you have, and run: quorate init --repair"
        done
    done
}

# use_list SETTING FILE: adds the setting if it is missing. A cluster whose lists are empty can do without it.
use_list() {
    grep -qs '^# revoked' client.crl peer.crl && ! grep -q "^[[:space:]]*$1=" "$settings" || return 0
    { touch "$certificates/needs-restart" && printf '\n%s=%s\n' "$1" "$certificates/$2" >> "$settings"; } \
        || fail "cannot add $1 to $settings, so nothing is revoked yet"
}

use_lists() {
    use_list ETCD_CLIENT_CRL_FILE client.crl
    use_list ETCD_PEER_CRL_FILE peer.crl
}

# put_private TARGET: writes the standard input. Settings can contain a bucket's credentials. Shells load them too, and fail on
# Windows line ends.
put_private() {
    rm -f "$1.new"
    (umask 077 && tr -d '\r' > "$1.new")
    mv -f "$1.new" "$1"
}

# line_of FILE VARIABLE: the line that decides its value.
line_of() {
    grep -Es "^[[:space:]]*(export )?$2=" "$1" | tail -n 1 | tr -d '\r'
}

# Whether a change of this variable matters to a member that has data.
is_read_at_every_start() {
    case $1 in ETCD_INITIAL_CLUSTER | ETCD_INITIAL_CLUSTER_STATE | QUORATE_JOIN) return 1 ;; esac
}

# change_setting VARIABLE: installs it if it has changed in the folder. The mark for the restart outlasts an interrupted run.
change_setting() {
    new=$(line_of settings "$1") old=$(line_of "$earlier" "$1") now=$(line_of "$settings" "$1")
    [ "$new" != "$old" ] && [ "$new" != "$now" ] || return 0
    case $1:$old in *_CRL_FILE:) return 0 ;; esac # See use_list.
    if [ ! -e "$earlier" ] && is_read_at_every_start "$1" && grep -Eq "^[#[:space:]]*(export )?$1=" "$settings"; then
        echo "Kept $1 in $settings. It differs from the folder's, and there is no record of which is newer."
        return
    fi
    for line in "$new" "$now"; do
        { [ "${line%\\}" = "$line" ] && sh -nc "$line" 2> /dev/null; } \
            || fail "the certificates are installed, but $1 has more than one line: change it in $settings yourself"
    done
    ! is_read_at_every_start "$1" || touch "$certificates/needs-restart"
    others=$(sed -E "/^[[:space:]]*(export )?$1=/d" "$settings")
    # The copy has the owner and the mode of the original.
    cp -p "$settings" "$settings.new"
    printf '%s\n' "$others" ${new:+"$new"} > "$settings.new"
    mv -f "$settings.new" "$settings"
    echo "Changed $1 in $settings."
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

check_list client.crl
check_list peer.crl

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
if $installed; then
    variables=$(grep -hs = settings "$earlier" | sed -En 's/^[[:space:]]*(export )?([A-Za-z_][A-Za-z0-9_]*)=.*/\2/p' | sort -u)
    for variable in $variables; do
        change_setting "$variable"
    done
else
    put_private "$settings" < ./settings
fi
put_private "$earlier" < settings
use_lists
if $installed && [ -e "$certificates/needs-restart" ]; then
    echo "Restarting $name, so that it reads its new settings. Wait until 'quorate endpoint health' passes before the next member."
    systemctl try-restart quorate
    rm "$certificates/needs-restart"
    exit
elif $installed; then
    echo "Installed the certificates of $name. A running member loads them without a restart."
    echo "If it isn't running, start it with: systemctl start quorate"
    exit
fi
rm -f "$certificates/needs-restart"
systemctl enable quorate
# The first start waits for the other members.
systemctl start --no-block quorate
echo "Installed $name, which is now starting. To follow its log, run: journalctl -fu quorate"
