# Sourced by scripts/test: names and addresses, in a chroot whose glibc differs from the one in the shipped program.
# Each check has its own processes and a network that consists of a loopback interface.
# shellcheck shell=bash

TRIXIE="$QUORATE_CACHE/debian-trixie-names.tar"

setup_trixie() (
    set -e
    need strace
    need openssl
    need ip iproute2
    [ ! -f "$TRIXIE" ] || return 0
    need debootstrap
    say "bootstrapping Debian 13 into $TRIXIE"
    folder="$(mktemp -d)"
    trap 'rm -rf --one-file-system "$folder"' EXIT
    unshare --mount debootstrap --variant=minbase --include=dbus,libnss-myhostname,libnss-resolve,libnss-mymachines,dnsmasq-base \
        trixie "$folder" > "$LOGS/debootstrap-trixie.txt"
    chmod 755 "$folder"
    mkdir -p "$QUORATE_CACHE"
    tar -C "$folder" --one-file-system --exclude='*.deb' -cf "$TRIXIE.part" .
    mv "$TRIXIE.part" "$TRIXIE"
)

# smoke_names PROGRAM
smoke_names() (
    set -e
    root="$(realpath --canonicalize-missing "$SMOKE_DIR/trixie")"
    rm -rf "$root"
    mkdir -p "$root"
    tar -C "$root" -xf "$TRIXIE"
    cp "$1" "$root/usr/bin/quorate"
    cd "$root"
    failures=0
    for check in modules lookups server_order silent_server wildcard discovery peer_certificates; do
        rm -rf check
        mkdir check
        if unshare --mount --net --pid --fork --kill-child --mount-proc="$root/proc" \
            bash -euc "$(declare -f says $(compgen -A function names_)); names_machine; names_$check"; then
            say "$check passed"
        else
            say "$check FAILED"
            tail -n 4 check/*.log || true
            failures=$((failures + 1))
        fi
    done
    [ "$failures" = 0 ]
)

names_machine() {
    WRAPPER=()
    ip link set lo up
    ip address add 192.0.2.1/32 dev lo
    rm -f etc/resolv.conf
    echo 'hosts: files dns' > etc/nsswitch.conf
    : > etc/hosts
    printf 'nameserver 127.0.0.2 # the first\nnameserver 127.0.0.3\nsearch other.test corp.test\n' > etc/resolv.conf
}

# names_dns ADDRESS FLAG...: starts a name server for .test that forwards nothing.
names_dns() {
    chroot . dnsmasq --conf-file=/dev/null --no-resolv --no-hosts --local=/test/ --user=root --bind-interfaces \
        --listen-address="$1" --pid-file="/check/$1.pid" "${@:2}"
}

# names_silence ADDRESS: that name server keeps its port but stops answering.
names_silence() { kill -STOP "$(cat "check/$1.pid")"; }

names_quorate() { env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin "${WRAPPER[@]}" chroot . quorate "$@"; }

names_refused() { ! names_quorate "$@" 2>&1; }

# names_member NUMBER FLAG...
names_member() {
    names_quorate serve --name "m$1" --data-dir "/check/m$1" "${@:2}" > "check/m$1.log" 2>&1 &
}

# names_wait ENDPOINT: until it accepts a write, as long as the process started last is running.
names_wait() {
    local deadline=$((SECONDS + 60))
    until names_quorate --endpoints "$1" put key value > check/wait.log 2>&1; do
        kill -0 $! 2> /dev/null || { wait $! || echo "the server exited with status $?"; return 1; }
        [ "$SECONDS" -lt "$deadline" ] || return 1
        sleep 0.2
    done
}

# Neither the server, the client nor `dev` may even read nsswitch.conf, for hosts or for users.
names_modules() {
    echo 'hosts: mymachines resolve [!UNAVAIL=return] files myhostname dns' > etc/nsswitch.conf
    names_dns 127.0.0.2 --host-record=db.corp.test,127.0.0.1
    WRAPPER=(strace --follow-forks --seccomp-bpf --trace=%file --output-append-mode --output=check/files)
    names_member 1 --initial-cluster m1=http://db:2380
    names_wait 127.0.0.1:2379
    says value names_quorate --endpoints localhost:2379 get key
    names_quorate --endpoints db:2379 snapshot save /check/backup
    names_quorate snapshot restore /check/backup --data-dir /check/restored
    says 'no such host' names_refused --endpoints missing:2379 get key
    says OK names_quorate dev -- quorate put key value
    grep -q /etc/resolv.conf check/files
    ! grep -E 'nsswitch|libnss' check/files
}

names_lookups() {
    local host number many=()
    # Too many addresses for one datagram.
    for number in {1..120}; do many+=("--host-record=many.corp.test,127.0.0.$number"); done
    names_dns 127.0.0.2 --host-record=db.corp.test,127.0.0.1 --cname=alias.corp.test,db.corp.test \
        --host-record=six.corp.test,::1 --host-record=listed.corp.test,127.0.0.9 "${many[@]}"
    names_dns 127.0.0.3 --host-record=db.corp.test,127.0.0.1
    printf '\xef\xbb\xbf127.0.0.1 listed.corp.test\r\n' > etc/hosts
    names_member 1 --listen-client-urls 'http://127.0.0.1:2379,http://[::1]:2379' --advertise-client-urls http://db:2379 \
        --listen-peer-urls http://127.0.0.1:2380
    names_wait 127.0.0.1:2379
    for host in db db.corp.test. alias six many listed.corp.test; do
        says value names_quorate --endpoints "$host:2379" get key
    done
    # The first name server hangs for as long as the command's own timeout. Then its port is closed.
    names_silence 127.0.0.2
    says value names_quorate --endpoints db:2379 get key
    echo 'options timeout:30' >> etc/resolv.conf
    kill -KILL "$(cat check/127.0.0.2.pid)"
    says value names_quorate --endpoints db:2379 get key
}

# The first name server responds only after the second one has given a wrong address.
names_server_order() {
    local number
    names_dns 127.0.0.2 --host-record=db.corp.test,127.0.1.1
    names_dns 127.0.0.3 --host-record=db.corp.test,127.0.1.2 --log-queries --log-facility=/check/second.log
    echo 'options timeout:30' >> etc/resolv.conf
    for number in 1 2; do
        names_member "$number" --{listen,advertise}"-client-urls=http://127.0.1.$number:2379" \
            --listen-peer-urls "http://127.0.1.$number:2380"
        names_wait "127.0.1.$number:2379"
    done
    names_silence 127.0.0.2
    names_quorate --endpoints db.corp.test:2379 put ordered yes &
    # The client asks for the next search domain only if it is still waiting for the first name.
    timeout 20 sh -c 'until grep -q "db.corp.test.other.test" check/second.log; do sleep 0.1; done'
    kill -CONT "$(cat check/127.0.0.2.pid)"
    wait $!
    says yes names_quorate --endpoints 127.0.1.1:2379 get ordered
}

# Members find each other by name while the first name server is silent.
names_silent_server() {
    local number
    names_dns 127.0.0.2
    names_silence 127.0.0.2
    names_dns 127.0.0.3 --host-record=m1.corp.test,127.0.1.1 --host-record=m2.corp.test,127.0.1.2
    for number in 1 2; do
        names_member "$number" --{listen,advertise}"-client-urls=http://127.0.1.$number:2379" \
            --listen-peer-urls "http://127.0.1.$number:2380" --initial-advertise-peer-urls "http://m$number:2380" \
            --initial-cluster m1=http://m1:2380,m2=http://m2:2380
    done
    names_wait 127.0.1.1:2379
    # The cluster forms before the first query times out.
    timeout 30 sh -c 'until grep -q "name server is not responding" check/m1.log; do sleep 0.1; done'
}

names_wildcard() {
    local host port
    echo 1 > proc/sys/net/ipv6/bindv6only
    names_member 1 --listen-client-urls 'http://0.0.0.0:2379,http://0.0.0.0:2382,http://[::1]:2382' \
        --advertise-client-urls http://127.0.0.1:2379 --listen-peer-urls http://:2380 --listen-metrics-urls 'http://[::]:2381' \
        --audit-log /check/audit
    names_wait 127.0.0.1:2379
    for host in 127.0.0.1 ::1; do
        for port in 2379 2380 2381 2382; do : <> "/dev/tcp/$host/$port"; done
    done
    says value names_quorate --endpoints '[::1]:2379' get key
    names_quorate role add reader
    # An IPv4 caller keeps its IPv4 address.
    timeout 30 sh -c 'until grep -q "\"127.0.0.1" check/audit; do sleep 0.1; done'
}

# A short domain, with each member listed under both services.
names_discovery() {
    local number records=(--srv-host=_etcd-client._tcp.lab.corp.test,m1.corp.test,2379)
    for number in 1 2 3; do
        records+=("--host-record=m$number.corp.test,127.0.1.$number"
            --srv-host=_etcd-server{,-ssl}"._tcp.lab.corp.test,m$number.corp.test,2380")
    done
    names_dns 127.0.0.2 "${records[@]}"
    for number in 1 2 3; do
        names_member "$number" --discovery-srv lab --{listen,advertise}"-client-urls=http://127.0.1.$number:2379" \
            --{listen,initial-advertise}"-peer-urls=http://127.0.1.$number:2380"
    done
    names_wait 127.0.1.1:2379
    [ "$(names_quorate --discovery-srv lab member list | wc -l)" = 3 ]
}

# A wildcard certificate, for names from PTR records, then from /etc/hosts while DNS is silent.
names_peer_certificates() {
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=peer -addext 'subjectAltName=DNS:*.etcd.test' \
        -keyout check/key -out check/cert 2> /dev/null
    names_dns 127.0.0.2 --host-record=m1.etcd.test,m2.etcd.test,192.0.2.1
    names_pair 1 2
    names_silence 127.0.0.2
    echo '192.0.2.1 m3.etcd.test m4.etcd.test' > etc/hosts
    names_pair 3 4
}

names_pair() {
    local number
    for number in "$@"; do
        names_member "$number" --{listen,advertise}"-client-urls=http://127.0.1.$number:2379" \
            --listen-peer-urls "https://192.0.2.1:238$number" --initial-advertise-peer-urls "https://m$number.etcd.test:238$number" \
            --initial-cluster "m$1=https://m$1.etcd.test:238$1,m$2=https://m$2.etcd.test:238$2" \
            --peer-{cert,trusted-ca}-file=/check/cert --peer-key-file /check/key --peer-client-cert-auth
    done
    names_wait "127.0.1.$1:2379"
}
