#!/bin/sh
# Runs this member in the foreground, without the Debian package. Arguments are passed to `quorate serve`.
# The data goes into this folder, unless you pass --data-dir with an absolute path.
set -eu
CDPATH='' cd -- "$(dirname -- "$0")"
set -a
# shellcheck source=/dev/null
. ./settings
set +a
export ETCD_CERT_FILE="$PWD/server.crt"
export ETCD_KEY_FILE="$PWD/server.key"
export ETCD_TRUSTED_CA_FILE="$PWD/client-ca.crt"
export ETCD_PEER_CERT_FILE="$PWD/peer.crt"
export ETCD_PEER_KEY_FILE="$PWD/peer.key"
export ETCD_PEER_TRUSTED_CA_FILE="$PWD/peer-ca.crt"
exec quorate serve "$@"
