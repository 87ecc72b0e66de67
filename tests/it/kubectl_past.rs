//! `kubectl past`, on objects that the tests write themselves. `scripts/test past` runs it on a real Kubernetes.

use crate::harness::authority::Authority;
use crate::harness::kubernetes::Kubernetes;
use crate::harness::process::{Server, command, etcd, free_port};
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs;

const SHOP: &str = "namespaces/shop";
const WEB: &str = "deployments/shop/web";
const PRICING: &str = "configmaps/shop/pricing";
const TLS: &str = "secrets/shop/web-tls";
/// The prefix of every secret value. Its length is a multiple of three, so the values' base64 encodings also share a
/// prefix.
const SECRET: &str = "s3cr3t";

/// Command lines that cover every subcommand and output format. None of them specifies a time.
const COMMANDS: [&str; 14] = [
    "get -A",
    "get all -n shop -o yaml",
    "get all -A -o json --full --at 40",
    "get secrets -n shop -o name",
    "get secret/web-tls -n shop -o yaml --full",
    "changes -A",
    "changes -n shop --full",
    "changes -n shop --fights",
    "changes secret/web-tls -n shop --count --to 30",
    "changes cm/pricing -n shop --from 16 --to 50",
    "diff -n shop --from 16 --to 50",
    "diff secret/web-tls -n shop --from 16 --to 50 --full",
    "restore ns/shop",
    "restore wd/blue -n shop",
];

fn pod_spec(image: &str, pool: &str) -> Value {
    let env = [json!({"name": "DB_POOL", "value": pool})];
    json!({
        "containers": [{"name": "web", "image": image, "env": env}],
        "volumes": [{"name": "tls", "secret": {"secretName": "web-tls"}}],
    })
}

fn certificate(serial: u32) -> Value {
    let value = |name| BASE64_STANDARD.encode(format!("{SECRET} {name}\n{serial}"));
    let ca = BASE64_STANDARD.encode(SECRET);
    let data = json!({"ca.crt": ca, "tls.crt": value("certificate"), "tls.key": value("key")});
    let annotations = json!({
        "kubectl.kubernetes.io/last-applied-configuration": data.to_string(),
        "kapp.k14s.io/original": format!("{SECRET} {serial}"),
    });
    json!({"metadata": {"annotations": annotations}, "data": data})
}

/// Creates a PersistentVolumeClaim, and a PersistentVolume of the same name that is bound to it.
fn bind(cluster: &mut Kubernetes, name: &str, policy: &str) {
    let key = format!("persistentvolumeclaims/shop/{name}");
    let claim = json!({"spec": {"volumeName": name}});
    let uid = &cluster.create("v1 PersistentVolumeClaim", &key, claim)["uid"];
    let reference = json!({"namespace": "shop", "name": name, "uid": uid, "resourceVersion": "7"});
    let spec = json!({"claimRef": reference, "persistentVolumeReclaimPolicy": policy});
    let volume = json!({"spec": spec, "status": {"phase": "Bound"}});
    let key = format!("persistentvolumes/{name}");
    cluster.create("v1 PersistentVolume", &key, volume);
}

fn open_shop(cluster: &mut Kubernetes) {
    cluster.at("15 11:20:00");
    cluster.create("v1 Namespace", SHOP, json!({}));
    let spec = json!({"replicas": 6, "template": {"spec": pod_spec("web:1.8.2", "20")}});
    let web = json!({"metadata": {"labels": {"tier": "gold"}}, "spec": spec});
    let web = cluster.create("apps/v1 Deployment", WEB, web);
    let set = json!({"metadata": {"ownerReferences": [web]}});
    let set = cluster.create("apps/v1 ReplicaSet", "replicasets/shop/web-5d", set);
    let metadata = json!({"ownerReferences": [set], "labels": {"pod-template-hash": "5d"}});
    let pod = json!({"metadata": metadata, "spec": pod_spec("web:1.8.2", "20")});
    cluster.create("v1 Pod", "pods/shop/web-5d-x", pod);
    let rules = "a = 1\nb = 2\nc = 3\n";
    let data = json!({"data": {"currency": "EUR", "rounding": "2", "rules.ini": rules}});
    cluster.create("v1 ConfigMap", PRICING, data);
    cluster.create("v1 Secret", TLS, certificate(1));
    let ports = [json!({"port": 80})];
    let spec = json!({"type": "LoadBalancer", "clusterIP": "10.96.0.7", "ports": ports});
    let service = json!({"spec": spec});
    cluster.create("v1 Service", "services/specs/shop/web", service);
    let account = "serviceaccounts/shop/default";
    cluster.create("v1 ServiceAccount", account, json!({}));
    let done = json!({"status": {"conditions": [{"type": "Complete", "status": "True"}]}});
    cluster.create("batch/v1 Job", "jobs/shop/migrate", done);
    bind(cluster, "db-0", "Delete");
    let names = json!({"plural": "widgets", "kind": "Widget", "shortNames": ["wd"]});
    cluster.create(
        "apiextensions.k8s.io/v1 CustomResourceDefinition",
        "apiextensions.k8s.io/customresourcedefinitions/widgets.example.com",
        json!({"spec": {"group": "example.com", "names": names}}),
    );
    let (key, widget) = ("example.com/widgets/shop/blue", json!({"size": 1}));
    cluster.create("example.com/v1 Widget", key, widget);
}

/// Writes a week of changes to the namespace `shop`, ending just before that namespace is deleted.
fn bad_week(server: Server) -> Kubernetes {
    let mut cluster = Kubernetes::on(server);
    open_shop(&mut cluster);
    cluster.at("16 03:12:08");
    cluster.patch("cert-manager", TLS, certificate(2));
    cluster.at("19 11:58:12");
    let spec = json!({"template": {"spec": pod_spec("web:1.9.0", "200")}});
    cluster.patch("helm", WEB, json!({"spec": spec}));
    cluster.at("19 12:02:40");
    cluster.patch("kubectl-scale", WEB, json!({"spec": {"replicas": 12}}));
    cluster.at("19 13:03:17");
    let data = json!({"currency": "USD", "rules.ini": "a = 1\nb = 20\nc = 3\n"});
    cluster.patch("kubectl-edit", PRICING, json!({"data": data}));
    cluster.at("19 13:03:52");
    cluster.patch("kubectl-edit", PRICING, json!({"data": {"rounding": null}}));
    for (minute, replicas) in [(30, 4), (32, 12), (34, 4), (36, 12)] {
        cluster.at(&format!("19 13:{minute}:00"));
        let patch = json!({"spec": {"replicas": replicas}});
        cluster.patch("kube-controller-manager", WEB, patch);
    }
    let sides = [("team-operator", "silver"), ("argocd-controller", "gold")];
    for (second, (manager, tier)) in sides.repeat(2).into_iter().enumerate() {
        cluster.at(&format!("19 14:01:{second}0"));
        let patch = json!({"metadata": {"labels": {"tier": tier}}});
        cluster.patch(manager, WEB, patch);
    }
    cluster.at("19 14:06:31");
    cluster
}

fn delete_shop(cluster: &mut Kubernetes) {
    cluster.terminate(SHOP);
    // Change an object after the namespace's deletion has begun. A restore must not pick this last version.
    cluster.patch("operator", WEB, json!({"spec": {"replicas": 0}}));
    cluster.empty_namespace();
    cluster.delete("persistentvolumes/db-0");
    cluster.delete(SHOP);
    cluster.at("19 14:06:40");
}

fn deleted_shop(server: Server) -> Kubernetes {
    let mut cluster = bad_week(server);
    delete_shop(&mut cluster);
    cluster
}

/// Runs the commands against `source`, and returns the words of their output. Timestamps are removed, because a running
/// Quorate reports the real times of the writes instead of the simulated ones.
fn answers(cluster: &Kubernetes, source: &str) -> Vec<String> {
    let is_time = |word: &str| {
        let is_digits = word.chars().all(|it| "0123456789-:".contains(it));
        is_digits && word.contains(['-', ':']) || ["after", "unknown"].contains(&word)
    };
    let answer = |question| {
        let output = cluster.shell(&format!("kubectl past {question} {source}"));
        assert!(output.status.success(), "{question}: {output:?}");
        let text = String::from_utf8(output.stdout).unwrap();
        assert!(!text.is_empty(), "{question}");
        let text = text.replace(source, "");
        let words = text.split_whitespace().filter(|word| !is_time(word));
        words.collect::<Vec<_>>().join(" ")
    };
    COMMANDS.map(answer).into()
}

#[test]
fn six_incidents_and_common_mistakes_match_their_transcripts() {
    let mut cluster = bad_week(Server::started(&[]));
    cluster.save("before.db", "etcd");
    delete_shop(&mut cluster);
    cluster.save("after.db", "etcd");
    cluster.follows("six_nights");
    cluster.server.run(&["compaction", "50"]);
    cluster.save("compacted.db", "etcd");
    cluster.follows("mistakes");
    cluster.server.kill();
    let unreachable = cluster.screen("kubectl past get -A --command-timeout 1s");
    assert!(unreachable.contains("Run it on a control"), "{unreachable}");
}

#[test]
#[ignore = "slow"]
fn snapshot_files_and_live_servers_give_the_same_output() {
    let cluster = deleted_shop(Server::started(&["--undo-retention=1h"]));
    cluster.server.wait_for_log("undo retention enabled");
    cluster.save("etcd.db", "etcd");
    cluster.save("quorate.db", "quorate");
    let expected = answers(&cluster, "--file etcd.db");
    assert_eq!(answers(&cluster, "--file quorate.db"), expected);
    assert_eq!(answers(&cluster, "--live"), expected);
    cluster.server.run(&["compaction", "70"]);
    cluster.server.fails(&["get", "any", "--rev=69"]);
    assert_eq!(answers(&cluster, "--live"), expected);
}

#[test]
#[ignore = "needs etcd"]
fn a_live_etcd_gives_the_same_answers_as_quorate() {
    let expected = answers(&deleted_shop(Server::started(&[])), "--live");
    let etcd = etcd();
    let cluster = deleted_shop(Server::start(command(&etcd), &["--name=old"]));
    assert_eq!(answers(&cluster, "--live"), expected);
    let then =
        cluster.screen("kubectl past get cm/pricing -n shop --at '2025-12-19 13:00' -o yaml");
    assert!(then.contains("currency: EUR"), "{then}");
}

#[test]
fn secrets_appear_only_on_request() {
    let cluster = deleted_shop(Server::started(&[]));
    let leaks = |question: &str| {
        let screen = cluster.screen(&format!("kubectl past {question}"));
        screen.contains(SECRET) || screen.contains(&BASE64_STANDARD.encode(SECRET))
    };
    assert_eq!(COMMANDS.into_iter().find(|it| leaks(it)), None);
    for question in [
        "get -o yaml",
        "changes",
        "diff --from 16 --to 50",
        "restore",
    ] {
        assert!(leaks(&format!("{question} secrets -A --show-secrets")));
    }
}

#[test]
fn every_volume_state_matches_its_transcript() {
    let mut cluster = Kubernetes::on(Server::started(&[]));
    cluster.at("19 14:00:00");
    cluster.create("v1 Namespace", SHOP, json!({}));
    let (retained, deleted) = (["released", "orphaned", "taken"], ["doomed", "destroyed"]);
    for name in retained {
        bind(&mut cluster, name, "Retain");
    }
    for name in deleted
        .into_iter()
        .chain(["bound", "rescued", "held", "both"])
    {
        bind(&mut cluster, name, "Delete");
    }
    cluster.at("19 14:05:00");
    cluster.save("before.db", "etcd");
    let volume = |name| format!("persistentvolumes/{name}");
    for name in retained.into_iter().chain(deleted).chain(["rescued"]) {
        cluster.delete(&format!("persistentvolumeclaims/shop/{name}"));
        cluster.patch("", &volume(name), json!({"status": {"phase": "Released"}}));
    }
    cluster.terminate("persistentvolumeclaims/shop/held");
    cluster.terminate("persistentvolumeclaims/shop/both");
    cluster.terminate(&volume("both"));
    let retain = json!({"spec": {"persistentVolumeReclaimPolicy": "Retain"}});
    cluster.patch("kubectl-patch", &volume("rescued"), retain);
    for name in ["orphaned", "destroyed", "rescued"] {
        cluster.delete(&volume(name));
    }
    let other = json!({"spec": {"claimRef": {"name": "other"}}, "status": {"phase": "Bound"}});
    cluster.patch("", &volume("taken"), other);
    cluster.follows("volumes");
}

#[test]
fn restore_warns_about_what_it_cannot_bring_back_unchanged() {
    let mut cluster = Kubernetes::on(Server::started(&[]));
    cluster.at("19 14:00:00");
    cluster.create("v1 Namespace", SHOP, json!({}));
    cluster.create("v1 ConfigMap", PRICING, json!({}));
    let token = json!({"type": "kubernetes.io/service-account-token", "data": {"token": "b2xk"}});
    cluster.create("v1 Secret", "secrets/shop/token", token);
    cluster.put("secrets/shop/sealed", "k8s:enc:kms:v2:vault:data");
    let (kind, key) = (
        "policy/v1beta1 PodDisruptionBudget",
        "poddisruptionbudgets/shop/web",
    );
    cluster.create(kind, key, json!({"(unknown field 9)": [1]}));
    cluster.at("19 14:05:00");
    cluster.delete(PRICING);
    cluster.save("emptied.db", "etcd");
    cluster.at("19 14:06:00");
    cluster.terminate(SHOP);
    cluster.save("terminating.db", "etcd");
    cluster.follows("warnings");
}

#[test]
fn disks_that_are_still_in_use_match_their_transcript() {
    let mut cluster = Kubernetes::on(Server::started(&[]));
    cluster.at("19 14:00:00");
    for name in ["in-use", "lost", "data-db-0"] {
        bind(&mut cluster, name, "Delete");
    }
    let spec = json!({
        "replicas": 2,
        "volumeClaimTemplates": [{"metadata": {"name": "data"}}],
        "persistentVolumeClaimRetentionPolicy": {"whenScaled": "Delete"},
    });
    cluster.create(
        "apps/v1 StatefulSet",
        "statefulsets/shop/db",
        json!({"spec": spec}),
    );
    let pod = json!({"spec": {"volumes": [{"persistentVolumeClaim": {"claimName": "data-db-0"}}]}});
    cluster.create(
        "apps/v1 Deployment",
        WEB,
        json!({"spec": {"template": pod}}),
    );
    cluster.create("v1 Pod", "pods/shop/backup", pod);
    cluster.terminate("persistentvolumes/in-use");
    cluster.delete("persistentvolumes/lost");
    let claim = "persistentvolumeclaims/shop/data-db-0";
    cluster.delete(claim);
    cluster.create(
        "v1 PersistentVolumeClaim",
        claim,
        json!({"spec": {"volumeName": "empty"}}),
    );
    cluster.follows("disks_in_use");
}

#[test]
fn owners_and_their_dependents_match_their_transcript() {
    let mut cluster = Kubernetes::on(Server::started(&[]));
    cluster.at("19 14:00:00");
    let definition = "apiextensions.k8s.io/customresourcedefinitions/tenants.example.com";
    let spec = json!({
        "group": "example.com",
        "names": {"plural": "tenants", "kind": "Tenant"},
        "versions": [{"name": "v1beta1", "served": false}, {"name": "v1", "served": true}],
    });
    cluster.create(
        "apiextensions.k8s.io/v1 CustomResourceDefinition",
        definition,
        json!({"spec": spec}),
    );
    let key = "example.com/tenants/acme";
    let finalizers = json!({"metadata": {"finalizers": ["example.com/cleanup"]}});
    let tenant = cluster.create("example.com/v1beta1 Tenant", key, finalizers);
    let owned = json!({"metadata": {"ownerReferences": [tenant]}});
    cluster.create("v1 Namespace", SHOP, owned.clone());
    cluster.create("v1 ConfigMap", PRICING, owned.clone());
    cluster.create("v1 Secret", TLS, owned.clone());
    cluster.create("apps/v1 Deployment", WEB, owned);
    cluster.create("v1 Service", "services/specs/shop/hook", json!({}));
    let client = json!({"service": {"namespace": "shop", "name": "hook"}});
    cluster.create(
        "admissionregistration.k8s.io/v1 ValidatingWebhookConfiguration",
        "validatingwebhookconfigurations/check",
        json!({"webhooks": [{"clientConfig": client}]}),
    );
    cluster.save("before.db", "etcd");
    cluster.delete(PRICING);
    cluster.follows("living_owner");
    cluster.create(
        "v1 ConfigMap",
        PRICING,
        json!({"metadata": {"ownerReferences": [tenant]}}),
    );
    cluster.terminate(key);
    cluster.follows("hanging_owner");
    cluster.terminate(definition);
    cluster.delete(key);
    cluster.delete(definition);
    cluster.empty_namespace();
    cluster.delete(SHOP);
    cluster.follows("deleted_owner");
}

#[test]
fn helm_releases_and_field_managers_match_their_transcript() {
    let mut cluster = Kubernetes::on(Server::started(&[]));
    cluster.at("19 14:00:00");
    let annotations =
        json!({"meta.helm.sh/release-name": "web", "meta.helm.sh/release-namespace": "shop"});
    let metadata = json!({"annotations": annotations});
    let record = |status| json!({"metadata": {"labels": {"owner": "helm", "status": status}}});
    let (dropped, release) = (
        "configmaps/shop/dropped",
        "secrets/shop/sh.helm.release.v1.web.v2",
    );
    cluster.create("v1 ConfigMap", dropped, json!({"metadata": metadata}));
    cluster.create("apps/v1 Deployment", WEB, json!({"metadata": metadata}));
    cluster.patch("kubectl-scale", WEB, json!({"spec": {"replicas": 6}}));
    cluster.delete(dropped);
    cluster.create("v1 Secret", release, record("deployed"));
    cluster.patch("helm", release, record("uninstalling"));
    cluster.delete(WEB);
    cluster.delete(release);
    cluster.create("v1 ConfigMap", PRICING, json!({"data": {"a": "1"}}));
    cluster.patch("kubectl-edit", PRICING, json!({"data": {"b": "2"}}));
    cluster.create(
        "v1 Secret",
        TLS,
        json!({"immutable": true, "data": {"a": "b2xk"}}),
    );
    cluster.delete(TLS);
    cluster.create(
        "v1 Secret",
        TLS,
        json!({"immutable": true, "data": {"a": "bmV3"}}),
    );
    cluster.follows("managers");
}

#[test]
fn object_contents_cannot_inject_terminal_control_sequences() {
    let mut cluster = Kubernetes::on(Server::started(&[]));
    let escapes = "\u{1b}[2J\u{9b}2J\r\u{202e}";
    let key = format!("configmaps/shop/{escapes}");
    cluster.at("19 14:00:00");
    cluster.create("v1 ConfigMap", &key, json!({"data": {"a": "a\nb"}}));
    for manager in [escapes, "other"].repeat(2) {
        let data = json!({escapes: manager, "a": format!("a\n{manager}")});
        let items = [json!({"name": escapes, "value": manager})];
        cluster.patch(manager, &key, json!({"data": data, "items": items}));
    }
    cluster.put("secrets/shop/a", &format!("k8s:enc:{escapes}:v1:a:b"));
    cluster.delete(&key);
    let formats = ["", "-o yaml", "-o json --full", "-o name"].map(|it| format!("get {it}"));
    let others = "changes,changes --count,changes --fights,diff --from 3 --to 6,restore cm";
    for question in others.split(',').chain(formats.iter().map(String::as_str)) {
        let screen = cluster.screen(&format!("kubectl past {question} -n shop"));
        assert!(screen.contains("[2J"), "{question}: {screen}");
        let is_raw = screen.contains(['\u{1b}', '\u{9b}', '\r', '\u{202e}']);
        assert!(!is_raw, "{question}: {screen:?}");
    }
}

#[test]
fn etcd_certificates_are_found_for_each_kubernetes_distribution() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new(dir.path(), "ca");
    let member = authority.issue("member", "member", &["127.0.0.1"]);
    let client = authority.issue("client", "client", &[]);
    let url = format!("https://127.0.0.1:{}", free_port());
    let server = Server::started(&[
        &format!("--listen-client-urls={url}"),
        &format!("--cert-file={}", member.cert.display()),
        &format!("--key-file={}", member.key.display()),
        &format!("--trusted-ca-file={}", authority.file().display()),
        "--client-cert-auth",
    ]);
    let cluster = Kubernetes::on(server);
    let read = |node: &str| {
        cluster.screen(&format!(
            "ETCDCTL_ENDPOINTS={url} NODE={node} kubectl past get ns"
        ))
    };
    let kubeadm = ["etcd/ca.crt", "apiserver-etcd-client"];
    let rancher = ["server-ca.crt", "client"];
    for (node, directory, [ca, own]) in [
        ("kubeadm", "etc/kubernetes/pki", kubeadm),
        ("k3s", "var/lib/rancher/k3s/server/tls/etcd", rancher),
        ("RKE2", "var/lib/rancher/rke2/server/tls/etcd", rancher),
        ("k0s", "var/lib/k0s/pki", kubeadm),
    ] {
        let directory = cluster.dir.path().join(node).join(directory);
        fs::create_dir_all(directory.join("etcd")).unwrap();
        fs::copy(authority.file(), directory.join(ca)).unwrap();
        fs::copy(&client.cert, directory.join(format!("{own}.crt"))).unwrap();
        fs::copy(&client.key, directory.join(format!("{own}.key"))).unwrap();
        let (screen, expected) = (read(node), format!("Reading the etcd of {node}: rev"));
        assert!(screen.starts_with(&expected), "{screen}");
    }
}

/// The lines of `/metrics` that count the calls of each method.
fn calls(server: &Server) -> BTreeSet<String> {
    let page = server.page("/metrics");
    // etcd uses chunked encoding, so a chunk's length can appear in the middle of a line.
    let is_text = |piece: &&str| usize::from_str_radix(piece, 16).is_err();
    let page: String = page.split("\r\n").filter(is_text).collect();
    let counters = page
        .lines()
        .filter(|it| it.starts_with("grpc_server_started_total"));
    counters.map(str::to_owned).collect()
}

fn methods_called(server: Server) -> Vec<String> {
    let cluster = deleted_shop(server);
    let before = calls(&cluster.server);
    answers(&cluster, "--live");
    let after = calls(&cluster.server);
    let method = |line: &String| line.split('"').nth(1).unwrap().to_owned();
    after.difference(&before).map(method).collect()
}

#[test]
fn plugin_sends_only_read_calls_to_quorate() {
    let methods = methods_called(Server::started(&[]));
    assert_eq!(methods, ["Changes", "Past", "Range", "Times"]);
}

#[test]
#[ignore = "needs etcd"]
fn plugin_sends_only_read_calls_to_etcd() {
    let etcd = etcd();
    let methods = methods_called(Server::start(command(&etcd), &["--name=old"]));
    assert_eq!(methods, ["Range", "Watch"]);
}

/// Inspects the source code, so it also covers the code paths that no other test runs.
#[test]
fn plugin_source_uses_the_client_in_one_file_and_only_for_reads() {
    let code = |path: &std::path::Path| {
        let text = fs::read_to_string(path).unwrap();
        let lines = text.lines().filter(|it| !it.trim().starts_with("//"));
        lines.flat_map(str::split_whitespace).collect::<String>()
    };
    let mut calls = BTreeSet::new();
    let files = fs::read_dir("src/commands/kubectl").unwrap();
    let files = files.map(|entry| entry.unwrap().path());
    let files = files.filter(|path| path.extension().is_some_and(|it| it == "rs"));
    // Include `watched.rs`, because `live.rs` passes its client to the functions there.
    for path in files.chain(["src/commands/ctl/past/watched.rs".into()]) {
        let code = code(&path);
        let after = |word| code.split(word).skip(1);
        let name = |rest: &str| rest.split('(').next().unwrap().to_owned();
        if path.ends_with("live.rs") || path.ends_with("watched.rs") {
            calls.extend(after("client.").chain(after("watched::")).map(name));
        } else {
            let signs = ["Client", "client(", "client_", "::client", "Request{"];
            let found = signs.into_iter().find(|sign| code.contains(sign));
            assert_eq!(found, None, "{}", path.display());
        }
    }
    let reading = "changes lineage oldest_revision past range replay times";
    assert_eq!(Vec::from_iter(calls).join(" "), reading);
}
