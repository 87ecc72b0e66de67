# Sourced by scripts/test: the parts of the suite. Each has a one-line description and a function.
# shellcheck shell=bash

# The exit status of a part that this machine cannot run, as automake has it.
SKIPPED=77
declare -A ABOUT
PARTS=()
part() { PARTS+=("$1"); ABOUT[$1]="$2"; }
is_part() { [ -n "${ABOUT[$1]:-}" ]; }
list_parts() { local name; for name in "${PARTS[@]}"; do printf '%-13s %s\n' "$name" "${ABOUT[$name]}"; done; }
skip() { printf 'skipped: %s\n' "$*"; exit "$SKIPPED"; }
needs_etcd() { [ -x "$ETCD/etcd" ] || skip "no $(basename "$ETCD") here to compare with: it is built with Go"; }
needs_old_etcdctl() { [ -x "$OLD_ETCDCTL" ] || skip "no etcdctl of Debian's here"; }

part format "checks formatting with rustfmt"
part_format() { cargo fmt --all --check; }

part build "compiles the server, the laboratory and all tests"
part_build() {
    build
    cargo test --locked --workspace --features quorate/canaries --no-run
}

part lints "runs clippy, with and without the planted bugs, and checks rustdoc's links"
part_lints() {
    cargo clippy --locked --workspace --all-targets --features quorate/canaries -- -D warnings
    cargo clippy --locked --workspace --bin quorate -- -D warnings
    cargo clippy --locked --workspace --bin quorate-lab --no-default-features -- -D warnings
    # The essays of modules point at private items: what is documented is the whole house.
    RUSTDOCFLAGS="-D warnings -A rustdoc::private-intra-doc-links" \
        cargo doc --locked --workspace --no-deps --document-private-items
}

# What `cargo test` would run, a line each: where, and the program. To be asked for before compilers work on other things:
# cargo would wait for them, and they take a processor only when nobody else wants it.
test_programs() {
    local log="$LOGS/test-programs.txt" program
    cargo test --locked --workspace --features quorate/canaries --no-run > "$log" 2>&1 || {
        tail -n 25 "$log" >&2
        return 1
    }
    sed -nE 's/^ *Executable .*\((.*)\)$/\1/p' "$log" | while read -r program; do
        case "$program" in
            */cluster_tests-*) printf 'cluster-tests ' ;;
            */quorate_rig-*) printf 'rig ' ;;
            *) printf '. ' ;;
        esac
        realpath "$program"
    done
}

part tests "runs the unit and integration tests, like cargo test"
part_tests() {
    local directory program outcome=0
    while read -r directory program; do
        printf 'Running %s\n' "$program"
        # The harness tells how long a test took only if it believes that it is a nightly one.
        (cd "$directory" && RUSTC_BOOTSTRAP=1 RUST_TEST_THREADS=3 "$program" -Z unstable-options --report-time < /dev/null) ||
            outcome=1
    done <<< "$TEST_PROGRAMS"
    return "$outcome"
}

part optimised "compiles the release binaries and the simulator"
part_optimised() {
    build_release
    build_lab_release
    build_simulation
}

part simulation "runs clusters in simulated time with many seeds, and checks that a seed reproduces its run"
part_simulation() {
    local seed budget=60s
    [ -z "$LONG" ] || budget=60m
    build_simulation
    "$TARGET/release/quorate-sim" self-test
    "$OPTIMIZED_LAB" sim --seeds 0..10 --time 15s --repeat 2
    # These found a mistake of Quorate's.
    for seed in 37 149 422 434; do
        "$OPTIMIZED_LAB" sim --seed "$seed"
    done
    # An hour each, 80 ms apart: one way where the flags allow it, there and back with the defaults.
    "$TARGET/release/quorate-sim" distance --round-trip-ms 160 -- --heartbeat-interval=100 --election-timeout=1000
    "$TARGET/release/quorate-sim" distance --round-trip-ms 160 -- --election-timeout=3000
    "$TARGET/release/quorate-sim" distance --round-trip-ms 80
    "$OPTIMIZED_LAB" sim --seeds 100.. --budget "$budget"
}

part bugs "checks that the simulation catches every planted bug"
part_bugs() {
    build_simulation
    "$OPTIMIZED_LAB" canaries --sim
}

part stories "replays the partition scenarios in cluster-tests/scripts"
part_stories() { "$LAB" script cluster-tests/scripts/*.script; }

# Other work shares the machine with these runs: an answer may take so many times as long. The simulation, whose time is its
# own, holds the bounds themselves.
BUSY=(--patience 5)

part partition "checks a cluster under load through partitions, kills, pauses and power cuts"
part_partition() {
    if [ -z "$LONG" ]; then
        "$LAB" run "${BUSY[@]}" --time 45s --nemesis isolate-leader,kill-leader,pause-leader,power-cut \
            --report target/partition/smoke
    else
        "$LAB" run --all
        "$LAB" run --all --nodes 5
    fi
}

part control "runs the fault checks on a real etcd, to rule out false alarms"
part_control() {
    needs_etcd
    "$LAB" run "${BUSY[@]}" --cluster etcd --time 45s --nemesis kill-one,kill-leader,kill-all \
        --report target/partition/control
    "$LAB" faults --program etcd
}

part demo "runs scripts/demo"
part_demo() { "$LOCAL" demo; }

part cluster "runs every command of scripts/cluster"
part_cluster() { smoke_cluster; }

part etcdctl "runs etcd's own etcdctl against etcd and Quorate"
part_etcdctl() { needs_etcd; smoke_etcdctl; }

part old-etcdctl "runs Debian's etcdctl 3.4 against Quorate"
part_old-etcdctl() { needs_old_etcdctl; smoke_old_etcdctl; }

part faults "tests malformed input, idle watchers, many leases, undo with watchers, and fsync before every reply"
part_faults() { "$LAB" faults; }

part ctl "compares the output of Quorate's client with etcdctl 3.4"
part_ctl() { needs_etcd; needs_old_etcdctl; ETCDCTL_BIN="$OLD_ETCDCTL" "$LAB" ctl; }

part traps "tests the API's edge cases on Quorate and etcd"
part_traps() {
    needs_etcd
    "$LAB" traps
}

part ui "type-checks and lints the web page, and tests it in a browser"
part_ui() {
    (setup_ui) || skip "no Node 20 or no browser here"
    ui_checks
    ui_stories
}

part sick-member "checks that etcdctl, quorate, the Go client and jetcd see no errors while one member is unhealthy"
part_sick-member() { needs_etcd; sick_member; }

part python "tests Quorate with the Python client etcd3"
part_python() {
    setup_python
    [ -z "$LONG" ] || python_client etcd
    python_client quorate
}

part crate "runs the tests and examples of the etcd-client crate against Quorate"
part_crate() {
    build_peer
    [ -z "$LONG" ] || peer_tests etcd
    peer_tests quorate
}

part kubernetes "runs Kubernetes' storage tests, then its API server while a member is killed"
part_kubernetes() {
    setup_kubernetes
    if [ -z "$LONG" ]; then
        kubernetes_storage '^Test(Create|GuaranteedUpdate|GetListNonRecursive|Watch|LeaseManager)'
        kubernetes_load 20
    else
        kubernetes_storage
        kubernetes_api
        kubernetes_load 180
    fi
}

part past "deletes a namespace on a real Kubernetes control plane, and restores it with kubectl past"
part_past() {
    needs_etcd
    setup_control_plane
    past_story etcd
    [ -z "$LONG" ] || past_story quorate
}

part etcd-tests "runs etcd's own end-to-end tests against Quorate"
part_etcd-tests() {
    needs_etcd
    setup_etcd_tests
    if [ -z "$LONG" ]; then
        etcd_tests common '^TestAuth'
        etcd_tests e2e '^TestReproduce20340$'
    else
        etcd_tests common .
        etcd_tests e2e '^Test(Auth|Connection|Ctl|Curl|Range|Reproduce20340|V3)'
    fi
}

part gateway "compares the JSON gateway with etcd's"
part_gateway() { needs_etcd; "$LAB" gateway; }

part differential "sends the same random requests to etcd and Quorate, also as several users, and compares every response"
part_differential() {
    needs_etcd
    local requests=20000
    [ -z "$LONG" ] || requests=100000
    "$LAB" differential --requests "$requests" --dir "$(memory_dir)"
    # A run of its own: once a cluster asks who calls, it refuses whatever else is compared.
    "$LAB" differential --areas users --requests "$((requests / 40))" --dir "$(memory_dir)"
}

part migration "migrates from etcd and back with snapshots, and live from etcd 3.4; compares revisions and HashKV"
part_migration() {
    needs_etcd
    smoke_migration
    smoke_leased_key_adopted
    [ -x "$OLD_ETCD" ] || skip "no etcd 3.4 of Debian's here"
    smoke_old_etcd_left
}

part adoption "moves clients from etcd to Quorate and back while members are killed, and checks their history"
part_adoption() {
    needs_etcd
    # A program without optimisations follows hardly as quickly as its clients write.
    build_release
    QUORATE_BIN="$SHIPPED" "$LAB" move "${BUSY[@]}" --report target/partition/adoption
}

part upgrade "runs a rolling upgrade from earlier builds under load"
part_upgrade() {
    local commit
    for commit in d5ad30e 3b66a21; do
        setup_released "$commit"
        "$LAB" run "${BUSY[@]}" --upgrade-from "$RELEASED" --nemesis rolling-restart --time 40s \
            --report "target/partition/upgrade-$commit"
    done
}

# Nothing of what only the canaries' build has is in the shipped binary: not a name, not the variable
# that chooses one; and with the variable set it is what it was. shipped_lacks_bugs PROGRAM
shipped_lacks_bugs() (
    set -e
    shipped="$1"
    version="$("$shipped" --version)"
    expect "the lines of the version" 4 "$(wc -l <<< "$version")"
    if grep -qi canar <<< "$version"; then
        printf 'the shipped binary calls itself a canary:\n%s\n' "$version"
        exit 1
    fi
    expect "the version with a canary asked for" "$version" \
        "$(QUORATE_CANARY=stale-read "$shipped" --version)"
    names="$(sed -nE 's/^ *\(?"([a-z-]+)",( Canary::.*)?$/\1/p' "$ROOT/src/canary.rs")"
    expect "the names in src/canary.rs" "$(grep -c 'Canary::[A-Z].*),$\|^            Canary::[A-Z].*,$' "$ROOT/src/canary.rs")" \
        "$(wc -w <<< "$names")"
    for word in QUORATE_CANARY $names; do
        if grep -qaF -- "$word" "$shipped"; then
            printf '%s is in %s\n' "$word" "$shipped"
            exit 1
        fi
    done
)

part shipped "checks that the release binary has no planted bugs, and runs the demo with it"
part_shipped() {
    build_release
    shipped_lacks_bugs "$SHIPPED"
    QUORATE_BIN="$SHIPPED" "$LOCAL" demo
}

part judge "tests quorate-lab: its exit codes, a store that doesn't sync, and Quorate killed at each system call"
part_judge() {
    needs_etcd
    need jq
    build_release
    build_lab_release
    judge_refusals
    judge_finds_lost_writes
    judge_quorate
}

part names "tests the release binary's name resolution on Debian 13: /etc/hosts, DNS and IPv6"
part_names() {
    [ "$(id -u)" = 0 ] || skip "a chroot needs root"
    unshare --mount --net --pid --fork true || skip "namespaces are not available"
    build_release
    setup_trixie
    smoke_names "$SHIPPED"
}

part packages "checks that a release packs reproducibly, is signed, and can be installed, started and removed"
part_packages() {
    smoke_release
    smoke_check
    smoke_install
    smoke_image
    [ "$(id -u)" = 0 ] || skip "not root: neither a Debian of its own nor a container"
    unshare --mount --pid --fork true || skip "this kernel gives no namespaces, in which a Debian or a container could run"
    smoke_container
    setup_debian
    smoke_debian
    smoke_cosign
}

part arm64 "tests the arm64 release under emulation; runs only by name or with --long"
part_arm64() {
    [ "$(uname -m)" = x86_64 ] || skip "this machine runs the other parts on arm64 itself"
    arm64_release
    arm64_machines
    arm64_mixed_cluster
}

part chart "lints and validates the Helm chart, then scales and upgrades its pods (as processes) under load"
part_chart() {
    setup_chart_tools
    check_packaging_python
    check_past_python
    check_applications_python
    "$CHART_TOOLS/bin/python" -B packaging/check_chart.py "$CHART_TOOLS/bin/helm" packaging/chart
    play_chart
}

part applications "runs etcd's grpc-proxy, CoreDNS, grpcio, Patroni and Traefik through a killed leader and a lost quorum"
part_applications() {
    needs_etcd
    setup_applications
    [ -z "$LONG" ] || applications_story etcd
    applications_story quorate
}
