//! Turns stored objects into manifests that `kubectl apply` accepts. The rules for each kind follow Velero's.

use super::definition::maps_in;
use super::difference::Step;
use super::managers::is_requested;
use super::object::Object;
use serde_json::Value;
use std::cmp::Ordering;
use std::collections::BTreeSet;

pub const VOLUMES: &str = "persistentvolumes";
pub const CLAIMS: &str = "persistentvolumeclaims";

const ANNOTATIONS: &str = "/metadata/annotations";
pub const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// The API server adds a volume with this prefix to every pod.
const TOKEN_VOLUME: &str = "kube-api-access-";

/// The order in which kinds are applied, dependencies first. Unlisted kinds go at the `*`. Quotas and admission rules
/// come last, because they reject objects until their controllers or servers run.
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

/// The object's position in the apply order. Objects with lower ranks must be applied first.
pub fn rank(object: &Object) -> Option<usize> {
    let place = |kind| ORDER.iter().position(|listed| *listed == kind);
    place(object.built_in_kind()).or_else(|| place("*"))
}

/// Whether the object is applied before, with or after workloads and custom resources.
pub fn order_among_workloads(object: &Object) -> Ordering {
    rank(object).cmp(&ORDER.iter().position(|kind| *kind == "*"))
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
            // The manifest contains nothing but the object's type, name and namespace.
            (size(&manifest), size(&manifest["metadata"])) == (Some(3), Some(2))
        }
        _ => false,
    }
}

/// Whether the object is a finished job or pod, which would run a second time if it were restored.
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

/// Whether the object holds something that its controller couldn't create again.
pub fn holds_data(object: &Object) -> bool {
    let kinds = [
        "ConfigMap",
        "Secret",
        "PersistentVolumeClaim",
        "PersistentVolume",
        "Namespace",
        "CustomResourceDefinition",
    ];
    kinds.contains(&object.built_in_kind())
}

/// Whether it is one of Helm's records, and `helm uninstall` has marked it.
pub fn is_uninstalled(object: &Object) -> bool {
    object.text("/metadata/labels/owner") == "helm"
        && matches!(
            object.text("/metadata/labels/status"),
            "uninstalling" | "uninstalled"
        )
}

/// The manifest that a client-side `kubectl apply` last sent.
pub fn last_applied(object: &Object) -> Option<&str> {
    object.0["metadata"]["annotations"][LAST_APPLIED].as_str()
}

/// Whether a server-side apply would keep all of the manifest's text. The API server parses it as YAML, which rejects
/// these characters or, in the case of U+0085, silently turns them into spaces.
pub fn survives_server_side_apply(manifest: &Object) -> bool {
    let is_lost = |it| matches!(it, '\u{7f}'..='\u{9f}' | '\u{fffe}' | '\u{ffff}');
    !manifest.0.to_string().contains(is_lost)
}

/// Whether the API server would refuse to change `now` into the manifest. Claims, and workloads other than jobs, are
/// not checked.
pub fn cannot_replace(manifest: &Object, now: &Object) -> bool {
    let differs = |pointer: &&str| manifest.0.pointer(pointer) != now.0.pointer(pointer);
    let fixed: &[&str] = match manifest.built_in_kind() {
        "Secret" | "ConfigMap" if now.0["immutable"] == true => {
            &["/immutable", "/type", "/data", "/binaryData"]
        }
        "Secret" => &["/type"],
        // The resources of a suspended job can be changed.
        "Job" if now.0["spec"]["suspend"] != true => &[
            "/spec/template/spec/containers",
            "/spec/template/spec/initContainers",
            "/spec/template/spec/volumes",
            "/spec/template/spec/restartPolicy",
        ],
        "CustomResourceDefinition" => &["/spec/scope", "/spec/names/kind"],
        "Service"
            if [manifest, now]
                .iter()
                .any(|it| it.text("/spec/clusterIP").is_empty()) =>
        {
            &[]
        }
        "Service" => &["/spec/clusterIP"],
        "RoleBinding" | "ClusterRoleBinding" => &["/roleRef"],
        _ => &[],
    };
    fixed.iter().any(differs)
}

/// Keeps only the last of the list items that have the same key, which is the one that takes effect. Returns whether there
/// were any. Kubernetes stores such lists, but a server-side apply rejects them.
pub fn remove_duplicates(object: &mut Object) -> bool {
    fn remove(name: &str, value: &mut Value) -> bool {
        let keys: &[&str] = match name {
            "env" | "imagePullSecrets" | "secrets" => &["name"],
            "ports" => &["containerPort", "protocol"],
            _ => &[],
        };
        match value {
            Value::Object(fields) => {
                (fields.iter_mut()).fold(false, |any, (name, it)| remove(name, it) | any)
            }
            Value::Array(items) => {
                let (count, mut seen) = (items.len(), BTreeSet::new());
                items.reverse();
                items.retain(|item| {
                    let key: Vec<_> = keys.iter().map(|it| item[*it].to_string()).collect();
                    keys.first().is_none_or(|it| item[*it].is_null()) || seen.insert(key)
                });
                items.reverse();
                let any = items.len() < count;
                items.iter_mut().fold(any, |any, it| remove("", it) | any)
            }
            _ => false,
        }
    }
    !object.built_in_kind().is_empty() && remove("", &mut object.0)
}

/// Removes the fields that Kubernetes generates. With `keeps_status`, removes only `managedFields` and
/// `resourceVersion`.
pub fn without_noise(mut object: Object, keeps_status: bool) -> Object {
    object.remove("/metadata", &["managedFields", "resourceVersion"]);
    if !keeps_status {
        remove_generated(&mut object);
        remove_annotations(&mut object, &[LAST_APPLIED]);
    }
    object
}

/// Removes the status, and the metadata that Kubernetes writes by itself.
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

/// The object without the fields that tie it to its previous instance.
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
    if object.is_terminating()
        && let Some(Value::Array(finalizers)) = object.0.pointer_mut("/metadata/finalizers")
    {
        // Remove the finalizers that the delete request added.
        finalizers.retain(|it| it != "orphan" && it != "foregroundDeletion");
    }
    remove_generated(&mut object);
    // The garbage collector deletes an object that names the UID of a deleted owner. Callers add back the references to
    // owners that still exist.
    object.remove("/metadata", &["ownerReferences"]);
    object
}

/// Whether it is a service account's token, which is valid only for the account's UID.
pub fn is_token(object: &Object) -> bool {
    object.is_secret() && object.text("/type") == "kubernetes.io/service-account-token"
}

/// Removes the addresses and ports that the API server assigned, because another service could have them by now.
fn service(service: &mut Object) {
    let field = |name: &str| Step::Field(name.to_owned());
    let applied = last_applied(service).and_then(|it| serde_json::from_str::<Value>(it).ok());
    let applied = applied.unwrap_or_default();
    let [has_address, has_addresses, has_port] = ["clusterIP", "clusterIPs", "healthCheckNodePort"]
        .map(|name| {
            let (then, now) = (&applied["spec"][name], &service.0["spec"][name]);
            is_requested(service, &[field("spec"), field(name)]) || !then.is_null() && then == now
        });
    if service.text("/spec/clusterIP") != "None" && !has_addresses {
        let assigned = ["clusterIP", "clusterIPs"];
        service.remove("/spec", &assigned[usize::from(has_address)..]);
    }
    if !has_port {
        service.remove("/spec", &["healthCheckNodePort"]);
    }
    for (index, port) in service.items("/spec/ports").to_vec().iter().enumerate() {
        let item = Step::Item(["port", "protocol"].map(|it| (it, port[it].clone())).into());
        let path = [field("spec"), field("ports"), item, field("nodePort")];
        let mut applied = applied["spec"]["ports"].as_array().into_iter().flatten();
        if !is_requested(service, &path) && !applied.any(|it| it["nodePort"] == port["nodePort"]) {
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
    // If the volume still exists, `kubectl apply` leaves the old claim's UID in it, so it stays released. Set the
    // reclaim policy Retain, because restoring Delete would then destroy the disk.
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
