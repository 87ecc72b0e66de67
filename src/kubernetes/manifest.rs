//! Turns stored objects into manifests that `kubectl apply` accepts. The rules for each kind follow Velero's.

use super::definition::maps_in;
use super::difference::Step;
use super::managers::is_requested;
use super::object::Object;
use serde_json::Value;

const ANNOTATIONS: &str = "/metadata/annotations";
/// The API server adds a volume with this prefix to every pod.
const TOKEN_VOLUME: &str = "kube-api-access-";

/// What other objects need comes first. Kinds that aren't listed stand at the `*`. Quotas and admission rules come last, because
/// they reject objects until their controllers or servers run.
const ORDER: &[&str] = &[
    "CustomResourceDefinition",
    "Namespace",
    "StorageClass",
    "PriorityClass",
    "RuntimeClass",
    "PersistentVolume",
    "PersistentVolumeClaim",
    "ClusterRole",
    "Role",
    "ServiceAccount",
    "ClusterRoleBinding",
    "RoleBinding",
    "Secret",
    "ConfigMap",
    "LimitRange",
    "NetworkPolicy",
    "Service",
    "*",
    "ResourceQuota",
    "APIService",
    "ValidatingAdmissionPolicyBinding",
    "MutatingAdmissionPolicyBinding",
    "MutatingWebhookConfiguration",
    "ValidatingWebhookConfiguration",
];

/// Objects must be applied in the order of this number.
pub fn rank(object: &Object) -> Option<usize> {
    let place = |kind| ORDER.iter().position(|listed| *listed == kind);
    place(object.built_in_kind()).or_else(|| place("*"))
}

/// Whether Kubernetes creates the object by itself, so that restoring it would be useless or harmful.
pub fn is_automatic(object: &Object) -> bool {
    let name = object.text("/metadata/name");
    match object.built_in_kind() {
        "Node" | "Event" | "Lease" | "LeaseCandidate" | "CSINode" | "CSIStorageCapacity"
        | "VolumeAttachment" | "IPAddress" | "ResourceSlice" => true,
        "ConfigMap" => name == "kube-root-ca.crt",
        "Pod" => !object
            .text("/metadata/annotations/kubernetes.io~1config.mirror")
            .is_empty(),
        "ServiceAccount" if name == "default" => {
            let manifest = of(object.clone()).0;
            let size = |value: &Value| value.as_object().map(|fields| fields.len());
            // Nothing but its type, name and namespace.
            (size(&manifest), size(&manifest["metadata"])) == (Some(3), Some(2))
        }
        _ => false,
    }
}

/// Whether it is a job or pod that would run a second time.
pub fn is_finished(object: &Object) -> bool {
    let has_ended = |condition: &Value| {
        (condition["type"] == "Complete" || condition["type"] == "Failed")
            && condition["status"] == "True"
    };
    match object.built_in_kind() {
        "Job" => object.items("/status/conditions").iter().any(has_ended),
        "Pod" => matches!(object.text("/status/phase"), "Succeeded" | "Failed"),
        _ => false,
    }
}

/// Removes what Kubernetes writes by itself. With `keeps_status`, only the record of the managers goes.
pub fn without_noise(mut object: Object, keeps_status: bool) -> Object {
    object.remove("/metadata", &["managedFields", "resourceVersion"]);
    if !keeps_status {
        remove_generated(&mut object);
    }
    object
}

/// Removes the status, and the metadata that Kubernetes and kubectl write by themselves.
fn remove_generated(object: &mut Object) {
    object.remove("", &["status"]);
    let metadata = [
        "uid",
        "resourceVersion",
        "generation",
        "creationTimestamp",
        "deletionTimestamp",
        "deletionGracePeriodSeconds",
        "managedFields",
        "selfLink",
    ];
    object.remove("/metadata", &metadata);
    let annotations = [
        "kubectl.kubernetes.io/last-applied-configuration",
        "deployment.kubernetes.io/revision",
        "endpoints.kubernetes.io/last-change-trigger-time",
    ];
    remove_annotations(object, &annotations);
}

fn remove_annotations(object: &mut Object, names: &[&str]) {
    object.remove(ANNOTATIONS, names);
    let left = object.0.pointer(ANNOTATIONS).and_then(Value::as_object);
    if left.is_some_and(|left| left.is_empty()) {
        object.remove("/metadata", &["annotations"]);
    }
}

/// The object without anything that ties it to its earlier life.
pub fn of(mut object: Object) -> Object {
    match object.built_in_kind() {
        "Service" => service(&mut object),
        "Pod" => pod(&mut object),
        "Job" => job(&mut object),
        "Secret" if is_token(&object) => {
            object.remove("", &["data"]);
            remove_annotations(&mut object, &["kubernetes.io/service-account.uid"]);
        }
        "PersistentVolume" | "PersistentVolumeClaim" => unbind(&mut object),
        _ => {}
    }
    remove_generated(&mut object);
    // The garbage collector deletes an object that names the UID of a deleted owner.
    object.remove("/metadata", &["ownerReferences"]);
    object
}

/// Whether it is a service account's token, which is valid only for the account's UID.
pub fn is_token(object: &Object) -> bool {
    object.is_secret() && object.text("/type") == "kubernetes.io/service-account-token"
}

/// Addresses and ports that the API server chose could belong to another service by now.
fn service(service: &mut Object) {
    if service.text("/spec/clusterIP") != "None" {
        service.remove("/spec", &["clusterIP", "clusterIPs"]);
    }
    let field = |name: &str| Step::Field(name.to_owned());
    if !is_requested(service, &[field("spec"), field("healthCheckNodePort")]) {
        service.remove("/spec", &["healthCheckNodePort"]);
    }
    for (index, port) in service.items("/spec/ports").to_vec().iter().enumerate() {
        let item = Step::Item(["port", "protocol"].map(|it| (it, port[it].clone())).into());
        let path = [field("spec"), field("ports"), item, field("nodePort")];
        if !is_requested(service, &path) {
            service.remove(&format!("/spec/ports/{index}"), &["nodePort"]);
        }
    }
}

fn pod(pod: &mut Object) {
    pod.remove("/spec", &["nodeName", "priority", "ephemeralContainers"]);
    let remove_token = |list: Option<&mut Value>| {
        let is_token = |item: &Value| {
            let name = item["name"].as_str();
            name.is_some_and(|name| name.starts_with(TOKEN_VOLUME))
        };
        if let Some(Value::Array(items)) = list {
            items.retain(|item| !is_token(item));
        }
    };
    remove_token(pod.0.pointer_mut("/spec/volumes"));
    for list in ["/spec/containers", "/spec/initContainers"] {
        for container in maps_in(pod.0.pointer_mut(list)) {
            remove_token(container.get_mut("volumeMounts"));
        }
    }
}

fn job(job: &mut Object) {
    if job.0["spec"]["manualSelector"] != true {
        job.remove("/spec", &["selector"]);
        for labels in ["/metadata/labels", "/spec/template/metadata/labels"] {
            job.remove(
                labels,
                &["controller-uid", "batch.kubernetes.io/controller-uid"],
            );
        }
    }
}

fn unbind(object: &mut Object) {
    // A volume that names the UID of a deleted claim counts as released. With the reclaim policy Delete, that destroys its disk.
    object.remove("/spec/claimRef", &["uid", "resourceVersion"]);
    // `kubectl apply` leaves that UID in a volume that still exists, so going back to Delete would do the same.
    if object.built_in_kind() == "PersistentVolume" {
        object.set("/spec", "persistentVolumeReclaimPolicy", "Retain");
    }
    let annotations = [
        "pv.kubernetes.io/bind-completed",
        "pv.kubernetes.io/bound-by-controller",
        "volume.kubernetes.io/selected-node",
        "volume.kubernetes.io/storage-provisioner",
        "volume.beta.kubernetes.io/storage-provisioner",
    ];
    remove_annotations(object, &annotations);
}
