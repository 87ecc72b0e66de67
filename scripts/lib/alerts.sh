# Sourced by scripts/test after setup.sh and smoke.sh: tests the alert rules with Debian's Prometheus.
# shellcheck shell=bash

ALERT_RULES="$ROOT/packaging/chart/files/alerts.yaml"
PROMETHEUS="$TOOLS/prometheus/usr/bin"

setup_prometheus() {
    "$PROMETHEUS/prometheus" --version > /dev/null 2>&1 && "$PROMETHEUS/promtool" --version > /dev/null 2>&1 && return
    rm -rf "$TOOLS/prometheus"
    unpack_debian prometheus "$TOOLS/prometheus"
    # Newer releases of Debian have it in a package of its own.
    [ -x "$PROMETHEUS/promtool" ] || unpack_debian promtool "$TOOLS/prometheus"
}

alert_names() { sed -n 's/^ *- alert: //p' "$ALERT_RULES"; }

test_alert_rules() {
    local name tests="$ROOT/tests/alerts/alerts_test.yaml"
    "$PROMETHEUS/promtool" check rules --lint-fatal "$ALERT_RULES"
    "$PROMETHEUS/promtool" test rules "$tests"
    for name in $(alert_names); do
        grep -q "alertname: $name\$" "$tests" || die "$tests has no case in which $name fires"
    done
}

ask_prometheus() { curl -q --fail --silent --noproxy '*' --max-time 10 --get "http://$QUORATE_CLUSTER_IP:22409/api/v1/$1" "${@:2}"; }

# series QUERY: the labels of each series in the result, one series per line.
series() { ask_prometheus query --data-urlencode "query=$1" | jq -ce '.data.result | map(.metric)' | jq -c '.[]'; }

# has_series QUERY: for wait_for. The pause keeps the queries from slowing down the members.
has_series() { [ -n "$(series "$1")" ] || { sleep 0.2; return 1; }; }

fires() { wait_for "the alert $1" has_series "ALERTS{alertstate=\"firing\",job=\"quorate\",alertname=\"$1\"${2:+,$2}}"; }

# status_of ADDRESS PATH
status_of() { curl -q --silent --noproxy '*' --max-time 10 --output /dev/null --write-out '%{http_code}' "http://$1$2"; }

# has_settled ADDRESS: the member is ready, and the findings from its start have ended.
has_settled() {
    local metrics
    [ "$(status_of "$1" /readyz)" = 200 ] && metrics="$(curl -q --fail --silent --noproxy '*' --max-time 10 "http://$1/metrics")" \
        && ! grep -q '^quorate_finding{.*} [^0]' <<< "$metrics" && return
    sleep 0.2
    return 1
}

# test_alerts_on_cluster PROGRAM: a cluster from `quorate init`, with TLS and users, and the configuration in docs/monitoring.md.
test_alerts_on_cluster() (
    set -e
    unset "${!ETCD_@}" "${!ETCDCTL_@}" {http,https,all,grpc}_proxy {HTTP,HTTPS,ALL}_PROXY
    ip="$QUORATE_CLUSTER_IP" members=() addresses=() pids=()
    rm -rf "$SMOKE_DIR"
    mkdir -p "$SMOKE_DIR/bin" "$(memory_dir)"
    ln -s "$1" "$SMOKE_DIR/bin/quorate"
    PATH="$SMOKE_DIR/bin:$PATH"
    # In memory, because a slow disk would rightly raise an alert.
    data="$(realpath "$(mktemp -d -p "$(memory_dir)")")"
    trap 'kill -KILL "${pids[@]}" 2> /dev/null || true; wait 2> /dev/null; rm -rf "$data"' EXIT
    trap 'exit 1' INT TERM
    cd "$SMOKE_DIR"

    # shellcheck disable=SC2016 # The backticks are Markdown's.
    config="$(sed -n '/^```yaml$/,/^```$/{/^```/!p}' "$ROOT/docs/monitoring.md")"
    quorate init --dir "$data/printed" n1=10.0.0.1 n2=10.0.0.2 n3=10.0.0.3 > /dev/null
    # Only the addresses, the path of the rules and the intervals differ from the manual.
    for number in 1 2 3; do
        printed="$(sed -nE 's|^ETCD_LISTEN_METRICS_URLS=.?http://([0-9.:]+).?$|\1|p' "$data/printed/members/n$number/settings")"
        [[ "$config" = *"\"$printed\""* ]] || die "docs/monitoring.md doesn't scrape n$number's metrics address '$printed'"
        port=$((22369 + 10 * number))
        # Connections to any loopback address come from 127.0.0.1.
        members+=("n$number=$ip:$port:$((port + 1)):$((port + 2)),127.0.0.1")
        addresses+=("$ip:$((port + 2))")
        config="${config/"$printed"/${addresses[-1]}}"
    done
    printf '%s\n' 'global: {scrape_interval: 500ms, evaluation_interval: 500ms}' "${config/\/usr\/share\/quorate\//}" > prometheus.yml
    sed -E 's/^( *for:) .*/\1 1s/' "$ALERT_RULES" > alerts.yaml
    "$PROMETHEUS/promtool" check config prometheus.yml

    quorate init --dir "$data/cluster" "${members[@]}" > /dev/null
    for number in 1 2 3; do
        sh "$data/cluster/members/n$number/serve.sh" > "n$number.log" 2>&1 &
        pids+=($!)
    done
    for address in "${addresses[@]}"; do
        wait_for "the member at $address" has_settled "$address"
    done
    # shellcheck source=/dev/null
    source "$data/cluster/clients/root/env"
    quorate user add root --interactive=false --command-timeout 30s < "$data/cluster/clients/root/password"
    quorate auth enable --command-timeout 30s
    for address in "${addresses[@]}"; do
        wait_for "the member at $address, with users on" has_settled "$address"
    done
    for path in /livez /readyz /health /metrics; do
        expect "the status of $path" 200 "$(status_of "${addresses[0]}" "$path")"
    done
    for path in /ui/ /ui/api/live /v3/kv/range /debug/vars /debug/pprof/ /etcdserverpb.KV/Range; do
        expect "the status of $path" 404 "$(status_of "${addresses[0]}" "$path")"
    done

    "$PROMETHEUS/prometheus" --config.file prometheus.yml --storage.tsdb.path "$data/prometheus" \
        --web.listen-address "$ip:22409" > prometheus.log 2>&1 &
    pids+=($!)
    wait_for "ten scrapes of each member" has_series 'count(sum_over_time(up{job="quorate"}[1m]) >= 10) == 3'
    expect "the rules that Prometheus has evaluated" "$(alert_names | sort)" \
        "$(ask_prometheus rules | jq -r '.data.groups[].rules[] | select(.health == "ok") | .name' | sort)"
    # No step below fills the quota, so this shows that its rule finds both metrics.
    quota="$(ask_prometheus rules | jq -r '.data.groups[].rules[] | select(.name == "QuorateQuotaNearlyFull") | .query')"
    expect "the members that the quota's rule covers" 3 "$(series "${quota% > *}" | wc -l)"
    # The rules of a lost majority and of vanished targets rely on these two.
    expect "the members that report three voters" 3 "$(series 'quorate_voters == 3' | wc -l)"
    expect "the members that list three peers" 3 "$(series 'count by (instance) (etcd_network_known_peers) == 3' | wc -l)"
    says_nothing "the pending or firing alerts of a healthy cluster" series 'count_over_time(ALERTS[1h])'

    say "killing n1"
    kill -KILL "${pids[0]}"
    fires QuorateMembersDown
    fires QuorateDegraded 'kind="member-down"'
    say "killing n2"
    kill -KILL "${pids[1]}"
    fires QuorateNoLeader
    fires QuorateUnavailable 'kind="no-quorum"'
    expect "/readyz without a quorum" 503 "$(status_of "${addresses[2]}" /readyz)"
    say "killing n3"
    kill -KILL "${pids[2]}"
    wait_for "the last scrape to fail" has_series 'sum(up{job="quorate"}) == 0'
    fires QuorateMajorityDown
)
