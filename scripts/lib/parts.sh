# Sourced by scripts/test: the parts of the suite, by tier. runner.sh explains how they run.
# shellcheck shell=bash

needs_go() { command -v go > /dev/null || skip "no Go here to build $1 with"; }
needs_node() { node -e 'process.exit(parseInt(process.versions.node) >= 26 ? 0 : 1)' || skip "no Node 26 here, which the page's tests need"; }
needs_etcd() { [ -x "$ETCD/etcd" ] || needs_go "$(basename "$ETCD")"; setup_etcd; }
needs_old_etcdctl() { [ -x "$OLD_ETCDCTL" ] || command -v apt-get > /dev/null || skip "no etcdctl of Debian's here"; setup_old_etcdctl; }
needs_old_etcd() { [ -x "$OLD_ETCD" ] || command -v apt-get > /dev/null || skip "no etcd 3.4 of Debian's here"; setup_old_etcd; }
needs_prometheus() { [ -x "$PROMETHEUS/promtool" ] || command -v apt-get > /dev/null || skip "no apt-get here to fetch Prometheus with"; setup_prometheus; }

# On a shared machine a response may take this many times as long. The simulation, which has its own time, checks the bounds.
BUSY=(--patience 5)

# rust_tests ARGUMENT...: most tests wait for a cluster, so two run on each processor. With more, members miss their timeouts.
rust_tests() {
    # The same sources must get the same verdict. Long runs and a plain `cargo test` look for new inputs.
    [ -n "$LONG" ] || export PROPTEST_RNG_SEED="${PROPTEST_RNG_SEED:-1}"
    # The test programs print each test's duration only with this variable. Cargo must not see it, or it would rebuild.
    # A background job or `nohup` ignores some signals, and so would the commands that the tests send them to.
    cargo test --locked --workspace --features quorate/canaries --no-fail-fast \
        --config 'target."cfg(all())".runner = ["env", "--default-signal=HUP,INT,QUIT", "RUSTC_BOOTSTRAP=1"]' \
        -- -Z unstable-options --report-time --test-threads "${RUST_TEST_THREADS:-$((2 * $(nproc)))}" "$@"
}

# The first tier: one debug build, and no program but Debian's.

part format first alone "checks formatting with rustfmt"
part_format() { cargo fmt --all --check; }

part build first alone "compiles the server, the laboratory and all tests"
part_build() { build --tests --examples; }

# These tests restart clusters many times, or try every case of a model. They take about half of the time.
SLOW_TESTS=(durability:: bootstrap:: history::model:: log::tests::crash:: suite_tests:: properties:: key_filter_matches_every_key)

part tests first alone "runs the unit and integration tests, apart from the slow ones"
prepare_tests() { need openssl; need xz xz-utils; }
part_tests() { rust_tests "${SLOW_TESTS[@]/#/--skip=}"; }

part partition first alone "checks a cluster under load through partitions, kills, pauses and power cuts"
part_partition() {
    if [ -z "$LONG" ]; then
        "$LAB" run "${BUSY[@]}" --time 45s --nemesis isolate-leader,kill-leader,pause-leader,power-cut \
            --report target/partition/smoke
    else
        "$LAB" run --all
        "$LAB" run --all --nodes 5
    fi
}

part demo first shared "runs scripts/demo"
prepare_demo() { need curl; }
part_demo() { "$LOCAL" demo; }

part cluster first shared "runs every command of scripts/cluster"
prepare_cluster() { need curl; }
part_cluster() { smoke_cluster; }

# The CI tier uses the first tier's build, because a second one would take longer to compile than it saves.

part slow-tests ci alone "runs the Rust tests of recovery and bootstrapping, and the exhaustive ones"
prepare_slow-tests() { prepare_tests; }
part_slow-tests() { rust_tests "${SLOW_TESTS[@]}"; }

part disks ci alone "tests full disks, odd file systems, and members of two releases side by side"
prepare_disks() { need strace; setup_released; }
part_disks() { QUORATE_CACHE="$QUORATE_CACHE" rust_tests --ignored full_disk:: file_systems:: "$LAST_RELEASE"; }

# The linters hold Cargo's lock, so the later parts of this tier don't run Cargo.
part lints ci spare "runs clippy, shellcheck, go vet, ruff and mypy, and checks quorate and quorate-client as users build them"
prepare_lints() { need shellcheck; setup_python_tools; }
part_lints() {
    lint_shell
    lint_dependencies
    lint_python
    lint_rust
    needs_go "the Go clients"
    lint_go
}

part ui-lints ci spare "type-checks and lints the web page"
part_ui-lints() { needs_node; setup_ui_packages; ui_checks; }

part bench-faults ci shared "tests how scripts/bench faults computes its figures"
part_bench-faults() { needs_go "the benchmark"; (cd cluster-tests/clients/go && go test ./faults); }

part bugs ci alone "checks that the simulation catches every planted bug, and passes some of the same runs without it"
part_bugs() { "$LAB" canaries --sim --quick; }

part upgrade ci alone "runs a rolling upgrade from the last release, under load and through partitions"
# Each restart upgrades a member, so the schedule's first two partitions split mixed versions.
part_upgrade() {
    setup_released
    "$LAB" run "${BUSY[@]}" --upgrade-from "$RELEASED" --schedule cluster-tests/upgrade.json \
        --report "target/partition/upgrade-$LAST_RELEASE"
}

part seeds ci shared "simulates a few clusters with faults, and a few that are lost and restored"
part_seeds() {
    "$LAB" sim --seeds 0..4 --time 5s --nodes 3 --rate 50
    "$LAB" sim --seeds 0..1 --time 1s --nodes 3 --rate 20 --nemesis long-absence |
        awk '{ print } /removed-replica-rejoined 1/ { is_reached = 1 } END { exit !is_reached }'
    "$LAB" sim --seeds 4..7 --life-story
    "$LAB" sim --seeds 0..2 --accidents
    "$TARGET/debug/quorate-sim" distance --round-trip-ms 80 --seconds 3
    "$TARGET/debug/quorate-sim" upgrade
    "$TARGET/debug/quorate-sim" preferred-leader
    "$TARGET/debug/quorate-sim" idle
}

needs_machines() {
    need curl
    need openssl
    PATH="$PATH:/usr/sbin" need ip iproute2
    unshare --map-root-user --net --mount --pid --fork --mount-proc true || skip "user namespaces are not available"
}

# Beside other parts, round trips get so long that doctor rightly reports a slow link.
part manual ci alone "runs the tutorial, and the production and Fix pages with TLS and users, as printed"
prepare_manual() { needs_machines; }
part_manual() { "$ROOT/scripts/lib/manual"; }

# Alone for the same reason: a slow link would raise an alert.
part alerts ci alone "tests the alert rules with promtool, and with a Prometheus that scrapes a cluster as the manual shows"
prepare_alerts() { need curl; need jq; needs_prometheus; }
part_alerts() {
    test_alert_rules
    test_alerts_on_cluster "$TARGET/debug/quorate"
}

part services ci alone "runs the manual's Rust and Go services through a killed, an isolated and a silent leader, and a careless client"
prepare_services() { needs_etcd; needs_go "the Go service"; }
part_services() { test_services; }

part finding ci alone "checks that a run with three copies names the bug of a leader that doesn't fence its writes"
part_finding() { test_one_finding; }
part copies ci shared "hits two copies of a program with faults over TLS, and checks that nothing outlives them"
prepare_copies() { need curl; need jq; }
part_copies() { test_copies; }

part stories ci shared "replays the partition scenarios in cluster-tests/golden"
part_stories() { "$LAB" script cluster-tests/golden/*.script; }

# compare_requests LAB COUNT [ARGUMENT...]
compare_requests() {
    "$1" differential --requests "$2" --dir "$(memory_dir)" "${@:3}"
    # A run of its own: once a cluster asks who calls, it refuses whatever else is compared.
    "$1" differential --areas users --requests "$(($2 / 40))" --dir "$(memory_dir)" "${@:3}"
}

part differential ci shared "sends the same random requests to etcd and Quorate, also as several users, and compares every response"
prepare_differential() { needs_etcd; [ -z "$LONG" ] || build_optimized; }
part_differential() {
    if [ -z "$LONG" ]; then
        # The same sources must get the same verdict. Long runs look for new differences.
        compare_requests "$LAB" 10000 --seed 510139
    else
        compare_requests "$OPTIMIZED_LAB" 100000
    fi
}

part traps ci shared "tests the API's edge cases on Quorate and etcd"
prepare_traps() { needs_etcd; }
part_traps() { "$LAB" traps; }

part gateway ci shared "compares the JSON gateway with etcd's"
prepare_gateway() { needs_etcd; }
part_gateway() { "$LAB" gateway; }

part etcdctl ci shared "runs etcd's own etcdctl against etcd and Quorate"
prepare_etcdctl() { needs_etcd; need curl; }
part_etcdctl() { smoke_etcdctl; }

# The full tier.

part more-lints full alone "compiles each crate of the product alone, and runs rustdoc, and clippy on the other programs"
part_more-lints() { lint_rust_variants; }

part simulation full alone "runs clusters in simulated time with many seeds, and checks that a seed reproduces its run"
prepare_simulation() { build_optimized; }
part_simulation() {
    "$OPTIMIZED/quorate-sim" self-test
    "$OPTIMIZED/quorate-sim" fairness
    "$OPTIMIZED_LAB" sim --seeds 0..10 --time 15s --repeat 2
    "$OPTIMIZED_LAB" sim --seeds 0..4 --time 2s --nodes 3 --nemesis greedy-clients,over-quota --repeat 3
    "$OPTIMIZED_LAB" sim --seeds 0..2 --time 2s --nodes 3 --nemesis damage-silently --repeat 2
    "$OPTIMIZED_LAB" sim --seeds 0..3 --time 1s --nodes 3 --nemesis destroy-three-machines,rolling-restart --repeat 2
    "$OPTIMIZED_LAB" sim --regressions
    "$OPTIMIZED_LAB" sim --seed 3 --time 20s --workload serializable,register --nemesis lost-packets-follower --rate 50
    "$OPTIMIZED_LAB" sim --seeds 0..6 --life-story --repeat 2
    "$OPTIMIZED_LAB" sim --seeds 6..50 --life-story
    "$OPTIMIZED_LAB" sim --seeds 0..50 --accidents
    [ -z "$LONG" ] || "$OPTIMIZED_LAB" sim --seeds 1000..1800
    [ -z "$LONG" ] || "$OPTIMIZED_LAB" sim --seeds 1000.. --life-story --budget 10m
}

part destroy-machines full alone "destroys three voters of a real cluster one after another, and lets empty machines join"
prepare_destroy-machines() { build_optimized; }
part_destroy-machines() { "$OPTIMIZED_LAB" run "${BUSY[@]}" --time 20s --nemesis destroy-three-machines --report target/partition/destroy; }

part bugs-full-size full alone "checks that the simulation catches every planted bug in clusters and runs of the usual size"
prepare_bugs-full-size() { build_optimized; }
part_bugs-full-size() { "$OPTIMIZED_LAB" canaries --sim; }

part ignored-tests full alone "runs the Rust tests that are slow, or need etcd, an S3 server or a released program"
prepare_ignored-tests() {
    needs_etcd
    needs_old_etcd
    [ -x "$VERSITYGW/versitygw" ] || needs_go versitygw
    setup_versitygw
    need strace
    setup_released
}
part_ignored-tests() { QUORATE_CACHE="$QUORATE_CACHE" rust_tests --ignored; }

part ui full shared "tests the web page in a browser"
prepare_ui() { needs_node; setup_ui; build_optimized; }
part_ui() { ui_stories "$OPTIMIZED/quorate"; }

part applications full shared "runs etcd's grpc-proxy, CoreDNS, grpcio, Patroni and Traefik through a killed leader and a lost quorum"
prepare_applications() { needs_etcd; setup_applications; }
part_applications() {
    [ -z "$LONG" ] || applications_story etcd
    applications_story quorate
}

part client-parts full alone "runs three copies of a program that uses every part of the Rust client, on Quorate and etcd, and audits them"
prepare_client-parts() { needs_etcd; }
part_client-parts() { test_client_parts; }

part findings full alone "checks that runs with copies find four planted bugs in Rust and Go, and nothing in correct programs or Patroni"
prepare_findings() { needs_go "the Go services"; need jq; setup_applications; build_optimized; }
part_findings() { test_findings; }

part faults full shared "tests malformed input, idle watchers, many leases, undo with watchers, and fsync before every reply"
prepare_faults() { build_optimized; }
part_faults() { "$OPTIMIZED_LAB" faults; }

part ctl full shared "compares the output of Quorate's client with etcdctl 3.4"
prepare_ctl() { needs_etcd; needs_old_etcdctl; build_optimized; }
part_ctl() { ETCDCTL_BIN="$OLD_ETCDCTL" "$OPTIMIZED_LAB" ctl; }

part control full shared "runs the fault checks on a real etcd, to rule out false alarms"
prepare_control() { needs_etcd; build_optimized; }
part_control() {
    "$OPTIMIZED_LAB" run "${BUSY[@]}" --cluster etcd --time 45s --nemesis kill-one,kill-leader,kill-all \
        --report target/partition/control
    "$OPTIMIZED_LAB" faults --program etcd
}

part migration full shared "migrates from etcd and back with snapshots, and live from etcd 3.4; compares revisions and HashKV"
prepare_migration() { needs_etcd; needs_old_etcd; need curl; }
part_migration() {
    smoke_migration
    smoke_leased_key_adopted
    smoke_old_etcd_left
}

part old-etcdctl full shared "runs Debian's etcdctl 3.4 against Quorate"
prepare_old-etcdctl() { needs_old_etcdctl; need curl; }
part_old-etcdctl() { smoke_old_etcdctl; }

part soak full alone "simulates hours between distant members, and as many seeds as fit in a minute"
prepare_soak() { build_optimized; }
part_soak() {
    # An hour each, 80 ms apart: one way where the flags allow it, there and back with the defaults.
    "$OPTIMIZED/quorate-sim" distance --round-trip-ms 160 -- --heartbeat-interval=100 --election-timeout=1000
    "$OPTIMIZED/quorate-sim" distance --round-trip-ms 160 -- --election-timeout=3000
    "$OPTIMIZED/quorate-sim" distance --round-trip-ms 80
    "$OPTIMIZED/quorate-sim" distance --round-trip-ms 1000 --seconds 60
    "$OPTIMIZED_LAB" sim --seeds 100.. --budget 60s
}

part sick-member full alone "checks that etcdctl, quorate, the Go client and jetcd see no errors while one member is unhealthy"
part_sick-member() { needs_etcd; sick_member; }

part doctor full alone "checks that quorate doctor names the cause first, with TLS and users, in every situation of docs/faults.md"
prepare_doctor() { needs_etcd; build_optimized; }
# With more clusters than this, the machine itself delays round trips by 100 ms, and doctor rightly reports a slow link.
part_doctor() { QUORATE_BIN="$OPTIMIZED/quorate" scripts/bench faults --store quorate --doctor --jobs "$((2 * $(nproc)))"; }

part optimised full alone "compiles the release binaries"
part_optimised() {
    build_release
    build_lab_release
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
    names="$(sed -nE 's/^ *\(?"([a-z-]+)",( Canary::.*)?$/\1/p' "$ROOT/src/base/canary.rs")"
    expect "the names in src/base/canary.rs" "$(grep -c 'Canary::[A-Z].*),$\|^            Canary::[A-Z].*,$' "$ROOT/src/base/canary.rs")" \
        "$(wc -w <<< "$names")"
    [ -n "$names" ] || die "found no planted bugs in src/base/canary.rs"
    marks="$(sed -nE 's/^    "([a-z-]+)",$/\1/p' "$ROOT/cluster-tests/judges/schedule/marks.rs")"
    [ -n "$marks" ] || die "found no coverage marks"
    for word in QUORATE_CANARY $names $marks; do
        if grep -qaF -- "$word" "$shipped"; then
            printf '%s is in %s\n' "$word" "$shipped"
            exit 1
        fi
    done
)

# A guard against growth that nobody intended. Three cloud clients and the table of Kubernetes' fields are inside.
SHIPPED_BYTES_MAX=47000000

# shipped_is_small PROGRAM
shipped_is_small() {
    local bytes
    mkdir -p "$SMOKE_DIR"
    strip --strip-all -o "$SMOKE_DIR/stripped" "$1"
    bytes="$(stat --format=%s "$SMOKE_DIR/stripped")"
    say "the program has $bytes bytes"
    [ "$bytes" -le "$SHIPPED_BYTES_MAX" ] || die "that is more than $SHIPPED_BYTES_MAX"
}

part shipped full alone "checks that the release binary is small and has no planted bugs, and runs the demo with it"
part_shipped() {
    build_release
    shipped_is_small "$SHIPPED"
    shipped_lacks_bugs "$SHIPPED"
    QUORATE_BIN="$SHIPPED" "$LOCAL" demo
}

part judge full alone "tests quorate-lab: its exit codes, replays, a store that doesn't sync, and Quorate killed at each system call"
part_judge() {
    needs_etcd
    need jq
    build_release
    build_lab_release
    judge_refusals
    judge_finds_lost_writes
    judge_replays
    judge_quorate
}

part porcupine full alone "checks that Porcupine and our linearizability judge both accept a clean run, and reject a planted bug"
prepare_porcupine() { needs_go Porcupine; need jq; build_porcupine; build_optimized; }
part_porcupine() {
    local faults=(--nemesis 'isolate-follower,isolate-leader,kill-leader')
    both_judges "$OPTIMIZED/quorate-lab" passed 0 "${faults[@]}"
    both_judges "$OPTIMIZED/quorate-lab" failed 1 "${faults[@]}" --canary stale-read
}

part own-cluster full alone "runs quorate-lab on a cluster in network namespaces, with TLS and nftables, and checks that it does no harm"
prepare_own-cluster() { needs_etcd; need curl; need jq; need openssl; PATH="$PATH:/usr/sbin" need ip iproute2; setup_nft; build_optimized; }
part_own-cluster() {
    local alone=(unshare --map-root-user --net --mount --pid --fork --kill-child --mount-proc)
    "${alone[@]}" true || skip "user namespaces are not available"
    "${alone[@]}" "$ROOT/scripts/lib/own-cluster" "$OPTIMIZED/quorate-lab" "$OPTIMIZED/quorate"
    [ -z "$LONG" ] || "${alone[@]}" "$ROOT/scripts/lib/own-cluster" "$OPTIMIZED/quorate-lab" "$ETCD/etcd"
}

part names full alone "tests the release binary's name resolution on Debian 13: /etc/hosts, DNS and IPv6"
part_names() {
    [ "$(id -u)" = 0 ] || skip "a chroot needs root"
    unshare --mount --net --pid --fork true || skip "namespaces are not available"
    build_release
    setup_trixie
    smoke_names "$SHIPPED"
}

part adoption full alone "moves clients from etcd to Quorate and back while members are killed, and checks their history"
part_adoption() {
    needs_etcd
    # A program without optimisations follows hardly as quickly as its clients write.
    build_release
    QUORATE_BIN="$SHIPPED" "$LAB" move "${BUSY[@]}" --report target/partition/adoption
}

# under_hard_limits PROGRAM BENCH_OPTION...: runs the benchmark with each member in its own cgroup, below the caller's.
under_hard_limits() (
    LIMITED_GROUP="/sys/fs/cgroup/memory$(sed -n 's/^[0-9]*:memory://p' /proc/self/cgroup)/quorate-$BASHPID"
    export LIMITED_GROUP LIMITED_PROGRAM="$1"
    mkdir "$LIMITED_GROUP" || skip "hard memory limits need root and cgroup v1"
    trap 'find "$LIMITED_GROUP" -depth -type d -delete' EXIT
    QUORATE_BIN="$ROOT/scripts/lib/in-cgroup" "$OPTIMIZED_LAB" bench --peer none --rounds 1 --dir "$SMOKE_DIR" "${@:2}"
)

part memory full alone "checks that members with a hard limit of 256 MiB survive huge changes, and hundreds of greedy and slow clients"
prepare_memory() { build_optimized; }
part_memory() {
    build_release
    under_hard_limits "$SHIPPED" --only "crowd,huge-changes${LONG:+,sizing}"
}

part packages full alone "checks that a release packs reproducibly, is signed, and can be installed, started and removed"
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

part source full alone "installs the committed source with cargo install, and runs new crates that embed a member and use the client"
part_source() {
    ROCKSDB_LIB_DIR="$(rocksdb_library)" ROCKSDB_STATIC=1 CARGO_TARGET_DIR="$TARGET/source" scripts/check-release --source "file://$ROOT"
}

part chart full alone "lints and validates the Helm chart, then scales and upgrades its pods (as processes) under load"
part_chart() {
    setup_python_tools
    setup_helm
    "$CHART_TOOLS/bin/python" -B tests/chart/check_chart.py "$CHART_TOOLS/bin/helm" packaging/chart
    play_chart
}

part nodes full alone "runs kubeadm and the Helm chart on real Kubernetes nodes, through upgrades, losses and recoveries"
part_nodes() {
    local scenarios
    read -ra scenarios <<< "${SCENARIOS:-}"
    needs_nodes
    setup_nodes
    needs_etcd
    [ -x "$VERSITYGW/versitygw" ] || needs_go versitygw
    setup_versitygw
    # With a debug build, Kubernetes' own controllers time out.
    [ -n "${QUORATE_BIN:-}" ] || build_release
    pack_releases "${QUORATE_BIN:-$SHIPPED}"
    nodes_story "${scenarios[@]}"
}

part kubernetes full alone "runs Kubernetes' storage tests, then its API server while a member is killed"
part_kubernetes() {
    setup_kubernetes
    if [ -z "$LONG" ]; then
        kubernetes_storage '^Test(Create|GuaranteedUpdate|GetListNonRecursive|Watch|LeaseMaxObjectCount)'
        kubernetes_load 20
    else
        kubernetes_storage
        kubernetes_api
        kubernetes_load 180
    fi
}

part past full shared "undoes accidents on a real Kubernetes control plane with kubectl past"
prepare_past() { needs_etcd; need openssl; need python3; setup_control_plane; setup_helm; setup_released e75ffdd; }
part_past() {
    on_control_plane story etcd
    [ -z "$LONG" ] || on_control_plane story quorate
    on_control_plane present etcd
    past_round_trips
}

part crate full shared "runs the tests and examples of the etcd-client crate against Quorate"
prepare_crate() { needs_etcd; need curl; build_peer; }
part_crate() {
    [ -z "$LONG" ] || peer_tests etcd
    peer_tests quorate
}

part etcd-tests full shared "runs etcd's own end-to-end tests against Quorate"
prepare_etcd-tests() { needs_etcd; setup_etcd_tests; }
part_etcd-tests() {
    if [ -z "$LONG" ]; then
        etcd_tests common '^TestAuth'
        etcd_tests e2e '^TestReproduce20340$'
    else
        etcd_tests common .
        etcd_tests e2e '^Test(Auth|Connection|Ctl|Curl|Range|Reproduce20340|V3)'
    fi
}

part examples full shared "runs the manual's examples for Go, Python and curl as printed, and the commands of its Compose file"
prepare_examples() {
    needs_machines
    needs_go "the example"
    need_python
    need jq
    command -v micromamba > /dev/null || skip "no micromamba here to install Compose with"
    "$ROOT/scripts/lib/examples" --prepare
}
part_examples() { "$ROOT/scripts/lib/examples"; }

part python full shared "tests Quorate with the Python client etcd3"
prepare_python() { [ -z "$LONG" ] || needs_etcd; need curl; setup_python; }
part_python() {
    [ -z "$LONG" ] || python_client etcd
    python_client quorate
}

# Only with --long, or by name: a second release build takes half an hour of CPU time.

part arm64 long alone "tests the arm64 release under emulation"
part_arm64() {
    [ "$(uname -m)" = x86_64 ] || skip "this machine runs the other parts on arm64 itself"
    arm64_release
    arm64_machines
    arm64_mixed_cluster
}
