//! By default, `kubectl past restore` destroys nothing that is alive now, and repeats no finished work.

use crate::harness::kubernetes::Kubernetes;
use crate::harness::process::Server;
use serde_json::{Value, json};

const CRD: &str = "apiextensions.k8s.io/customresourcedefinitions/databases.example.com";
const DATABASE: &str = "example.com/v1 Database";
const ORDERS: &str = "example.com/databases/shop/orders";
const RETIRED: &str = "example.com/databases/shop/retired";
const SET: &str = "statefulsets/shop/db";
const CLAIM: &str = "persistentvolumeclaims/shop/data";

/// An empty namespace, at revision 3.
fn shop() -> Kubernetes {
    let mut cluster = Kubernetes::on(Server::started(&[]));
    cluster.at("19 14:00:00");
    cluster.create("v1 Namespace", "namespaces/shop", json!({}));
    cluster
}

#[track_caller]
fn check(cluster: &Kubernetes, arguments: &str, expected: &[&str], absent: &[&str]) {
    let screen = cluster.screen(&format!("kubectl past restore -n shop {arguments}"));
    for text in expected {
        assert!(screen.contains(text), "no {text:?} in:\n{screen}");
    }
    for text in absent {
        assert!(!screen.contains(text), "{text:?} in:\n{screen}");
    }
}

fn versions(properties: &Value) -> Value {
    let schema = json!({"openAPIV3Schema": {"properties": {"spec": {"properties": properties}}}});
    let scale = json!({"scale": {"specReplicasPath": ".spec.size"}});
    json!([{"name": "v1", "served": true, "storage": true, "schema": schema, "subresources": scale}])
}

fn install(cluster: &mut Kubernetes, scope: &str) {
    let names = json!({"plural": "databases", "kind": "Database"});
    let versions = versions(&json!({"size": {}}));
    let spec =
        json!({"group": "example.com", "scope": scope, "names": names, "versions": versions});
    cluster.create(
        "apiextensions.k8s.io/v1 CustomResourceDefinition",
        CRD,
        json!({"spec": spec}),
    );
}

#[test]
fn a_stateful_set_goes_back_without_shrinking() {
    let mut cluster = shop();
    let spec = |replicas: u32, image: &str| json!({"spec": {"replicas": replicas, "template": {"image": image}}});
    cluster.create("apps/v1 StatefulSet", SET, spec(1, "good"));
    cluster.save("before.db", "etcd");
    cluster.patch("kubectl-edit", SET, spec(3, "bad"));
    let kept = ["replicas: 3", "image: good", "add --include=fields"];
    check(&cluster, "sts/db --at 4", &kept, &["rolled back"]);
    check(
        &cluster,
        "ns/shop --at 4",
        &["replicas: 3", "rolled back: sts/db"],
        &[],
    );
    check(
        &cluster,
        "sts/db --at 4 --include=fields",
        &["replicas: 1", "claims"],
        &[],
    );
    check(
        &cluster,
        "sts/db --file before.db",
        &["since the snapshot: sts/db"],
        &[],
    );
}

#[test]
fn a_live_definition_goes_back_without_its_resources() {
    let mut cluster = shop();
    install(&mut cluster, "Namespaced");
    for key in [ORDERS, RETIRED] {
        cluster.create(DATABASE, key, json!({"spec": {"size": 1}}));
    }
    let wider = versions(&json!({"size": {}, "backups": {}}));
    cluster.patch("helm", CRD, json!({"spec": {"versions": wider}}));
    cluster.patch("helm", ORDERS, json!({"spec": {"size": 3}}));
    cluster.delete(RETIRED);
    let crd = "crd/databases.example.com --at 6";
    let listed =
        "/orders, databases.example.com/retired. To restore anyway, add --include=contents";
    check(&cluster, crd, &["1 object:", listed], &["backups"]);
    check(
        &cluster,
        &format!("{crd} --include=contents"),
        &["name: retired", "size: 3"],
        &[],
    );
    check(
        &cluster,
        &format!("{crd} --missing"),
        &["name: retired"],
        &["name: orders"],
    );
    cluster.patch("helm", ORDERS, json!({"spec": {"backups": true}}));
    check(
        &cluster,
        crd,
        &["backups:", "drop data from databases.example.com/orders"],
        &[],
    );

    cluster.delete(ORDERS);
    cluster.delete(CRD);
    install(&mut cluster, "Namespaced");
    cluster.create(DATABASE, ORDERS, json!({}));
    check(
        &cluster,
        crd,
        &["name: retired"],
        &["name: orders", "delete the new"],
    );
}

#[test]
fn a_definition_with_another_scope_is_deleted_only_on_request() {
    let mut cluster = shop();
    install(&mut cluster, "Cluster");
    cluster.delete(CRD);
    install(&mut cluster, "Namespaced");
    cluster.create(DATABASE, ORDERS, json!({}));
    let (crd, lost) = ("crd/databases.example.com", "databases.example.com/orders");
    check(
        &cluster,
        crd,
        &[lost, "add --include=conflicts"],
        &["kubectl delete"],
    );
    check(
        &cluster,
        &format!("{crd} --include=conflicts"),
        &[lost, "kubectl delete"],
        &[],
    );
}

#[test]
fn a_claim_is_safe_from_the_garbage_collector() {
    let mut cluster = shop();
    cluster.create("apps/v1 StatefulSet", SET, json!({}));
    cluster.delete(SET);
    let set = cluster.create("apps/v1 StatefulSet", SET, json!({}));
    cluster.create(
        "v1 PersistentVolumeClaim",
        CLAIM,
        json!({"metadata": {"ownerReferences": [set]}}),
    );
    check(
        &cluster,
        "sts/db",
        &["also delete these objects: pvc/data"],
        &["delete the new"],
    );
    cluster.patch("", CLAIM, json!({"metadata": {"ownerReferences": null}}));
    check(
        &cluster,
        "pvc/data --at 7",
        &["name: data", "garbage collector"],
        &["kind: StatefulSet"],
    );
}

#[test]
fn a_new_claim_stays_once_it_has_a_disk() {
    let mut cluster = shop();
    let bound = |volume: &str| json!({"spec": {"volumeName": volume}});
    let old = cluster.create("v1 PersistentVolumeClaim", CLAIM, bound("old"));
    let claim = json!({"namespace": "shop", "name": "data", "uid": old["uid"]});
    cluster.create(
        "v1 PersistentVolume",
        "persistentvolumes/old",
        json!({"spec": {"claimRef": claim}}),
    );
    cluster.delete(CLAIM);
    cluster.create("v1 PersistentVolumeClaim", CLAIM, json!({}));
    check(&cluster, "pvc/data", &["kubectl delete"], &[]);
    cluster.patch("", CLAIM, bound("new"));
    let expected = ["add --include=conflicts", "now: kubectl patch pv old"];
    check(&cluster, "pvc/data", &expected, &["kubectl delete"]);
}

#[test]
fn work_that_has_finished_since_is_not_repeated() {
    let mut cluster = shop();
    let (job, pod) = ("jobs/shop/charge", "pods/shop/once");
    cluster.create("batch/v1 Job", job, json!({}));
    cluster.create("batch/v1 Job", "jobs/shop/interrupted", json!({}));
    cluster.create("v1 Pod", pod, json!({"spec": {"restartPolicy": "Never"}}));
    cluster.save("before.db", "etcd");
    let done = json!({"conditions": [{"type": "Complete", "status": "True"}]});
    cluster.patch("", job, json!({"status": done}));
    cluster.patch("", pod, json!({"status": {"phase": "Succeeded"}}));
    cluster.empty_namespace();
    let finished = ["name: charge", "name: once"];
    let expected = [
        "name: interrupted",
        "job/charge, pod/once. To restore anyway, add --include=jobs",
    ];
    check(&cluster, "ns/shop --at 6", &expected, &finished);
    check(&cluster, "ns/shop --at 6 --missing", &expected, &finished);
    check(&cluster, "ns/shop --at 6 --include=jobs", &finished, &[]);
    check(
        &cluster,
        "job/charge --at 6",
        &["name: charge", "! job/charge finished"],
        &[],
    );
    cluster.create("v1 ConfigMap", "configmaps/shop/later", json!({}));
    cluster.server.run(&["compaction", "12"]);
    for sources in ["--file before.db", "--file before.db --live"] {
        check(
            &cluster,
            &format!("ns/shop --at 6 {sources}"),
            &["may have finished"],
            &["kind: Job", "kind: Pod"],
        );
    }
}
