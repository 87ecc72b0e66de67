# Sourced by scripts/test after smoke.sh: data go from an etcd to Quorate and back, as an operator would take them.
# shellcheck shell=bash

# hash_kv ENDPOINT: what HashKV says there.
hash_kv() { etcdctl --endpoints "$1" $ROOT_USER endpoint hashkv -w json | sed -E 's/.*"hash":([0-9]+).*/\1/'; }

# The next ones want the same ports.
end_all() {
    kill "${SERVERS[@]}" 2> /dev/null || true
    wait
}

# One etcd on DIRECTORY at PORT and PORT + 1, or another PROGRAM of its name; its process is in SERVER.
start_etcd() {
    "${3:-$ETCD/etcd}" --name default --data-dir "$1" --log-level error \
        --listen-client-urls "http://$QUORATE_CLUSTER_IP:$2" --advertise-client-urls "http://$QUORATE_CLUSTER_IP:$2" \
        --listen-peer-urls "http://$QUORATE_CLUSTER_IP:$(($2 + 1))" &
    serves "$2"
}

# The same of Quorate.
start_quorate() {
    "$TARGET/debug/quorate" serve --name default --data-dir "$1" --log-level warn \
        --listen-client-urls "http://$QUORATE_CLUSTER_IP:$2" --advertise-client-urls "http://$QUORATE_CLUSTER_IP:$2" \
        --listen-peer-urls "http://$QUORATE_CLUSTER_IP:$(($2 + 1))" &
    serves "$2"
}

serves() {
    SERVER=$!
    SERVERS+=("$SERVER")
    AT="$QUORATE_CLUSTER_IP:$1"
    local until=$((SECONDS + 60))
    while [ $SECONDS -lt $until ] && kill -0 "$SERVER"; do
        # shellcheck disable=SC2086
        etcdctl --endpoints "$AT" $ROOT_USER --command-timeout 1s endpoint health > /dev/null 2>&1 && return
    done
    printf 'nobody serves at %s\n' "$AT"
    return 1
}

# The server must still be running. etcd ends by the signal, so its exit status is ignored.
stop() { kill "$SERVER" && { wait "$SERVER" || true; }; }
stop_quorate() { kill "$SERVER" && wait "$SERVER"; }

# So many keys in steps of a hundred, from NUMBER on: VALUE for each.
fill() {
    local from="$1" value="$3" key
    for ((; from < $1 + $2; from += 100)); do
        {
            printf '\n'
            for ((key = from; key < from + 100; key++)); do printf 'put n/%05d %s%d\n' "$key" "$value" "$key"; done
            printf '\n\n'
        } | etcdctl --endpoints "$AT" $ROOT_USER txn > /dev/null
    done
}

# What an operator's cluster holds: overwritten, deleted and compacted keys, leases, users.
fill_etcd() {
    local lease
    fill 0 3000 first
    fill 1000 1000 second
    etcdctl --endpoints "$AT" del --from-key n/02900 > /dev/null
    lease="$(etcdctl --endpoints "$AT" lease grant 3600 | awk '{ print $2 }')"
    etcdctl --endpoints "$AT" put leased value --lease "$lease" > /dev/null
    etcdctl --endpoints "$AT" compaction 35 > /dev/null
    fill 500 1000 third
    for words in "user add root:rootpw" "role add root" "user grant-role root root" "user add ann:annpw" \
        "role add reader" "role grant-permission --prefix reader read n/" "user grant-role ann reader" "auth enable"; do
        # shellcheck disable=SC2086
        etcdctl --endpoints "$AT" $words > /dev/null
    done
}

# In a folder of its own, whose servers end with whoever calls this.
begin_migration() {
    SERVERS=() SERVER= AT= ROOT_USER=
    trap 'end_all' EXIT
    rm -rf "$SMOKE_DIR"
    mkdir -p "$SMOKE_DIR"
    cd "$SMOKE_DIR"
    quorate="$TARGET/debug/quorate"
}

smoke_migration() (
    set -e
    begin_migration

    start_etcd old.etcd 23790
    fill_etcd
    ROOT_USER="--user root:rootpw"
    expected="$(hash_kv "$AT")"
    etcdctl --endpoints "$AT" $ROOT_USER snapshot save old.db > /dev/null
    stop
    wanted="$("$ETCD/etcdutl" snapshot status old.db -w json)"
    expect "what is told of the file" "$wanted" "$("$quorate" snapshot status old.db -w json)"

    # etcdutl writes into the file that it hashes.
    cp old.db hashed.db
    for revision in 0 35 40 50; do
        wanted="$("$ETCD/etcdutl" hashkv hashed.db --rev "$revision")"
        expect "the hash at revision $revision" "$wanted" "$("$quorate" snapshot hashkv old.db --rev "$revision")"
    done

    "$quorate" snapshot restore old.db --data-dir new.quorate | tee restored
    says "HashKV at revision .* is $expected in both the file and the restored data" cat restored
    start_quorate new.quorate 23790
    expect "HashKV of Quorate" "$expected" "$(hash_kv "$AT")"
    expect "ann reads" $'n/00500\nthird500' "$(etcdctl --endpoints "$AT" --user ann:annpw get n/00500)"
    says 'permission denied' sh -c '! "$@" 2>&1' - etcdctl --endpoints "$AT" --user ann:annpw put n/00500 x
    says 'leased' etcdctl --endpoints "$AT" $ROOT_USER get leased
    # It lives on, and its history grows.
    fill 2000 500 fourth
    etcdctl --endpoints "$AT" $ROOT_USER compaction 50 > /dev/null
    fill 0 300 fifth
    expected="$(hash_kv "$AT")"
    # The stock client, as in everybody's jobs.
    etcdctl --endpoints "$AT" $ROOT_USER snapshot save back.db > /dev/null
    "$quorate" --endpoints "$AT" $ROOT_USER snapshot save own.db > /dev/null
    stop_quorate
    wanted="$("$ETCD/etcdutl" snapshot status back.db -w json)"
    expect "what is told of the way back" "$wanted" "$("$quorate" snapshot status back.db -w json)"

    "$ETCD/etcdutl" snapshot restore back.db --data-dir back.etcd > /dev/null 2>&1
    start_etcd back.etcd 23790
    expect "HashKV of the etcd after it" "$expected" "$(hash_kv "$AT")"
    expect "ann reads there" $'n/00500\nthird500' "$(etcdctl --endpoints "$AT" --user ann:annpw get n/00500)"
    # Writes, deletes and a compaction show that the file's tree is valid.
    fill 0 3000 sixth
    etcdctl --endpoints "$AT" $ROOT_USER del --prefix n/01 > /dev/null
    etcdctl --endpoints "$AT" $ROOT_USER compaction --physical 85 > /dev/null
    etcdctl --endpoints "$AT" $ROOT_USER defrag > /dev/null
    expected="$(hash_kv "$AT")"
    etcdctl --endpoints "$AT" $ROOT_USER snapshot save again.db > /dev/null
    stop

    "$quorate" snapshot restore again.db --data-dir again.quorate > restored
    says "is $expected in both the file and the restored data" cat restored
    "$quorate" snapshot restore own.db --data-dir own.quorate
)

# etcd 3.7 omits leases from `keys_only` responses, and Quorate doesn't.
smoke_leased_key_adopted() (
    set -e
    begin_migration
    start_etcd old.etcd 23790
    old="$AT"
    lease="$(etcdctl --endpoints "$old" lease grant 3600 | awk '{ print $2 }')"
    etcdctl --endpoints "$old" put leased value --lease "$lease" > /dev/null
    start_quorate new.quorate 23792
    "$quorate" adopt --from "$old" --to "$AT" --cut-over
    etcdctl --endpoints "$AT" put later value --lease "$lease" > /dev/null
    etcdctl --endpoints "$old" alarm disarm > /dev/null
    "$quorate" adopt --from "$AT" --to "$old" --cut-over
    says later etcdctl --endpoints "$old" lease timetolive "$lease" --keys
)

# An etcd 3.4 is left while it runs. It does not tell whether users have changed, and they have, since its snapshot.
smoke_old_etcd_left() (
    set -e
    begin_migration
    start_etcd old.etcd 23790 "$OLD_ETCD"
    old="$AT"
    etcdctl --endpoints "$old" put first value > /dev/null
    start_quorate new.quorate 23792
    "$quorate" --endpoints "$AT" adopt --from "$old" 2> followed &
    follower=$!
    SERVERS+=("$follower")
    until grep -q behind followed; do kill -0 "$follower"; done
    AT="$old"
    fill_etcd
    ROOT_USER="--user root:rootpw"
    kill "$follower"
    wait "$follower"
    AT="$QUORATE_CLUSTER_IP:23792"
    "$quorate" --endpoints "$AT" $ROOT_USER adopt --from "$old" --cut-over | tee moved
    says "HashKV $(hash_kv "$old") in both" cat moved
    expect "ann reads" $'n/00500\nthird500' "$(etcdctl --endpoints "$AT" --user ann:annpw get n/00500)"
    expect "users" $'ann\nroot' "$(etcdctl --endpoints "$AT" $ROOT_USER user list)"
)
