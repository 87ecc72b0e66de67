//! What a manifest keeps of the stored object.

use super::{Object, definition, managers, manifest};
use serde_json::{Value, json};

const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

fn object(kind: &str, metadata: &Value, spec: &Value) -> Object {
    let version = if kind == "Deployment" {
        "apps/v1"
    } else {
        "v1"
    };
    Object(json!({"apiVersion": version, "kind": kind, "metadata": metadata, "spec": spec}))
}

fn applied(manager: &str, spec: &Value) -> Value {
    json!({"manager": manager, "operation": "Apply", "fieldsV1": {"f:spec": spec}})
}

#[test]
fn service_keeps_only_the_addresses_that_were_chosen() {
    let spec = json!({"clusterIP": "10.0.0.10", "clusterIPs": ["10.0.0.10", "fd00::a"]});
    let kept = |metadata: Value| manifest::of(object("Service", &metadata, &spec)).0["spec"].take();
    let managed = |fields: Value| json!({"managedFields": [applied("kubeadm", &fields)]});
    let first = json!({"clusterIP": "10.0.0.10"});
    assert_eq!(kept(managed(json!({"f:type": {}}))), json!({}));
    assert_eq!(kept(managed(json!({"f:clusterIP": {}}))), first);
    assert_eq!(kept(managed(json!({"f:clusterIPs": {}}))), spec);
    let annotation = json!({"spec": first}).to_string();
    assert_eq!(
        kept(json!({"annotations": {LAST_APPLIED: annotation}})),
        first
    );
}

#[test]
fn last_applied_annotation_is_in_manifests_but_not_in_diffs() {
    let metadata = json!({"annotations": {LAST_APPLIED: "{}"}});
    let stored = object("Deployment", &metadata, &json!({}));
    assert_eq!(
        manifest::last_applied(&manifest::of(stored.clone())),
        Some("{}")
    );
    assert_eq!(
        manifest::last_applied(&manifest::without_noise(stored, false)),
        None
    );
}

#[test]
fn one_apply_is_enough_only_if_the_next_one_behaves_as_before() {
    let is_enough = |entries: &[&Value]| {
        let spec = json!({"chosen": 1, "other": 2});
        let stored = object(
            "Deployment",
            &json!({"name": "a", "managedFields": entries}),
            &spec,
        );
        let manifest = manifest::of(stored.clone());
        managers::is_enough("helm", &managers::of(&stored, &manifest), &manifest)
    };
    let helm = applied("helm", &json!({"f:chosen": {}}));
    let update =
        |fields: Value| json!({"manager": "kubectl", "operation": "Update", "fieldsV1": fields});
    let scale = update(json!({"f:spec": {"f:other": {}}}));
    let status = update(json!({"f:status": {"f:ready": {}}}));
    let all = applied("helm", &json!({"f:chosen": {}, "f:other": {}}));
    assert!(is_enough(&[&all, &status]));
    // Helm must not own and then remove a field that had no owner, such as scaled replicas.
    assert!(!is_enough(&[&helm]));
    assert!(!is_enough(&[&helm, &scale]));
    assert!(!is_enough(&[&scale]));
    assert!(!is_enough(&[]));
}

#[test]
fn duplicate_variables_keep_their_last_value() {
    let variable = |name: &str, value: u32| json!({"name": name, "value": value});
    let ports =
        json!([{"containerPort": 53, "protocol": "TCP"}, {"containerPort": 53, "protocol": "UDP"}]);
    let pod = |env: &[Value]| {
        object(
            "Pod",
            &json!({}),
            &json!({"containers": [{"env": env, "ports": ports}]}),
        )
    };
    let mut twice = pod(&[variable("A", 1), variable("B", 2), variable("A", 3)]);
    assert!(manifest::remove_duplicates(&mut twice));
    assert_eq!(twice, pod(&[variable("B", 2), variable("A", 3)]));
    assert!(!manifest::remove_duplicates(&mut twice));
}

#[test]
fn unserved_version_is_replaced_by_the_storage_version() {
    let versions = json!([
        {"name": "v1beta1", "served": false},
        {"name": "v1", "served": true, "storage": true},
        {"name": "v2", "served": true},
    ]);
    let widgets = Object(json!({"spec": {"versions": versions}}));
    let instead = |version: &str| definition::version_instead_of(&widgets, version);
    assert_eq!(instead("a.io/v1beta1").as_deref(), Some("a.io/v1"));
    assert_eq!(instead("a.io/v1alpha1").as_deref(), Some("a.io/v1"));
    assert_eq!(instead("a.io/v2"), None);
}
