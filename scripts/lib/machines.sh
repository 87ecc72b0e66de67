# Sourced by pages.sh: the machines n1, n2, … at 10.0.0.1, 10.0.0.2, …. Each has its own network, processes, /etc and /var/lib,
# and its home directory in $HERE. They share /srv. The calling shell is the administrator's machine.
# shellcheck shell=bash

MACHINES=(n1 n2 n3)

connect_administrator() {
    ip -batch - <<< 'link set lo up
        link add name switch address 02:00:00:00:01:00 up type bridge
        address add 10.0.0.100/24 dev switch'
    mkdir -p "$HERE/shared/archive"
    mount --bind "$HERE/shared" /srv
}

# boot MACHINE: a new machine, as it is after installing the Debian package.
boot() {
    local home="$HERE/$1" number="${1#n}"
    mkdir -p "$home"/{disk,etc/default}
    mount -t tmpfs -o "size=${DISK:-4g}" tmpfs "$home/disk"
    touch "$home/exports"
    # A user namespace has only one user.
    printf '%s:x:0:0::/:\n' root quorate > "$home/etc/passwd"
    cp "$ROOT/packaging/debian/quorate.default" "$home/etc/default/quorate"
    # The shell reads its outer process ID before it mounts its own /proc. Then it stays, to reap the machine's processes.
    # shellcheck disable=SC2016 # The inner shell expands it.
    env -C "$home" setsid --fork unshare --net --mount --pid --fork bash -ec 'read -r id _ < /proc/self/stat
        mount -t proc proc /proc; mount --bind disk /var/lib; mount --bind etc /etc
        echo "$id" > init; sleep infinity & wait' > "$home/console" 2>&1
    wait_for "$1 to boot" test -s "$home/init"
    ip link add name "$1" up master switch type veth peer name wire address "02:00:00:00:00:0$number" netns "$(< "$home/init")"
    on "$1" "ip link set lo up; ip link set wire up; ip address add 10.0.0.$number/24 dev wire"
}

# The member dies, and its machine refuses connections.
crash() { on "$1" 'systemctl kill --signal KILL quorate'; }

# The machine and its disk are gone, and nothing answers at its address.
destroy() {
    ip link delete "$1"
    crash "$1"
    kill -KILL "$(< "$HERE/$1/init")"
    umount "$HERE/$1/disk"
    mv "$HERE/$1" "$(mktemp -u "$HERE/lost-$1-XXX")"
}

# on MACHINE COMMAND: the variables that a command exports are kept for the machine's next one. It gets none of the
# administrator's variables.
on() {
    # shellcheck disable=SC2016 # The inner shell expands it.
    nsenter --target "$(< "$HERE/$1/init")" --net --mount --pid --wd \
        env -i HOME="$HERE/$1" PATH="$ROOT/scripts/lib/stand-ins:$PATH" \
        bash --norc -eo pipefail -c '. ./exports; eval "$1"; { export -p; shopt -po allexport || true; } > exports' - "$2"
}

each() {
    local machine
    for machine in "${MACHINES[@]}"; do
        on "$machine" "$1" || return
    done
}

# Stands in for a copy to root's home directory.
scp() {
    [[ "${*: -1}" =~ ^root@10\.0\.0\.([1-9]):$ ]] || { echo "the test has no scp $*"; return 1; }
    cp --target-directory "$HERE/n${BASH_REMATCH[1]}" "${@:1:$#-1}"
}
