//! The decisions that keep a restore from destroying live objects or repeating work.

use super::hazards::{self, REPLICAS};
use super::progress::{self, Progress};
use super::{Object, manifest, pruning};
use serde_json::{Value, json};

/// `kind` has the form `API_VERSION KIND`.
fn with(kind: &str, pointer: &str, value: Value) -> Object {
    let (version, kind) = kind.split_once(' ').unwrap();
    let mut object =
        Object(json!({"apiVersion": version, "kind": kind, "metadata": {"name": "db"}}));
    object.put(pointer, value);
    object
}

#[test]
fn only_the_harmful_direction_of_a_change_is_held_back() {
    let table = r#"apps/v1 Deployment|replicas|1|3
        apps/v1 Deployment|revisionHistoryLimit|2|null
        apps/v1 ReplicaSet|replicas|0|1
        v1 ReplicationController|replicas|null|2
        example.com/v1 Database|replicas|1|3
        apps/v1 StatefulSet|replicas|1|3
        apps/v1 StatefulSet|persistentVolumeClaimRetentionPolicy/whenScaled|"Delete"|"Retain"
        apps/v1 StatefulSet|persistentVolumeClaimRetentionPolicy/whenDeleted|"Delete"|"Retain"
        apps/v1 DaemonSet|template/spec/nodeSelector|{"a":"1","b":"2"}|{"a":"1"}
        apps/v1 DaemonSet|template/spec/tolerations|null|[{"operator":"Exists"}]
        autoscaling/v2 HorizontalPodAutoscaler|maxReplicas|2|9
        autoscaling/v1 HorizontalPodAutoscaler|minReplicas|null|3
        batch/v1 Job|parallelism|1|4
        batch/v1 Job|suspend|true|false
        batch/v1 Job|activeDeadlineSeconds|60|null
        batch/v1 Job|ttlSecondsAfterFinished|0|3600
        batch/v1 CronJob|successfulJobsHistoryLimit|3|20"#;
    for row in table.lines() {
        let cells: Vec<_> = row.trim().split('|').collect();
        let pointer = format!("/spec/{}", cells[1]);
        let [mut old, now] = [cells[2], cells[3]]
            .map(|it| with(cells[0], &pointer, serde_json::from_str(it).unwrap()));
        assert!(hazards::between(&now, &old, REPLICAS).is_empty(), "{row}");
        let found = hazards::between(&old, &now, REPLICAS);
        assert_eq!(found.len(), 1, "{row}");
        hazards::keep(&mut old, &now, &found[0].pointer);
        assert_eq!(old.0.pointer(&pointer), now.0.pointer(&pointer), "{row}");
    }
}

#[test]
fn ordinals_stay_in_both_directions() {
    let [low, high] =
        [Value::Null, json!(2)].map(|it| with("apps/v1 StatefulSet", "/spec/ordinals/start", it));
    assert_eq!(hazards::between(&low, &high, REPLICAS).len(), 1);
    assert_eq!(hazards::between(&high, &low, REPLICAS).len(), 1);
}

#[test]
fn a_node_selector_that_matches_no_node_can_be_undone() {
    let [old, mut now] = ["linux", "linxu"].map(|it| {
        with(
            "apps/v1 DaemonSet",
            "/spec/template/spec/nodeSelector/os",
            json!(it),
        )
    });
    for pods in [0_usize, 1] {
        now.put(
            "/status",
            json!({"observedGeneration": 2, "currentNumberScheduled": pods}),
        );
        assert_eq!(hazards::between(&old, &now, REPLICAS).len(), pods);
    }
}

#[test]
fn a_kept_field_keeps_its_manager() {
    let entry =
        |name: &str, fields: Value| json!({"manager": name, "fieldsV1": {"f:spec": fields}});
    let managed = |entries: Value| with("apps/v1 Deployment", "/metadata/managedFields", entries);
    let scaler = entry("scaler", json!({"f:replicas": {}}));
    let mut old = managed(json!([entry(
        "git",
        json!({"f:replicas": {}, "f:template": {}})
    )]));
    let now = managed(json!([entry("editor", json!({"f:template": {}})), scaler]));
    hazards::keep(&mut old, &now, REPLICAS);
    assert_eq!(
        old,
        managed(json!([entry("git", json!({"f:template": {}})), scaler]))
    );
}

#[test]
fn a_workload_has_room_for_the_orphans_that_it_selects() {
    let pods = [("db-0", "db"), ("db-4", "db"), ("db-7", "other")].map(|(name, app)| {
        with(
            "v1 Pod",
            "/metadata",
            json!({"name": name, "labels": {"app": app}}),
        )
    });
    let term = json!({"key": "app", "operator": "NotIn", "values": ["db"]});
    for (kind, selector, expected) in [
        (
            "apps/v1 StatefulSet",
            json!({"matchLabels": {"app": "db"}}),
            5,
        ),
        (
            "apps/v1 Deployment",
            json!({"matchLabels": {"app": "db"}}),
            0,
        ),
        ("apps/v1 ReplicaSet", json!({"matchExpressions": [term]}), 1),
        ("v1 ReplicationController", json!({"app": "db"}), 2),
    ] {
        let workload = with(kind, "/spec/selector", selector);
        assert_eq!(
            hazards::replicas_to_adopt(&workload, &pods),
            expected,
            "{kind}"
        );
    }
}

#[test]
fn a_schema_is_harmful_only_if_it_drops_data_that_is_in_use() {
    let definition = |name: &str, spec: &Value| {
        let schema = json!({"openAPIV3Schema": {"properties": {"spec": spec}}});
        Object(json!({"spec": {"versions": [{"name": name, "storage": true, "schema": schema}]}}))
    };
    let open = json!({"x-kubernetes-preserve-unknown-fields": true});
    let disks =
        |name: &str| json!({"properties": {"disks": {"items": {"properties": {name: {}}}}}});
    let resource = with(
        "example.com/v1 Database",
        "/spec/disks",
        json!([{"size": 1}]),
    );
    for (version, old, now, expected) in [
        ("v1", &disks("size"), &open, false),
        ("v1", &disks("class"), &open, true),
        ("v1", &disks("class"), &disks("size"), true),
        ("v1", &disks("class"), &disks("zone"), false),
        ("v1", &open, &disks("size"), false),
        ("v1beta1", &open, &open, true),
    ] {
        let found =
            pruning::loses_data(&definition(version, old), &definition("v1", now), &resource);
        assert_eq!(found, expected, "{version} {old} {now}");
    }
}

#[test]
fn work_counts_as_done_unless_a_deletion_ended_it() {
    let mut pod = with("v1 Pod", "/status/phase", json!("Failed"));
    assert_eq!(progress::of_later(&pod), Some(Progress::Finished));
    pod.set("/metadata", "deletionTimestamp", "2026-01-01T00:00:00Z");
    assert_eq!(progress::of_later(&pod), None);
    let job = with("batch/v1 Job", "/status/succeeded", json!(2));
    assert_eq!(progress::of(&job), Some(Progress::Partial));
    let run = with(
        "example.com/v1 Run",
        "/status/finishedAt",
        json!("2026-01-01T00:00:00Z"),
    );
    assert_eq!(progress::of(&run), Some(Progress::Finished));
}

#[test]
fn the_next_client_side_apply_does_not_remove_a_kept_field() {
    let applied = |spec: &Value| {
        let text = format!("{}\n", json!({"spec": spec}));
        with(
            "apps/v1 StatefulSet",
            "/metadata/annotations",
            json!({manifest::LAST_APPLIED: text}),
        )
    };
    let rest = json!({"serviceName": "old"});
    for (pointer, then, present, expected) in [
        (
            REPLICAS,
            json!({"replicas": 1, "serviceName": "old"}),
            json!({"serviceName": "new"}),
            &rest,
        ),
        (
            "/spec/ordinals/start",
            json!({"ordinals": {"start": 1}, "serviceName": "old"}),
            json!({}),
            &rest,
        ),
        (
            REPLICAS,
            json!({"replicas": 1}),
            json!({"replicas": 3}),
            &json!({"replicas": 3}),
        ),
    ] {
        let mut old = applied(&then);
        hazards::keep(&mut old, &applied(&present), pointer);
        assert_eq!(
            manifest::last_applied(&old),
            manifest::last_applied(&applied(expected))
        );
    }
}
