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
        "ns/shop --at 4 --include=contents",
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
        &["add --include=jobs"],
        &finished,
    );
    check(
        &cluster,
        "job/charge --at 6 --include=jobs",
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

#[test]
fn a_namespace_goes_back_without_overwriting_its_live_contents() {
    let mut cluster = shop();
    let keys = ["edited", "gone", "replaced"].map(|it| format!("configmaps/shop/{it}"));
    let data = |value: &str| json!({"data": {"key": value}});
    for key in &keys {
        cluster.create("v1 ConfigMap", key, data("old"));
    }
    cluster.patch("helm", &keys[0], data("new"));
    cluster.delete(&keys[1]);
    cluster.delete(&keys[2]);
    cluster.create("v1 ConfigMap", &keys[2], data("new"));
    let alive = ["name: edited", "name: replaced"];
    let listed = "cm/edited, cm/replaced. To restore anyway, add --include=contents";
    check(&cluster, "ns/shop --at 6", &["name: gone", listed], &alive);
    check(&cluster, "ns/shop --at 6 --include=contents", &alive, &[]);
    check(&cluster, "cm --at 6", &alive, &[]);
}

#[test]
fn an_immutable_object_is_deleted_only_on_request() {
    let mut cluster = shop();
    let (map, job) = ("configmaps/shop/keys", "jobs/shop/charge");
    for version in ["old", "new"] {
        cluster.empty_namespace();
        cluster.create(
            "v1 ConfigMap",
            map,
            json!({"immutable": true, "data": {"key": version}}),
        );
        let pod = json!({"spec": {"containers": [{"name": "main", "image": version}]}});
        cluster.create("batch/v1 Job", job, json!({"spec": {"template": pod}}));
    }
    for name in ["cm/keys", "job/charge"] {
        check(
            &cluster,
            name,
            &["add --include=conflicts"],
            &["kubectl delete"],
        );
        check(
            &cluster,
            &format!("{name} --include=conflicts"),
            &["kubectl delete"],
            &[],
        );
    }
}

#[test]
fn an_earlier_schedule_counts_from_now() {
    let mut cluster = shop();
    let key = "cronjobs/shop/bill";
    cluster.create(
        "batch/v1 CronJob",
        key,
        json!({"spec": {"schedule": "0 3 * * *"}}),
    );
    cluster.patch("helm", key, json!({"spec": {"schedule": "0 2 * * *"}}));
    let skipped = ["lastScheduleTime", "add --include=jobs"];
    check(&cluster, "cj/bill --at 4", &skipped, &["0 2 * * *"]);
    check(
        &cluster,
        "cj/bill --at 4 --include=jobs",
        &["starts a job"],
        &skipped,
    );
}

#[test]
fn a_taint_rule_evicts_no_more_pods_than_it_does_now() {
    let mut cluster = shop();
    let (key, rule) = ("devicetaintrules/drain", "devicetaintrule/drain --at 4");
    let spec = json!({"deviceSelector": {"driver": "gpu"}, "taint": {"effect": "NoExecute"}});
    cluster.create(
        "resource.k8s.io/v1 DeviceTaintRule",
        key,
        json!({"spec": spec}),
    );
    let (printed, held) = (["name: drain"], ["add --include=conflicts"]);
    check(&cluster, rule, &printed, &held);
    cluster.patch(
        "helm",
        key,
        json!({"spec": {"deviceSelector": {"pool": "broken"}}}),
    );
    check(&cluster, rule, &held, &printed);
    cluster.delete(key);
    check(&cluster, rule, &held, &printed);
    check(
        &cluster,
        &format!("{rule} --include=conflicts"),
        &printed,
        &held,
    );
}

#[test]
fn a_pod_does_not_displace_its_replacement() {
    let mut cluster = shop();
    let set = cluster.create("apps/v1 ReplicaSet", "replicasets/shop/web", json!({}));
    let owned = json!({"metadata": {"labels": {"app": "web"}, "ownerReferences": [set]}});
    let (key, pod) = ("pods/shop/first", "pod/first --at 5");
    cluster.create("v1 Pod", key, owned.clone());
    cluster.patch(
        "",
        key,
        json!({"metadata": {"labels": {"app": "debug"}, "ownerReferences": null}}),
    );
    cluster.create("v1 Pod", "pods/shop/second", owned);
    check(&cluster, pod, &["app: debug", "add --include=fields"], &[]);
    cluster.delete(key);
    check(
        &cluster,
        pod,
        &["add --include=conflicts"],
        &["name: first"],
    );
}
