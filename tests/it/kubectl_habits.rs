//! The command line of `kubectl past`: selecting objects, output formats, times and typos.

use crate::harness::kubernetes::Kubernetes;
use crate::harness::process::Server;
use serde_json::json;

#[test]
fn kubectl_habits_match_their_transcript() {
    let mut cluster = Kubernetes::on(Server::started(&[]));
    let installed_in = |namespace: &str| {
        let annotations = json!({
            "meta.helm.sh/release-name": "store",
            "meta.helm.sh/release-namespace": namespace,
        });
        json!({"metadata": {"labels": {"app": "web"}, "annotations": annotations}})
    };
    cluster.at("19 08:50:00");
    cluster.create("v1 Namespace", "namespaces/shop", json!({}));
    let (web, pricing) = ("deployments/shop/web", "configmaps/shop/pricing");
    cluster.create("apps/v1 Deployment", web, installed_in("shop"));
    cluster.create("v1 ConfigMap", pricing, installed_in("shop"));
    let role = "rbac.authorization.k8s.io/v1 ClusterRole";
    cluster.create(role, "clusterroles/own", installed_in("shop"));
    cluster.create(role, "clusterroles/foreign", installed_in("other"));
    let data = json!({"lines": "a\r\nb\n", "escape": "\u{1b}[2J"});
    cluster.create("v1 ConfigMap", "configmaps/shop/web", json!({"data": data}));
    let annotations = json!({"copy": "c2VjcmV0"});
    let secret = json!({"metadata": {"annotations": annotations}, "data": {"key": "c2VjcmV0"}});
    let record = "secrets/shop/sh.helm.release.v1.store.v1";
    cluster.create("v1 Secret", record, secret);
    cluster.at("19 08:55:00");
    let unlabeled = json!({"metadata": {"labels": {"app": null}}});
    cluster.patch("kubectl-label", pricing, unlabeled);
    cluster.at("19 08:58:30");
    cluster.delete(web);
    cluster.delete(pricing);
    cluster.at("19 08:59:00");
    cluster.save("a.db", "etcd");
    cluster.put("secrets/shop/sealed", "k8s:enc:kms:v2:vault:one");
    cluster.put("secrets/shop/sealed", "k8s:enc:kms:v2:vault:two");
    let definition = "apiextensions.k8s.io/customresourcedefinitions/widgets.example.com";
    cluster.put(definition, "k8s:enc:kms:v2:vault:three");
    cluster.save("sealed.db", "etcd");
    cluster.follows("habits");
}
