#!/bin/bash
# The inside of a node: its root directory, its network, containerd, and a stand-in for systemd. Only lab.sh starts this.
set -euo pipefail

# Process 1 of the node's namespaces. Of the machine's files, it keeps only /usr, read-only.
boot() {
    local node="$LAB_WORK/nodes/n$N" name
    [ $$ = 1 ] || exit 1
    mount --bind "$node/root" "$node/root"
    cd "$node/root"
    mkdir -p usr proc sys dev run tmp root etc var/{lib,log,tmp} opt/{bin,conda} share lab local old
    chmod 1777 tmp var/tmp
    for name in bin sbin lib lib64; do
        ln -sfn "usr/$name" "$name"
    done
    ln -sfn ../run var/run
    mount -t overlay overlay -o "ro,lowerdir=$LAB_PROGRAMS/debian/usr:/usr" usr
    mount --bind local usr/local
    mount --bind -o ro "$LAB_PROGRAMS/conda" opt/conda
    mount --bind -o ro "$(dirname "$0")" lab
    mount --bind "$LAB_WORK/share" share
    mount --bind "$LAB_WORK/logs/n$N" var/log
    mount -t tmpfs tmpfs run
    mount_dev
    mount_proc
    mount_sys "$node/cgroups"
    fill_etc
    hostname "n$N"
    pivot_root . old
    cd /
    umount -l /old
    mount --make-rshared /
    touch /booted
    exec env -i /usr/bin/tini -- /usr/bin/sleep infinity
}

mount_dev() {
    mount -t tmpfs -o mode=755 tmpfs dev
    mkdir dev/{pts,shm}
    cp -a /dev/{null,zero,full,random,urandom,tty,fd,stdin,stdout,stderr} dev/
    mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
    ln -s pts/ptmx dev/ptmx
    cp -a /dev/null dev/kmsg
}

# All kernel settings are read-only, except those of the node's own network.
mount_proc() {
    local setting file
    mount -t proc proc proc
    mount --bind proc/sys/net proc/sys/net
    mount --rbind proc/sys proc/sys
    mount -o remount,bind,ro proc/sys
    [ ! -e proc/sysrq-trigger ] || mount --bind -o ro proc/sysrq-trigger proc/sysrq-trigger
    # The kubelet would set these for the whole machine. It gets private files that already hold its values.
    for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
        kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
        file="run/sysctl.$(basename "${setting%=*}")"
        echo "${setting#*=}" > "$file"
        mount --bind -o ro "$file" "proc/sys/${setting%=*}"
    done
}

# mount_sys LIST: the node sees only its own cgroups.
mount_sys() {
    local name directory
    mount -t sysfs -o ro sysfs sys
    mount -t tmpfs -o mode=755 tmpfs sys/fs/cgroup
    while read -r name directory; do
        mkdir "sys/fs/cgroup/$name"
        mount --bind "$directory" "sys/fs/cgroup/$name"
    done < "$1"
}

fill_etc() {
    local n
    cp -aL /etc/{os-release,protocols,services} etc/
    cp -a /etc/alternatives etc/
    echo 'root:x:0:0::/root:/bin/bash' > etc/passwd
    echo 'root:x:0:' > etc/group
    : > etc/resolv.conf
    echo '127.0.0.1 localhost' > etc/hosts
    for n in {1..9}; do
        echo "10.77.0.1$n n$n" >> etc/hosts
    done
    printf '%032d\n' "$N" > etc/machine-id
    ln -sf ../proc/self/mounts etc/mtab
}

start() {
    local containerd
    start_network
    mkdir -p /etc/containerd /etc/kubernetes/manifests
    cat > /etc/containerd/config.toml << END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "$(cat /share/pause-image)"
  restrict_oom_score_adj = true
  disable_apparmor = true
  [plugins."io.containerd.grpc.v1.cri".cni]
    bin_dir = "/usr/lib/cni"
END
    printf '#!/bin/sh\nexec /lab/node.sh systemctl "$@"\n' > /opt/bin/systemctl
    chmod +x /opt/bin/systemctl
    setsid containerd < /dev/null &>> /var/log/containerd.log &
    containerd=$!
    until [ -S /run/containerd/containerd.sock ] && ctr version &> /dev/null; do
        kill -0 "$containerd"
        sleep 0.1
    done
    touch /run/kubelet.on
    setsid -f "$0" kubelet < /dev/null &>> /var/log/kubelet.log
    setsid -f "$0" proxy < /dev/null &>> /var/log/kube-proxy.log
}

start_network() {
    local n
    ip link set lo up
    ip address add "10.77.0.1$N/24" dev eth0
    ip link set eth0 up
    # kubeadm wants a default route. The switch forwards nothing.
    ip route add default via 10.77.0.1
    for n in {1..9}; do
        [ "$n" = "$N" ] || ip route add "10.244.$n.0/24" via "10.77.0.1$n"
    done
    echo 1 > /proc/sys/net/ipv4/ip_forward
    mkdir -p /etc/cni/net.d
    cat > /etc/cni/net.d/10-lab.conflist << END
{"cniVersion": "0.4.0", "name": "lab", "plugins": [{"type": "bridge", "bridge": "cni0", "isDefaultGateway": true,
  "hairpinMode": true, "ipam": {"type": "host-local", "subnet": "10.244.$N.0/24"}}]}
END
}

# Does what kubeadm's systemd unit does.
supervise_kubelet() {
    local flags=/var/lib/kubelet/kubeadm-flags.env arguments
    while sleep 0.5; do
        [[ -e /run/kubelet.on && -e /var/lib/kubelet/config.yaml && -e "$flags" ]] || continue
        read -ra arguments <<< "$(sed -n 's/^KUBELET_KUBEADM_ARGS="\(.*\)"$/\1/p' "$flags")"
        kubelet --bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf --kubeconfig=/etc/kubernetes/kubelet.conf \
            --config=/var/lib/kubelet/config.yaml "${arguments[@]}" &
        echo $! > /run/kubelet.pid
        wait $! || true
        rm /run/kubelet.pid
    done
}

# kube-proxy is a plain process. As a privileged pod, it could resize the machine's conntrack table.
supervise_proxy() {
    while sleep 1; do
        [[ -e /etc/kubernetes/admin.conf && -e /etc/kubernetes/kubelet.conf && -e /run/kubelet.pid ]] || continue
        kube-proxy --kubeconfig /etc/kubernetes/admin.conf --cluster-cidr 10.244.0.0/16 --conntrack-max-per-core 0 \
            --oom-score-adj 0 &
        while [ -e /etc/kubernetes/admin.conf ] && kill -0 $!; do
            sleep 2
        done
        kill $! || true
    done
}

# systemctl VERB [UNIT]: as much of it as kubeadm uses.
systemctl() {
    if [[ "${2:-kubelet}" != kubelet* ]]; then
        echo inactive
        exit 3
    fi
    case "$1" in
        stop | restart)
            rm -f /run/kubelet.on
            [ ! -e /run/kubelet.pid ] || kill "$(cat /run/kubelet.pid)"
            while [ -e /run/kubelet.pid ]; do
                sleep 0.1
            done
            ;;&
        start | restart) touch /run/kubelet.on ;;
        is-active) echo active ;;
    esac
}

N="${2:-}"
case "$1" in
    boot) boot ;;
    start) start ;;
    kubelet) supervise_kubelet ;;
    proxy) supervise_proxy ;;
    systemctl) systemctl "${@:2}" ;;
    *) exit 2 ;;
esac
