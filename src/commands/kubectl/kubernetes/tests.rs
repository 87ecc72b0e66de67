#![allow(clippy::disallowed_methods, reason = "the fixtures are real files")]

use super::difference::{Path, between};
use super::encryption::Keys;
use super::stored::{Unreadable, decode};
use super::{Location, Object, Selection, managers, manifest, resource, yaml};
use base64::prelude::{BASE64_STANDARD, Engine};
use proptest::prelude::*;
use prost::encoding::{bytes, uint64};
use serde_json::{Value, json};
use std::sync::LazyLock;

/// Name, protobuf and YAML of each of Kubernetes' fixtures.
static FIXTURES: LazyLock<Vec<(String, Vec<u8>, String)>> = LazyLock::new(|| {
    let (dir, listing) = unpacked("fixtures.tar.xz");
    let read = |name: String| std::fs::read(dir.path().join(name)).unwrap();
    let names = listing.lines().filter_map(|it| it.strip_suffix(".pb"));
    // A `WatchEvent` wraps another object, and is never stored.
    let names = names.filter(|name| !name.ends_with(".WatchEvent"));
    let fixture = |name: &str| {
        let yaml = String::from_utf8(read(format!("{name}.yaml"))).unwrap();
        (name.to_owned(), read(format!("{name}.pb")), yaml)
    };
    names.map(fixture).collect()
});

/// Returns the directory with an archive's files, and their names.
fn unpacked(name: &str) -> (tempfile::TempDir, String) {
    let dir = tempfile::tempdir().unwrap();
    let package = env!("CARGO_MANIFEST_DIR");
    let archive = format!("{package}/../../../tests/data/kubernetes/{name}");
    let mut tar = std::process::Command::new("tar");
    let listing = tar.args(["-xvf", &archive, "-C"]).arg(dir.path()).output();
    (dir, String::from_utf8(listing.unwrap().stdout).unwrap())
}

fn plain(value: &[u8]) -> Result<Object, Unreadable> {
    decode(b"", value, &Keys::default())
}

fn message(fields: &[(u32, &[u8])]) -> Vec<u8> {
    let mut out = Vec::new();
    for (number, value) in fields {
        bytes::encode(*number, &value.to_vec(), &mut out);
    }
    out
}

fn stored(api_version: &str, kind: &str, object: &[u8]) -> Vec<u8> {
    let type_meta = message(&[(1, api_version.as_bytes()), (2, kind.as_bytes())]);
    [b"k8s\0".to_vec(), message(&[(1, &type_meta), (2, object)])].concat()
}

fn differences(old: &Object, new: &Object) -> Vec<String> {
    let found = between(old, new).into_iter();
    let line =
        |it: super::difference::Difference| format!("{} {} {}", Path(&it.path), it.old, it.new);
    found.map(line).collect()
}

#[test]
fn kubernetes_fixtures_decode_to_identical_yaml() {
    let (mut compared, mut wrong) = (0, Vec::new());
    for (name, protobuf, expected) in FIXTURES.iter() {
        let found = plain(protobuf).map(|object| yaml::write(&object.0));
        let found = found.unwrap_or_else(|why| why.to_string());
        compared += 1;
        if found != *expected {
            let first = found.lines().zip(expected.lines()).find(|it| it.0 != it.1);
            wrong.push(format!("{name}: {first:?}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert!(compared > 1400, "only {compared} fixtures");
}

#[test]
fn fields_that_old_releases_wrote_are_never_unknown() {
    let (dir, listing) = unpacked("old_fixtures.tar.xz");
    let mut compared = 0;
    for name in listing.lines().filter(|it| !it.contains(".WatchEvent.")) {
        let object = plain(&std::fs::read(dir.path().join(name)).unwrap());
        let object = object.unwrap_or_else(|why| panic!("{name} is {why}"));
        // Three kinds that were never stored no longer exist.
        if !object.built_in_kind().is_empty() {
            assert!(!object.has_unknown_fields(), "{name}: {}", object.0);
            compared += 1;
        }
    }
    assert!(compared > 750, "only {compared} fixtures");
}

#[test]
fn key_names_can_contain_colons() {
    // `{"kind":"Secret"}`, which openssl encrypted with AES-256-CBC. The key and the IV are all zeros.
    let ciphertext = BASE64_STANDARD
        .decode("KuiAUkU+YWKrzXqh+60M0ojM1K5JFHfcPNEdo8lzYEQ=")
        .unwrap();
    let read = |stored: &str, configured: &[(&str, u8)]| {
        let key =
            |it: &(&str, u8)| json!({"name": it.0, "secret": BASE64_STANDARD.encode([it.1; 32])});
        let keys: Vec<_> = configured.iter().map(key).collect();
        let file = json!({"resources": [{"providers": [{"aescbc": {"keys": keys}}]}]});
        let keys = Keys::read(file.to_string().as_bytes()).unwrap();
        let header = format!("k8s:enc:aescbc:v1:{stored}:");
        let value = [header.as_bytes(), &[0; 16][..], &ciphertext[..]].concat();
        decode(b"", &value, &keys).map(|it| it.0)
    };
    let secret = Ok(json!({"kind": "Secret"}));
    assert_eq!(read("a:b", &[("a", 0), ("a:b", 1), ("a:b", 0)]), secret);
    for name in ["key-2026-01-02T03:04:05Z", "key-2026-01-02T03:04:05+01:00"] {
        let described = format!("the aescbc key {name:?}");
        assert_eq!(read(name, &[("key", 1), (name, 0)]), secret);
        let missing = Unreadable::NoKey(described.clone());
        assert_eq!(read(name, &[("key", 0)]), Err(missing));
        let wrong = Unreadable::WrongKey(described);
        assert_eq!(read(name, &[(name, 1)]), Err(wrong));
    }
}

#[test]
fn zero_values_are_kept_only_for_go_pointer_fields() {
    let mut spec = Vec::new();
    // The protobuf field numbers of `replicas` and `minReadySeconds`.
    for number in [1, 5] {
        uint64::encode(number, &0, &mut spec);
    }
    let object = plain(&stored("apps/v1", "Deployment", &message(&[(2, &spec)])));
    let expected = json!({"replicas": 0, "selector": null});
    assert_eq!(object.unwrap().0["spec"], expected);
}

#[test]
fn unknown_fields_and_kinds_are_shown_as_unknown() {
    let mut fields = message(&[(1, &message(&[(1, b"a")])), (99, b"new"), (99, b"\0")]);
    // `data` is a map, not a number.
    uint64::encode(2, &7, &mut fields);
    for (api_version, kind) in [("v1", "ConfigMap"), ("route.openshift.io/v1", "Route")] {
        let object = plain(&stored(api_version, kind, &fields)).unwrap();
        let expected = json!({
            "apiVersion": api_version, "kind": kind, "metadata": {"name": "a"},
            "(unknown field 2)": [7], "(unknown field 99)": ["new", "0x00"],
        });
        assert_eq!(object.0, expected);
        assert!(manifest::of(object).has_unknown_fields());
    }
}

#[test]
fn unreadable_value_reports_the_reason() {
    for (value, why) in [
        (&b"k8s:enc:aescbc:v1:key1:0123"[..], "aescbc key \"key1\""),
        (b"k8s:enc:kms:v2:vault:0123", "encrypted with kms,"),
        (b"\xd9\xd9\xf7\xa0", "as CBOR"),
        (b"\0k8s\x01", "compressed data is malformed"),
        (b"\0k8s\x01\0\0\0\0", "doesn't match its checksum"),
        (b"k8s\0\x0a\x7f", "damaged"),
        (b"[1]", "not a Kubernetes object"),
    ] {
        let text = plain(value).unwrap_err().to_string();
        assert!(text.contains(why), "{text}");
    }
}

#[test]
fn deeply_nested_schema_is_rejected() {
    // Field 28 is `JSONSchemaProps.not`, which holds another schema.
    let nested = (0..5000).fold(Vec::new(), |inner, _| message(&[(28, &inner)]));
    let value = stored("apiextensions.k8s.io/v1", "JSONSchemaProps", &nested);
    assert_eq!(plain(&value), Err(Unreadable::Damaged));
}

#[test]
fn strings_that_yaml_1_1_would_convert_are_quoted() {
    let converted = "yes No on OFF y ~ null 1e3 0777 0x1F 1_000 -1.5 .5 12:30 .inf 2026-12-26 <<";
    for text in converted.split(' ') {
        assert_eq!(yaml::write(&text.into()), format!("\"{text}\"\n"));
    }
    for text in "10.0.0.1 500m 1.2.3 nginx:1.27 --flag=a:b -v None".split(' ') {
        assert_eq!(yaml::write(&text.into()), format!("{text}\n"));
    }
}

#[test]
fn list_items_are_matched_by_their_merge_keys() {
    let pod = |containers: Value| {
        Object(json!({"apiVersion": "v1", "kind": "Pod", "spec": {"containers": containers}}))
    };
    let port = |protocol, name| json!({"containerPort": 53, "protocol": protocol, "name": name});
    let old = pod(json!([
        {"name": "a", "args": ["-x"], "ports": [port("TCP", "t"), port("UDP", "u")]},
        {"name": "b"}, {"name": "c"},
    ]));
    let new = pod(json!([
        {"name": "new"}, {"name": "c"},
        {"name": "a", "args": ["-y"], "ports": [port("TCP", "t"), port("UDP", "dns")]},
    ]));
    let expected = [
        r#"spec.containers[new] null {"name":"new"}"#,
        r#"spec.containers[a].args ["-x"] ["-y"]"#,
        r#"spec.containers[a].ports[53/UDP].name "u" "dns""#,
        r#"spec.containers[b] {"name":"b"} null"#,
        r#"spec.containers ["a","c"] ["c","a"]"#,
    ];
    assert_eq!(differences(&old, &new), expected);
}

#[test]
fn change_is_attributed_to_the_new_owner_unless_the_field_was_removed() {
    let entry = |manager: &str, second: u32, fields: Value| {
        let time = format!("1970-01-01T00:00:{second:02}Z");
        json!({"manager": manager, "time": time, "fieldsV1": {"f:data": fields}})
    };
    let map = |data: Value, entries: &[Value]| {
        Object(json!({"kind": "ConfigMap", "data": data, "metadata": {"managedFields": entries}}))
    };
    let helm = |fields| entry("helm", 1, fields);
    let first = map(
        json!({"a": 1, "b": 1}),
        &[helm(json!({"f:a": {}, "f:b": {}}))],
    );
    let edit = entry("edit", 5, json!({"f:a": {}}));
    let edited = map(
        json!({"a": 2, "b": 1}),
        &[helm(json!({"f:b": {}})), edit.clone()],
    );
    let removed = map(json!({"a": 2}), &[helm(json!({".": {}})), edit]);
    let authors = |old: &Object, new: &Object, is_one_write| {
        let found = between(old, new)
            .into_iter()
            .filter(|it| it.name(0) == "data");
        let found = found.map(|it| managers::author_of(&it, (old, new), is_one_write));
        found
            .map(|it| it.map(|it| (it.manager, it.unix_ms)))
            .collect::<Vec<_>>()
    };
    let editor = Some(("edit".to_owned(), Some(5000)));
    assert_eq!(
        authors(&first, &edited, true),
        std::slice::from_ref(&editor)
    );
    assert_eq!(authors(&edited, &removed, true), [None]);
    assert_eq!(authors(&first, &removed, false), [editor, None]);
}

#[test]
fn manifests_omit_fields_of_the_previous_instance() {
    for (name, protobuf, _) in FIXTURES.iter().filter(|it| it.0.starts_with("1.38/")) {
        let manifest = manifest::of(plain(protobuf).unwrap());
        let mut tied = vec!["/status", "/metadata/uid", "/metadata/ownerReferences"];
        tied.extend(["/spec/claimRef/uid", "/spec/clusterIP"]);
        tied.retain(|pointer| manifest.0.pointer(pointer).is_some());
        assert!(tied.is_empty(), "{name} still has {tied:?}");
    }
}

#[test]
fn keys_and_type_names_map_to_each_other() {
    for (key, typed, short) in [
        (
            "/registry/deployments/shop/web",
            "Deployments.v1.apps",
            "deploy/web",
        ),
        ("/registry/services/specs/shop/web", "service", "svc/web"),
        (
            "/registry/services/endpoints/shop/web",
            "endpoints",
            "ep/web",
        ),
        ("/registry/minions/a", "nodes", "node/a"),
        (
            "/registry/ingress/shop/web",
            "ingresses.networking.k8s.io",
            "ing/web",
        ),
        (
            "/registry/networkpolicies/shop/a",
            "networkpolicies",
            "netpol/a",
        ),
        (
            "/registry/clusterroles/system:a",
            "clusterrole",
            "clusterrole/system:a",
        ),
        (
            "/registry/apiregistration.k8s.io/apiservices/v1.",
            "apiservice",
            "apiservice/v1.",
        ),
    ] {
        let location = Location::of(key.as_bytes(), "/registry/").unwrap();
        let folder = &resource::Resource::find_built_in(typed).unwrap().folder;
        assert_eq!(location.key("/registry/"), key);
        assert_eq!(resource::short(&location), short);
        let selection = Selection::folder(folder).within("shop");
        assert!(selection.contains(&location), "{key}");
        assert!(key.starts_with(&selection.key_prefix(&location, "/registry/").unwrap()));
    }
    assert!(resource::Resource::find_built_in("services.serving.knative.dev").is_none());
}

fn any_json() -> impl Strategy<Value = Value> {
    let text = || "[ -~]{0,5}|[-a0 :#\n\t'\"é\u{85}\u{1b}]{0,8}|\\PC{0,3}|k{1100}";
    let leaf = prop_oneof![
        text().prop_map(Value::from),
        any::<i64>().prop_map(Value::from)
    ];
    leaf.prop_recursive(3, 24, 4, move |inner| {
        let fields = prop::collection::btree_map(text(), inner.clone(), 0..4);
        prop_oneof![
            prop::collection::vec(inner, 0..4).prop_map(Value::from),
            fields.prop_map(Value::from_iter),
        ]
    })
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: prop::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn yaml_round_trips(value in any_json()) {
        let object = json!({"spec": value});
        let text = yaml::write(&object);
        prop_assert_eq!(serde_saphyr::from_str::<Value>(&text).ok(), Some(object), "{}", text);
    }

    #[test]
    fn diff_is_empty_exactly_when_the_objects_are_equal(old in any_json(), new in any_json()) {
        let [old, new] = [old, new].map(|spec| Object(json!({"spec": spec})));
        prop_assert_eq!(between(&old, &new).is_empty(), old == new);
    }

    #[test]
    fn damaged_values_never_panic(
        fixture in any::<prop::sample::Index>(),
        damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
    ) {
        let original = &fixture.get(&FIXTURES).1;
        let mut value = original.clone();
        for (place, byte) in damage {
            *place.get_mut(&mut value) = byte;
        }
        if let (Ok(old), Ok(new)) = (plain(original), plain(&value)) {
            prop_assert_eq!(between(&old, &new).is_empty(), old == new);
            prop_assert!(yaml::write(&manifest::of(new).0).contains("kind:"));
        }
    }
}
