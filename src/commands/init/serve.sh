#!/bin/sh
# Runs this member in the foreground, without the Debian package. Arguments are passed to `quorate serve`.
# The data goes into this folder, unless you pass --data-dir with an absolute path.
set -eu
CDPATH='' cd -- "$(dirname -- "$0")"
# An editor may have saved the file with Windows line ends.
text=$(tr -d '\r' < settings)
set -a
eval "$text"
set +a
[ "${QUORATE_ARCHIVE_KEY_FILE-}" != /etc/quorate/archive.key ] || [ ! -e archive.key ] \
    || export QUORATE_ARCHIVE_KEY_FILE="$PWD/archive.key"
export ETCD_CERT_FILE="$PWD/server.crt"
export ETCD_KEY_FILE="$PWD/server.key"
export ETCD_TRUSTED_CA_FILE="$PWD/client-ca.crt"
export ETCD_PEER_CERT_FILE="$PWD/peer.crt"
export ETCD_PEER_KEY_FILE="$PWD/peer.key"
export ETCD_PEER_TRUSTED_CA_FILE="$PWD/peer-ca.crt"
# Lists of your own take precedence.
[ "${ETCD_CLIENT_CRL_FILE:=/etc/quorate/client.crl}" != /etc/quorate/client.crl ] || export ETCD_CLIENT_CRL_FILE="$PWD/client.crl"
[ "${ETCD_PEER_CRL_FILE:=/etc/quorate/peer.crl}" != /etc/quorate/peer.crl ] || export ETCD_PEER_CRL_FILE="$PWD/peer.crl"
if grep -qs '^# revoked' client.crl peer.crl && [ "$ETCD_CLIENT_CRL_FILE $ETCD_PEER_CRL_FILE" != "$PWD/client.crl $PWD/peer.crl" ]; then
    echo "serve.sh: the settings name a revocation list of your own. Make sure that it includes client.crl or peer.crl." >&2
fi
exec quorate serve "$@"
