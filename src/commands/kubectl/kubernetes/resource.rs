//! The names of resources, as people type them for kubectl, and the folder in which each is stored.

use super::location::{DEFINITIONS, Location, NAMESPACES};
use super::object::Object;
use super::schema;
use std::collections::BTreeMap;
use std::sync::LazyLock;

/// The kinds whose folder name differs from their plural name.
const FOLDERS: &[(&str, &str)] = &[
    ("APIService", "apiregistration.k8s.io/apiservices"),
    ("CustomResourceDefinition", DEFINITIONS),
    ("Endpoints", "services/endpoints"),
    ("Ingress", "ingress"),
    ("Node", "minions"),
    ("ReplicationController", "controllers"),
    ("Service", "services/specs"),
];

const SHORT_NAMES: &[(&str, &str)] = &[
    ("CertificateSigningRequest", "csr"),
    ("ConfigMap", "cm"),
    ("CronJob", "cj"),
    ("CustomResourceDefinition", "crd"),
    ("CustomResourceDefinition", "crds"),
    ("DaemonSet", "ds"),
    ("Deployment", "deploy"),
    ("Endpoints", "ep"),
    ("Event", "ev"),
    ("HorizontalPodAutoscaler", "hpa"),
    ("IPAddress", "ip"),
    ("Ingress", "ing"),
    ("LimitRange", "limits"),
    ("Namespace", "ns"),
    ("NetworkPolicy", "netpol"),
    ("Node", "node"),
    ("Node", "no"),
    ("PersistentVolume", "pv"),
    ("PersistentVolumeClaim", "pvc"),
    ("Pod", "pod"),
    ("Pod", "po"),
    ("PodDisruptionBudget", "pdb"),
    ("PriorityClass", "pc"),
    ("ReplicaSet", "rs"),
    ("ReplicationController", "rc"),
    ("ResourceQuota", "quota"),
    ("Service", "svc"),
    ("ServiceAccount", "sa"),
    ("StatefulSet", "sts"),
    ("StorageClass", "sc"),
    ("VolumeAttributesClass", "vac"),
];

/// The built-in resources by folder.
static BUILT_IN: LazyLock<BTreeMap<String, Resource>> = LazyLock::new(|| {
    let mut resources = BTreeMap::new();
    for (api_version, kind) in schema::kinds() {
        let resource = Resource::built_in(kind);
        let group = api_version.rsplit_once('/').unwrap_or_default().0;
        let known = resources.entry(resource.folder.clone()).or_insert(resource);
        known.groups.push(group.to_owned());
    }
    resources
});

#[derive(Clone, Debug)]
pub struct Resource {
    pub folder: String,
    plural: String,
    /// The resource's other names, in lowercase. The first is the shortest one that is still readable.
    other_names: Vec<String>,
    groups: Vec<String>,
}

impl Resource {
    fn built_in(kind: &str) -> Self {
        let singular = kind.to_lowercase();
        let plural = match singular.strip_suffix('y') {
            Some(stem) => format!("{stem}ies"),
            None if singular.ends_with("ss") => format!("{singular}es"),
            None => format!("{}s", singular.trim_end_matches('s')),
        };
        let of = |table: &'static [(&str, &str)]| {
            let rows = table.iter().filter(move |row| row.0 == kind);
            rows.map(|row| row.1.to_owned())
        };
        Self {
            folder: of(FOLDERS).next().unwrap_or_else(|| plural.clone()),
            plural,
            other_names: of(SHORT_NAMES).chain([singular]).collect(),
            groups: Vec::new(),
        }
    }

    /// The resource that a CustomResourceDefinition defines.
    pub fn custom(definition: &Object) -> Self {
        let (group, plural) = (
            definition.text("/spec/group"),
            definition.text("/spec/names/plural"),
        );
        let short_names = definition.items("/spec/names/shortNames").iter();
        let names = ["/spec/names/singular", "/spec/names/kind"].map(|it| definition.text(it));
        let names = short_names.filter_map(|name| name.as_str()).chain(names);
        Self {
            folder: format!("{group}/{plural}"),
            plural: plural.to_owned(),
            other_names: names.map(str::to_lowercase).collect(),
            groups: vec![group.to_owned()],
        }
    }

    /// What the name of a CustomResourceDefinition, `PLURAL.GROUP`, reveals about its resource.
    pub fn by_definition_name(name: &str) -> Option<Self> {
        let (plural, group) = name.split_once('.')?;
        Some(Self {
            folder: format!("{group}/{plural}"),
            plural: plural.to_owned(),
            other_names: Vec::new(),
            groups: vec![group.to_owned()],
        })
    }

    pub fn all_built_in() -> impl Iterator<Item = &'static Self> {
        BUILT_IN.values()
    }

    /// The resource's names, alone and with each of its groups.
    pub fn names(&self) -> Vec<String> {
        let mut names = Vec::new();
        for name in self.other_names.iter().chain([&self.plural]) {
            names.push(name.clone());
            let groups = self.groups.iter().filter(|it| !it.is_empty());
            names.extend(groups.map(|group| format!("{name}.{group}")));
        }
        names
    }

    pub fn find_built_in(typed: &str) -> Option<&'static Self> {
        BUILT_IN.values().find(|resource| resource.is_called(typed))
    }

    /// `typed` is `NAME`, `NAME.GROUP` or `NAME.VERSION.GROUP`.
    pub fn is_called(&self, typed: &str) -> bool {
        let typed = typed.to_lowercase();
        let (name, rest) = typed.split_once('.').unwrap_or((&typed, ""));
        let after_version = rest.strip_prefix('v').and_then(|rest| {
            let (version, group) = rest.split_once('.')?;
            version
                .starts_with(|first: char| first.is_ascii_digit())
                .then_some(group)
        });
        let group = after_version.unwrap_or(rest);
        (name == self.plural || self.other_names.iter().any(|other| other == name))
            && (group.is_empty() || self.groups.iter().any(|own| own == group))
    }
}

/// A folder's resource in the plural, as kubectl accepts it: `services`, `certificates.cert-manager.io`.
pub fn plural(folder: &str) -> String {
    match (BUILT_IN.get(folder), folder.split_once('/')) {
        (Some(resource), _) => resource.plural.clone(),
        (None, Some((group, plural))) => format!("{plural}.{group}"),
        (None, None) => folder.to_owned(),
    }
}

/// Whether the resource is cluster-scoped. Only the common ones are recognized, which is enough for wording an error.
pub fn is_cluster_wide(folder: &str) -> bool {
    let common = [NAMESPACES, DEFINITIONS, "minions", "persistentvolumes"];
    common.contains(&folder)
        || folder.starts_with("clusterrole")
        || ["classes", "webhookconfigurations"]
            .iter()
            .any(|end| folder.ends_with(end))
}

/// An object as kubectl accepts it: `deploy/web`.
pub fn short(location: &Location) -> String {
    let known = BUILT_IN.get(&location.folder);
    let name = known.and_then(|resource| resource.other_names.first().cloned());
    let name = name.unwrap_or_else(|| plural(&location.folder));
    format!("{name}/{}", location.name)
}
