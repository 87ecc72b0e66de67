//! What `kubectl past` reads, and what it says about the rest.

use crate::harness::kubernetes::Kubernetes;
use crate::harness::process::Server;
use serde_json::json;

#[test]
fn unreadable_versions_make_a_comparison_fail_after_its_output() {
    let mut cluster = Kubernetes::on(Server::started(&[]));
    cluster.create("v1 Namespace", "namespaces/shop", json!({}));
    cluster.put("secrets/shop/tls", "k8s:enc:aescbc:v1:old:data");
    cluster.create("v1 Secret", "secrets/shop/tls", json!({}));
    cluster.create("v1 ConfigMap", "configmaps/shop/pricing", json!({}));
    let reason = "secret/tls -n shop: encrypted with the aescbc key \"old\"";
    for question in ["changes", "diff --from 3"] {
        let screen = cluster.screen(&format!("kubectl past {question} -n shop"));
        for part in ["cm/pricing", "incomplete", reason, "[exit status 1]"] {
            assert!(screen.contains(part), "{question}: {screen}");
        }
    }
    let list = cluster.screen("kubectl past get -n shop");
    assert!(list.contains("secret/tls"), "{list}");
    assert!(!list.contains("deleted"), "{list}");
    assert!(!list.contains("exit status"), "{list}");
}

#[test]
fn another_prefix_is_found_in_a_server_and_in_a_packed_snapshot() {
    let cluster = Kubernetes::on(Server::started(&[]));
    let put = |key: &str| {
        cluster.server.run(&["put", key, r#"{"kind":"Namespace"}"#]);
    };
    let read = |source: &str| cluster.screen(&format!("kubectl past get ns/shop {source}"));
    put("/calico/nodes/a");
    put("/clusters/a/namespaces/shop");
    cluster.save("one.db", "etcd");
    let packed = cluster.shell("tar -czf one.tar.gz kubectl-past one.db");
    assert!(packed.status.success(), "{packed:?}");
    for source in ["--live", "--file one.tar.gz"] {
        let screen = read(source);
        let is_found = screen.contains("Using --etcd-prefix /clusters/a.");
        assert!(is_found && screen.contains("exists"), "{screen}");
    }
    // The plugin never overrides an explicit prefix, and doesn't guess between two clusters.
    let screen = read("--etcd-prefix /registry");
    assert!(screen.contains("Try --etcd-prefix /clusters/a"), "{screen}");
    put("/clusters/b/namespaces/shop");
    let screen = read("--live");
    assert!(screen.contains("/clusters/a or /clusters/b"), "{screen}");
}

#[test]
fn snapshot_of_another_cluster_is_not_read_as_the_past() {
    let [mut own, mut other] = [(); 2].map(|()| Kubernetes::on(Server::started(&[])));
    own.create("v1 Namespace", "namespaces/kube-system", json!({}));
    other.create(
        "v1 Namespace",
        "namespaces/kube-system",
        json!({"spec": {}}),
    );
    other.save(own.dir.path().join("other.db").to_str().unwrap(), "etcd");
    own.save("own.db", "etcd");
    own.create("v1 ConfigMap", "configmaps/shop/a", json!({}));
    own.create("v1 ConfigMap", "configmaps/shop/b", json!({}));
    // Leave a gap after the snapshots, so that no revision is in two sources.
    own.server.text(&["compaction", "4"]);
    own.save("later.db", "etcd");
    for later in ["--live", "-f later.db"] {
        let screen = |file| own.screen(&format!("kubectl past diff -n shop -f {file} {later}"));
        assert!(screen("other.db").contains("does not continue other.db"));
        assert!(!screen("own.db").contains("exit status"));
    }
}
