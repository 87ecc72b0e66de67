//! `kubectl past restore` when more has happened since the accident: a compaction, a reinstall, an upgrade or an edit.

use crate::harness::kubernetes::Kubernetes;
use crate::harness::process::Server;
use serde_json::{Value, json};

const SHOP: &str = "namespaces/shop";
const SETTINGS: &str = "configmaps/shop/settings";
const FIRST: &str = "secrets/shop/sh.helm.release.v1.web.v1";
const SECOND: &str = "secrets/shop/sh.helm.release.v1.web.v2";
const RELEASE: &str = "--release web --show-secrets";
const FAILED: &str = "[exit status 1]";

fn record(status: &str) -> Value {
    json!({"metadata": {"labels": {"owner": "helm", "status": status}}})
}

fn of_release() -> Value {
    let annotations =
        json!({"meta.helm.sh/release-name": "web", "meta.helm.sh/release-namespace": "shop"});
    json!({"metadata": {"annotations": annotations}})
}

fn install(cluster: &mut Kubernetes) {
    cluster.create("v1 ConfigMap", SETTINGS, of_release());
    cluster.create("v1 Secret", FIRST, record("deployed"));
}

/// A namespace with a release, at revision 5.
fn shop() -> Kubernetes {
    let mut cluster = Kubernetes::on(Server::started(&[]));
    cluster.at("19 14:00:00");
    cluster.create("v1 Namespace", SHOP, json!({}));
    install(&mut cluster);
    cluster
}

/// The restore must succeed unless `expected` includes `FAILED`.
fn restore_prints(cluster: &Kubernetes, arguments: &str, expected: &[&str]) {
    let screen = cluster.screen(&format!("kubectl past restore -n shop {arguments}"));
    for text in expected {
        assert!(screen.contains(text), "no {text:?} in:\n{screen}");
    }
    assert_eq!(
        screen.contains("[exit status"),
        expected.contains(&FAILED),
        "{screen}"
    );
}

#[test]
fn restore_fails_if_the_start_of_a_namespace_deletion_is_compacted() {
    let mut cluster = shop();
    cluster.save("before.db", "etcd");
    cluster.terminate(SHOP);
    cluster.delete(FIRST);
    cluster.server.run(&["compaction", "7"]);
    cluster.terminate(SETTINGS);
    for selection in ["ns/shop", "configmaps"] {
        let expected = [
            "ns/shop was already being deleted",
            "name: settings",
            FAILED,
        ];
        restore_prints(&cluster, selection, &expected);
    }
    restore_prints(&cluster, "cm/settings", &["name: settings"]);
    let both = "ns/shop --show-secrets --file before.db --live";
    restore_prints(&cluster, both, &["during a gap", "kind: Secret"]);
}

#[test]
fn error_for_a_reinstalled_release_names_the_revision_and_saves_the_old_disk() {
    let mut cluster = shop();
    cluster.patch("helm", FIRST, record("uninstalling"));
    cluster.empty_namespace();
    install(&mut cluster);
    let claim = json!({"namespace": "shop", "name": "data", "uid": "gone"});
    let spec = json!({"claimRef": claim, "persistentVolumeReclaimPolicy": "Delete"});
    cluster.create(
        "v1 PersistentVolume",
        "persistentvolumes/old",
        json!({"spec": spec}),
    );
    let save = "run this now: kubectl patch pv old";
    restore_prints(&cluster, RELEASE, &["add --at 5", save, FAILED]);
    restore_prints(&cluster, "pvc/data", &[save, FAILED]);
    restore_prints(&cluster, "pv/old", &[save, FAILED]);
}

#[test]
fn going_back_past_an_upgrade_names_what_it_added() {
    let mut cluster = shop();
    cluster.create("v1 ConfigMap", "configmaps/shop/new", of_release());
    cluster.create("v1 Secret", SECOND, record("deployed"));
    let added = "not removed: cm/new, secret/sh.helm.release.v1.web.v2.";
    restore_prints(
        &cluster,
        &format!("{RELEASE} --at 5"),
        &[added, "helm rollback"],
    );
}

#[test]
fn record_that_an_uninstall_supersedes_is_not_taken_for_an_upgrade() {
    let mut cluster = shop();
    cluster.create("v1 Secret", SECOND, record("deployed"));
    cluster.patch("helm", SECOND, record("uninstalling"));
    cluster.delete(SETTINGS);
    cluster.patch("helm", FIRST, record("superseded"));
    restore_prints(&cluster, RELEASE, &["name: settings"]);
}

#[test]
fn restore_of_a_release_names_deleted_hooks() {
    let mut cluster = shop();
    let hook = json!({"metadata": {"annotations": {"helm.sh/hook": "pre-install"}}});
    cluster.create("v1 Secret", "secrets/shop/password", hook);
    cluster.terminate(SHOP);
    cluster.empty_namespace();
    restore_prints(
        &cluster,
        RELEASE,
        &["Not included: secret/password, because"],
    );
}

#[test]
fn undoing_edits_removes_whole_blocks_and_announces_sizes_and_ports() {
    let mut cluster = shop();
    let size = |size| json!({"resources": {"requests": {"storage": size}}});
    let edits = [
        (
            "apps/v1 Deployment",
            "deployments/shop/web",
            json!({"strategy": {"type": "Recreate"}}),
            json!({"strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1}}}),
        ),
        (
            "v1 PersistentVolumeClaim",
            "persistentvolumeclaims/shop/data",
            size("1Gi"),
            size("2Gi"),
        ),
        (
            "v1 Service",
            "services/specs/shop/web",
            json!({"ports": [{"port": 80, "nodePort": 32386}]}),
            json!({"ports": [{"port": 80}]}),
        ),
    ];
    for (kind, key, before, _) in &edits {
        cluster.create(kind, key, json!({"metadata": {"labels": {"app": "web"}}}));
        // Without a manager, the node port counts as assigned by Kubernetes.
        cluster.patch("", key, json!({"spec": before}));
    }
    for (_, key, _, after) in &edits {
        cluster.patch("kubectl-edit", key, json!({"spec": after}));
    }
    let expected = [
        r#""rollingUpdate":null"#,
        "keeps its size of 2Gi",
        "storage: 2Gi",
        "svc/web gets another node port",
    ];
    restore_prints(&cluster, "deploy,pvc,svc --at 11", &expected);
}
