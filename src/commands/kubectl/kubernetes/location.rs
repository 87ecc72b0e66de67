//! Keys. After the API server's prefix, a key is `FOLDER/[NAMESPACE/]NAME`, with one folder for each resource.

pub const NAMESPACES: &str = "namespaces";
pub const DEFINITIONS: &str = "apiextensions.k8s.io/customresourcedefinitions";

/// The API server's prefix, with its slash, if this is the key of a namespace.
pub fn prefix_of(key: &[u8]) -> Option<String> {
    let (path, _name) = str::from_utf8(key).ok()?.rsplit_once('/')?;
    let prefix = path.strip_suffix(NAMESPACES)?;
    (prefix.starts_with('/') && prefix.ends_with('/')).then(|| prefix.to_owned())
}

/// Where an object is stored.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Location {
    /// Such as `configmaps`, `services/specs` or `cert-manager.io/certificates`.
    pub folder: String,
    /// Empty for a cluster-scoped object.
    pub namespace: String,
    pub name: String,
}

impl Location {
    pub fn new(folder: &str, namespace: &str, name: &str) -> Self {
        Self {
            folder: folder.to_owned(),
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        }
    }

    /// `prefix` ends in a slash. Returns `None` for a key that holds no object.
    pub fn of(key: &[u8], prefix: &str) -> Option<Self> {
        let path = str::from_utf8(key).ok()?.strip_prefix(prefix)?;
        let (first, rest) = path.split_once('/')?;
        let (folder, rest) = match first.contains('.') || first == "services" {
            true => {
                let (second, rest) = rest.split_once('/')?;
                (format!("{first}/{second}"), rest)
            }
            false => (first.to_owned(), rest),
        };
        let (namespace, name) = rest.split_once('/').unwrap_or(("", rest));
        Some(Self::new(&folder, namespace, name))
    }

    pub fn key(&self, prefix: &str) -> String {
        match self.namespace.as_str() {
            "" => format!("{prefix}{}/{}", self.folder, self.name),
            namespace => format!("{prefix}{}/{namespace}/{}", self.folder, self.name),
        }
    }

    /// Whether it is an internal record, such as an event or a lease. Those change constantly and are never restored.
    pub fn is_bookkeeping(&self) -> bool {
        let folders = ["events", "leases", "masterleases", "peerserverleases"];
        folders.contains(&self.folder.as_str()) || self.folder == "ranges"
    }
}

/// A set of objects. A missing part matches everything.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    pub folder: Option<String>,
    pub namespace: Option<String>,
    pub name: Option<String>,
}

impl Selection {
    pub fn folder(folder: &str) -> Self {
        Self {
            folder: Some(folder.to_owned()),
            ..Self::default()
        }
    }

    /// Everything in a namespace, and the Namespace itself.
    pub fn namespace(namespace: &str) -> Self {
        Self {
            namespace: Some(namespace.to_owned()),
            ..Self::default()
        }
    }

    pub fn within(self, namespace: &str) -> Self {
        Self {
            namespace: Some(namespace.to_owned()),
            ..self
        }
    }

    pub fn contains(&self, location: &Location) -> bool {
        let fits =
            |wanted: &Option<String>, found: &str| wanted.as_ref().is_none_or(|it| it == found);
        let is_in_namespace = match location.namespace.as_str() {
            // As in kubectl, the namespace is ignored for a cluster-scoped type.
            "" if self.folder.is_some() => true,
            "" if location.folder == NAMESPACES => fits(&self.namespace, &location.name),
            namespace => fits(&self.namespace, namespace),
        };
        is_in_namespace && fits(&self.folder, &location.folder) && fits(&self.name, &location.name)
    }

    /// The common prefix of the selected keys in the same folder as `sample`. `sample` shows whether the folder's
    /// objects are namespaced. Returns `None` if no key in the folder can be selected.
    pub fn key_prefix(&self, sample: &Location, prefix: &str) -> Option<String> {
        let name = self.name.as_deref().unwrap_or_default();
        let (namespace, name) = match (&self.namespace, sample.namespace.is_empty()) {
            (None, false) => ("", ""),
            (Some(namespace), false) => (namespace.as_str(), name),
            (Some(namespace), true) if self.folder.is_none() => {
                (sample.folder == NAMESPACES).then_some(("", namespace.as_str()))?
            }
            (_, true) => ("", name),
        };
        Some(Location::new(&sample.folder, namespace, name).key(prefix))
    }
}
