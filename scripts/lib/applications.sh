# Sourced by scripts/test after env.sh, setup.sh and clients.sh: real applications on three members that lose their leader and
# their quorum.
# shellcheck shell=bash

APPLICATIONS_SOURCE="$ROOT/cluster-tests/applications"
APPLICATIONS="$QUORATE_CACHE/applications"

# One process installs at a time. Each list is copied last, so an interrupted installation starts again.
setup_applications() (
    set -e
    need curl
    need ip iproute2
    mkdir -p "$APPLICATIONS"
    exec 9> "$APPLICATIONS/lock"
    flock 9
    local conda="$APPLICATIONS/conda" python="$APPLICATIONS/python"
    if ! cmp -s "$APPLICATIONS_SOURCE/conda.txt" "$conda/conda.txt"; then
        command -v micromamba > /dev/null || skip "no micromamba here to install CoreDNS, PostgreSQL and Traefik with"
        say "installing CoreDNS, PostgreSQL and Traefik into $conda"
        rm -rf "$conda"
        micromamba create -q -y -p "$conda" --override-channels -c conda-forge --file "$APPLICATIONS_SOURCE/conda.txt" \
            || skip "cannot install the packages in $APPLICATIONS_SOURCE/conda.txt from conda-forge"
        cp "$APPLICATIONS_SOURCE/conda.txt" "$conda/"
    fi
    if ! cmp -s "$APPLICATIONS_SOURCE/requirements.txt" "$python/requirements.txt"; then
        need_python
        say "installing Patroni and grpcio into $python"
        rm -rf "$python"
        python3 -m venv "$python"
        "$python/bin/pip" install -q --disable-pip-version-check --retries 2 -r "$APPLICATIONS_SOURCE/requirements.txt"
        cp "$APPLICATIONS_SOURCE/requirements.txt" "$python/"
    fi
)

# applications_story quorate|etcd: the logs of all processes stay in $SMOKE_DIR.
applications_story() {
    local directory="$SMOKE_DIR/$1" program="$ETCD/etcd"
    [ "$1" = etcd ] || program="${QUORATE_BIN:-$TARGET/debug/quorate}"
    [ "$(id -u)" != 0 ] || unshare --map-user=nobody true \
        || skip "PostgreSQL does not run as root, and user namespaces are not available"
    rm -rf "$directory"
    mkdir -p "$directory"
    say "applications on $1"
    # In a network namespace, the applications cannot reach the internet, and other users cannot reach Patroni's settings.
    PATH="$APPLICATIONS/python/bin:$ETCD:$APPLICATIONS/conda/bin:$PATH" GRPC_ENABLE_FORK_SUPPORT=0 on_its_own_localhost \
        python3 -B "$APPLICATIONS_SOURCE/story.py" "$directory" "$QUORATE_CLUSTER_IP" "$1" "$program"
}
