//! A store filled with the objects that Kubernetes would have written, at fixed times. Values are stored as JSON, which
//! is a valid encoding for every kind.

use super::process::{BINARY, Server, command};
use chrono::{NaiveDateTime, TimeDelta};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::error::Error;
use std::path::Path;
use std::process::Output;

pub struct Kubernetes {
    pub server: Server,
    /// The working directory for commands. It also serves as the simulated node's root directory.
    pub dir: tempfile::TempDir,
    /// The last version of each object, by its key without the prefix.
    objects: BTreeMap<String, Value>,
    now: NaiveDateTime,
    created: u32,
}

impl Kubernetes {
    pub fn on(server: Server) -> Self {
        let dir = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink(BINARY, dir.path().join("kubectl-past")).unwrap();
        Self {
            server,
            dir,
            objects: BTreeMap::new(),
            now: NaiveDateTime::default(),
            created: 0,
        }
    }

    /// Moves the clock to `DAY HH:MM:SS` of December 2025. The controller manager's Lease object is renewed before and
    /// after each group of writes, because `kubectl past` derives times from those renewals.
    pub fn at(&mut self, time: &str) {
        let time = NaiveDateTime::parse_from_str(&format!("2025-12-{time}"), "%F %T").unwrap();
        let after_writes = (self.created > 0).then(|| self.now + TimeDelta::seconds(1));
        self.now = time;
        for renewal in after_writes.into_iter().chain([time]) {
            let spec = json!({"renewTime": renewal.and_utc().to_rfc3339()});
            let lease = json!({"kind": "Lease", "spec": spec}).to_string();
            self.put("leases/kube-system/kube-controller-manager", &lease);
        }
    }

    pub fn put(&self, key: &str, value: &str) {
        self.server
            .run(&["put", &format!("/registry/{key}"), value]);
    }

    fn timestamp(&self) -> String {
        self.now.format("%FT%TZ").to_string()
    }

    /// Creates an object. `kind` has the form `API_VERSION KIND`. Returns an owner reference that another object can
    /// use to name this one as its controller.
    pub fn create(&mut self, kind: &str, key: &str, fields: Value) -> Value {
        let (api_version, kind) = kind.split_once(' ').unwrap();
        let name = key.rsplit('/').next().unwrap();
        self.created += 1;
        let uid = format!("uid-{}", self.created);
        let mut metadata = json!({"name": name, "uid": uid, "creationTimestamp": self.timestamp()});
        if key.contains("/shop/") {
            metadata["namespace"] = "shop".into();
        }
        let object = json!({"apiVersion": api_version, "kind": kind, "metadata": metadata});
        self.objects.insert(key.to_owned(), object);
        self.patch("helm", key, fields);
        json!({"kind": kind, "name": name, "uid": uid, "controller": true})
    }

    /// Applies a merge patch. As in Kubernetes, `manager` is recorded in `managedFields` only if the patch sets a
    /// field.
    pub fn patch(&mut self, manager: &str, key: &str, patch: Value) {
        let time = self.timestamp();
        let object = self.objects.get_mut(key).unwrap();
        if let Some(fields) = owned(&patch).filter(|_| !manager.is_empty()) {
            let entries = &mut object["metadata"]["managedFields"];
            let mut kept = entries.as_array().cloned().unwrap_or_default();
            kept.retain(|entry| entry["manager"] != manager);
            kept.push(json!({"manager": manager, "time": time, "fieldsV1": fields}));
            *entries = kept.into();
        }
        merge(object, patch);
        self.put(key, &self.objects[key].to_string());
    }

    /// Marks the object as terminating, like a deletion that is waiting for finalizers.
    pub fn terminate(&mut self, key: &str) {
        let metadata = json!({"deletionTimestamp": self.timestamp()});
        self.patch("", key, json!({"metadata": metadata}));
    }

    pub fn delete(&mut self, key: &str) {
        self.objects.remove(key).unwrap();
        self.server.run(&["del", &format!("/registry/{key}")]);
    }

    /// Deletes the namespace's objects, as Kubernetes' namespace controller does.
    pub fn empty_namespace(&mut self) {
        let keys = self.objects.keys().filter(|key| key.contains("/shop/"));
        for key in keys.cloned().collect::<Vec<_>>() {
            self.delete(&key);
        }
    }

    pub fn save(&self, name: &str, format: &str) {
        let mut save = self.server.client();
        save.args(["snapshot", "save", "--format", format, name]);
        let output = save.current_dir(&self.dir).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }

    /// Runs a shell command line, in which `kubectl past` invokes the plugin under test.
    pub fn shell(&self, line: &str) -> Output {
        let plugin = r#"kubectl() { shift; ./kubectl-past --host-root "${NODE:-.}" "$@"; }"#;
        let mut shell = command(Path::new("/bin/sh"));
        shell.args(["-c", &format!("{plugin}; {line}")]);
        shell.envs([("TZ", "UTC"), ("PATH", "/usr/bin:/bin")]);
        shell.env("ETCDCTL_ENDPOINTS", &self.server.place.endpoint);
        shell.env("ETCDCTL_COMMAND_TIMEOUT", "30s");
        shell.current_dir(&self.dir).output().unwrap()
    }

    /// Runs a command line. Returns its output as a terminal would show it, followed by the exit status unless that is
    /// 0.
    pub fn screen(&self, line: &str) -> String {
        let output = self.shell(&format!("exec 2>&1; {line}"));
        let text = String::from_utf8(output.stdout).unwrap();
        match output.status.code().unwrap() {
            0 => text,
            code => format!("{text}[exit status {code}]\n"),
        }
    }

    /// Runs the commands of a golden transcript, and compares their output with it. `UPDATE_GOLDENFILES=1` rewrites the
    /// transcript.
    pub fn follows(&mut self, transcript: &str) {
        goldenscript::run(self, format!("tests/golden/past/{transcript}.script")).unwrap();
    }
}

impl goldenscript::Runner for Kubernetes {
    type Command = goldenscript::Command;

    fn run(
        &mut self,
        line: &Self::Command,
        _: &goldenscript::Context,
    ) -> Result<String, Box<dyn Error>> {
        Ok(self.screen(&line.name).replace(" --host-root .", ""))
    }
}

/// The fields that a patch sets, in the format of `managedFields`.
fn owned(patch: &Value) -> Option<Value> {
    let Some(fields) = patch.as_object() else {
        return (!patch.is_null()).then(|| json!({}));
    };
    let field = |(name, value)| Some((format!("f:{name}"), owned(value)?));
    let fields: Value = fields.iter().filter_map(field).collect();
    (fields != json!({})).then_some(fields)
}

fn merge(target: &mut Value, patch: Value) {
    match (target, patch) {
        (Value::Object(fields), Value::Object(patch)) => {
            for (name, value) in patch {
                merge(fields.entry(name).or_insert(Value::Null), value);
            }
            fields.retain(|_, value| !value.is_null());
        }
        (target, patch) => *target = patch,
    }
}
