#!/bin/bash
# Nodes made of namespaces, on a bridge that leads nowhere. README.md describes the isolation.
#
#   lab.sh run COMMAND...   runs the command in a new lab, and removes the lab when the command ends or stdin is closed
#
# Only inside a lab:
#
#   lab.sh up N             starts node nN at 10.77.0.1N, where N is 1 to 9
#   lab.sh on N COMMAND...  runs a command on the node
#   lab.sh off N            kills the node and keeps its disk
#
# LAB_WORK is the lab's directory, and LAB_PROGRAMS has what scripts/lib/nodes.sh downloaded.
set -euo pipefail
: "${LAB_WORK:?}" "${LAB_PROGRAMS:?}"
HERE="$(dirname "$(realpath "$0")")"

# The command gets its own network and process namespaces. When it ends, the kernel kills every node and deletes every link.
# Stdin closes however the caller dies, so even SIGKILL leaves nothing behind.
run() {
    local lab watcher status=0
    remove_nodes
    mkdir -p "$LAB_WORK"/{nodes,share,logs}
    trap remove_lab EXIT
    LAB_ID=$$ unshare --net --pid --fork --kill-child --mount-proc "$LAB_PROGRAMS/debian/usr/bin/tini" -- "$0" switch "$@" &
    lab=$!
    cat <&0 > /dev/null &
    watcher=$!
    wait -n -p first "$lab" "$watcher" || status=$?
    [ "${first:-}" = "$lab" ] || status=1
    exit "$status"
}

remove_lab() {
    local job
    trap '' INT TERM HUP PIPE
    for job in $(jobs -rp); do
        kill -KILL "$job" || true
        wait "$job" || true
    done 2> /dev/null
    remove_nodes
}

remove_nodes() {
    local list
    for list in "$LAB_WORK"/nodes/n?/cgroups; do
        [ ! -f "$list" ] || remove_cgroups "$list"
    done
    rm -rf --one-file-system "$LAB_WORK"/{nodes,share}
}

# A cgroup can be removed only after its last process has exited, so this also waits for a killed node.
remove_cgroups() {
    local directory deadline=$((SECONDS + 120))
    while read -r _ directory; do
        while [ -d "$directory" ] && ! find "$directory" -depth -type d -exec rmdir {} + 2> /dev/null; do
            if [ "$SECONDS" -ge "$deadline" ]; then
                echo "cannot remove the cgroup $directory" >&2
                exit 1
            fi
            sleep 0.1
        done
    done < "$1"
    : > "$1"
}

# The lab's own network namespace is the switch. It reaches the nodes, their pods and the Services, and forwards nothing.
switch() {
    local n
    echo 0 > /proc/sys/net/ipv4/ip_forward
    ip link set lo up
    ip link add br0 address 02:77:00:00:00:00 type bridge
    ip address add 10.77.0.1/24 dev br0
    ip link set br0 up
    for n in {1..9}; do
        ip route add "10.244.$n.0/24" via "10.77.0.1$n"
    done
    ip route add 10.96.0.0/12 via 10.77.0.11
    exec "$@"
}

# Creates a cgroup below the caller's in each hierarchy. Each is listed before it exists, so that it cannot be forgotten.
create_cgroups() {
    local name path directory file
    while IFS=: read -r _ name path; do
        [ -n "$name" ] || continue
        name="${name#name=}"
        directory="/sys/fs/cgroup/$name${path%/}/quorate-lab-$LAB_ID-n$N"
        echo "$name $directory" >> "$NODE/cgroups"
        mkdir "$directory"
        [[ ",$name," = *,cpuset,* ]] || continue
        for file in cpuset.cpus cpuset.mems; do
            cat "$directory/../$file" > "$directory/$file"
        done
    done < /proc/self/cgroup
}

join_cgroups() {
    local directory
    while read -r _ directory; do
        echo $$ > "$directory/cgroup.procs"
    done < "$NODE/cgroups"
}

up() {
    local parent
    mkdir -p "$NODE/root" "$LAB_WORK/logs/n$N"
    rm -f "$NODE/root/booted"
    create_cgroups
    "$0" boot "$N" < /dev/null &> "$LAB_WORK/logs/n$N/boot.log" &
    parent=$!
    until [ -e "$NODE/root/booted" ]; do
        if ! kill -0 "$parent" 2> /dev/null; then
            cat "$LAB_WORK/logs/n$N/boot.log" >&2
            exit 1
        fi
        sleep 0.1
    done
    pgrep -P "$parent" > "$NODE/pid"
    ip link add "n$N" type veth peer name eth0 address "02:77:00:00:00:0$N" netns "$(cat "$NODE/pid")"
    ip link set "n$N" master br0 up
    on /lab/node.sh start "$N"
}

boot() {
    join_cgroups
    exec unshare --net --mount --pid --uts --ipc --cgroup --fork --propagation private "$HERE/node.sh" boot "$N"
}

on() {
    local pid
    pid="$(cat "$NODE/pid")"
    join_cgroups
    exec nsenter --target "$pid" --net --mount --pid --uts --ipc --cgroup --root --wd /usr/bin/env -i HOME=/root \
        KUBECONFIG=/etc/kubernetes/admin.conf PATH=/opt/bin:/opt/conda/bin:/share/bin:/usr/sbin:/usr/bin "$@"
}

off() {
    # The link goes first, so that the other nodes hear nothing, as after a power cut.
    ip link delete "n$N"
    kill -KILL "$(cat "$NODE/pid")"
    rm "$NODE/pid"
    remove_cgroups "$NODE/cgroups"
}

if [ "$1" = run ]; then
    run "${@:2}"
fi
: "${LAB_ID:?this works only inside lab.sh run}"
N="${2:-}" NODE="$LAB_WORK/nodes/n${2:-}"
case "$1" in
    switch) switch "${@:2}" ;;
    up) up ;;
    boot) boot ;;
    on) on "${@:3}" ;;
    off) off ;;
    *) exit 2 ;;
esac
