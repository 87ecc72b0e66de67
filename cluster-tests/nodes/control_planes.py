"""Scenarios in which Quorate is the store of Kubernetes itself. They follow docs/control-plane.md."""

import json
import re
import shutil
import socket
import ssl

from certificates import Authority
from cluster import PKI, Cluster
from lab import N1, N2, N3, NODES, Failure, Node, expect, expect_in, from_manual, say, share, wait_for

PAGE = "control-plane.md"
MANIFEST = "/etc/kubernetes/manifests/etcd.yaml"
CLIENT = f"{PKI}/apiserver-etcd-client"
EXTERNAL_FLAGS = """
    --cert-file server.crt --key-file server.key --trusted-ca-file ca.crt --client-cert-auth
    --peer-cert-file peer.crt --peer-key-file peer.key --peer-trusted-ca-file peer-ca.crt --peer-client-cert-auth
    --watch-progress-notify-interval 5s
"""


def etcdctl(command: str) -> str:
    tls = f"--cacert {PKI}/etcd/ca.crt --cert {CLIENT}.crt --key {CLIENT}.key"
    return N1.run(f"etcdctl {tls} --endpoints https://{N1.address}:2379 --command-timeout 20s {command}")


def wait_for_voters(nodes: list[Node]) -> None:
    def check() -> None:
        members = json.loads(etcdctl("member list -w json"))["members"]
        found = sorted((member.get("name", ""), member.get("isLearner", False)) for member in members)
        expect("the members, and which are learners", [(node.name, False) for node in nodes], found)
        etcdctl("endpoint health --cluster")

    wait_for(f"{len(nodes)} voters", check)


def initial_cluster(nodes: list[Node]) -> str:
    return ",".join(f"{node.name}=https://{node.address}:2380" for node in nodes)


def expect_writes(cluster: Cluster, name: str, nodes: list[Node]) -> None:
    """Creates a ConfigMap, and reads it through each node's API server."""
    N1.run(f"kubectl create configmap {name} --from-literal=value={name}")
    cluster.wait_for_value(name, name, nodes)


def expect_quorate(cluster: Cluster, nodes: list[Node]) -> None:
    for node in nodes:
        image = f"image: docker.io/quorate/etcd:{cluster.tag}"
        expect_in(f"the manifest on {node.name}", image, node.file(MANIFEST).read_text())
        expect_in(f"the program on {node.name}", "/quorate", node.run('readlink "/proc/$(pgrep -x etcd)/exe"'))


def restore_a_configmap(cluster: Cluster) -> None:
    """On a control plane node, `kubectl past` needs no connection flags."""
    expect_writes(cluster, "precious", [N1])
    N1.run("kubectl delete configmap precious")
    N1.run("kubectl past restore cm/precious -n default | kubectl apply -f -")
    cluster.wait_for_value("precious", "precious", [N1])
    say("kubectl past restored a ConfigMap")


def external(cluster: Cluster) -> None:
    cluster.boot_control_planes([N1, N2])
    cluster.boot([N3])
    pki = share() / "pki"
    pki.mkdir()
    hosts = [f"IP:{node.address}" for node in NODES]
    authority = Authority(pki, "ca")
    authority.issue("server", *hosts)
    Authority(pki, "peer-ca").issue("peer", *hosts)
    for node in NODES:
        client, peer = (f"https://{node.address}:{port}" for port in (2379, 2380))
        urls = f"--listen-client-urls {client} --advertise-client-urls {client} --listen-peer-urls {peer}"
        urls += f" --initial-advertise-peer-urls {peer} --initial-cluster {initial_cluster(list(NODES))}"
        flags = " ".join(from_manual(PAGE, EXTERNAL_FLAGS).split())
        member = f"quorate serve --name {node.name} --data-dir /var/lib/quorate {urls} {flags}"
        node.run(f"cd /share/pki; setsid -f {member} < /dev/null &> /var/log/quorate.log")
    files = {"caFile": f"{PKI}/etcd/ca.crt", "certFile": f"{CLIENT}.crt", "keyFile": f"{CLIENT}.key"}
    N1.file(f"{PKI}/etcd").mkdir(parents=True)
    for source, target in zip([authority.certificate, *authority.issue("client")], files.values(), strict=True):
        shutil.copy(source, N1.file(target))
    wait_for_voters(list(NODES))
    cluster.init({"external": {"endpoints": [f"https://{node.address}:2379" for node in NODES], **files}})
    cluster.join_control_plane(N2)
    expect_writes(cluster, "joined", [N1, N2])
    restore_a_configmap(cluster)


def certificate_file(node: Node, name: str) -> bytes:
    return ssl.PEM_cert_to_DER_cert(node.file(f"{PKI}/etcd/{name}.crt").read_text())


def certificate_files(node: Node) -> dict[str, bytes]:
    return {name: certificate_file(node, name) for name in ("server", "peer", "healthcheck-client")}


def expect_renewed(node: Node, before: dict[str, bytes]) -> None:
    """Checks that the member's three certificates are new, and waits until it presents them on both ports."""
    expect(
        "the certificates that were not renewed", [], [name for name in before if certificate_file(node, name) == before[name]]
    )
    context = ssl.create_default_context(cafile=node.file(f"{PKI}/etcd/ca.crt"))
    context.load_cert_chain(node.file(f"{PKI}/etcd/peer.crt"), node.file(f"{PKI}/etcd/peer.key"))

    def check() -> None:
        for name, port in ("server", 2379), ("peer", 2380):
            with (
                socket.create_connection((node.address, port), timeout=10) as plain,
                context.wrap_socket(plain, server_hostname=node.address) as connection,
            ):
                if connection.getpeercert(binary_form=True) != certificate_file(node, name):
                    raise Failure(f"port {port} has the old one")

    wait_for(f"the renewed certificates on {node.name}", check)


def stacked(cluster: Cluster) -> None:
    cluster.boot_control_planes(list(NODES), "quorate")
    cluster.init(cluster.stacked_quorate())
    for node in N2, N3:
        cluster.join_control_plane(node)
    wait_for_voters(list(NODES))
    expect_writes(cluster, "joined", list(NODES))
    restore_a_configmap(cluster)
    before = certificate_files(N1)
    N1.run("kubeadm certs renew all")
    expect_renewed(N1, before)
    wait_for_voters(list(NODES))
    say("kubeadm certs renew")
    for remaining in [N1, N2], [N1]:
        leaving = NODES[len(remaining)]
        leaving.run("kubeadm reset -f")
        wait_for_voters(remaining)
        say(f"kubeadm reset on {leaving.name}")
    expect_writes(cluster, "alone", [N1])


def apply_upgrade(cluster: Cluster, flags: str) -> None:
    N1.run("kubectl wait --for=condition=Ready node --all --timeout=10m")
    # That check gives a Job 15 s to finish, which is too little on a busy machine.
    arguments = f"{cluster.version} --ignore-preflight-errors=CreateJob"
    N1.run(f"kubeadm upgrade plan {arguments}")
    N1.run(f"kubeadm upgrade apply {arguments} --yes {flags}")
    api_server = N1.file("/etc/kubernetes/manifests/kube-apiserver.yaml").read_text()
    expect_in("the API server's manifest", f"kube-apiserver:{cluster.version}", api_server)
    say(f"kubeadm upgrade apply {flags}")


def upgrade(cluster: Cluster) -> None:
    cluster.boot_control_planes([N1], "quorate")
    cluster.init(cluster.stacked_quorate(), cluster.older_version)
    expect_writes(cluster, "before", [N1])
    before = certificate_files(N1)
    apply_upgrade(cluster, from_manual(PAGE, "--etcd-upgrade=false"))
    N1.run(from_manual(PAGE, "for name in etcd-server etcd-peer etcd-healthcheck-client; do kubeadm certs renew $name; done"))
    expect_renewed(N1, before)
    expect_quorate(cluster, [N1])
    cluster.wait_for_value("before", "before", [N1])
    expect_writes(cluster, "after", [N1])


def name_quorate_in_kubeadm_config(cluster: Cluster) -> None:
    configuration = cluster.api("/api/v1/namespaces/kube-system/configmaps/kubeadm-config")["data"]["ClusterConfiguration"]
    image = "".join(f"    {name}: {value}\n" for name, value in cluster.stacked_quorate()["local"].items())
    patch = {"data": {"ClusterConfiguration": configuration.replace("  local:\n", f"  local:\n{image}")}}
    N1.run("kubectl -n kube-system patch configmap kubeadm-config --patch-file /dev/stdin", json.dumps(patch))


def take_over(cluster: Cluster, nodes: list[Node]) -> None:
    name_quorate_in_kubeadm_config(cluster)
    for node in nodes:
        node.run(from_manual(PAGE, f"mv {MANIFEST} /etc/kubernetes/"))

    def stopped() -> None:
        for node in nodes:
            expect(f"the exit status of pgrep on {node.name}", 1, node.attempt("pgrep -x etcd").returncode)

    wait_for("etcd to stop", stopped)
    for node in nodes:
        file = node.file("/etc/kubernetes/etcd.yaml")
        text = re.sub(r"image: .*", f"image: docker.io/quorate/etcd:{cluster.tag}", file.read_text())
        flags = rf"\1--initial-cluster={initial_cluster(nodes)}\n\1--take-over-etcd"
        file.write_text(re.sub(r"( +- )--initial-cluster=.*", flags, text))
        file.rename(node.file(MANIFEST))
    wait_for_voters(nodes)


def takeover(cluster: Cluster) -> None:
    cluster.boot_control_planes(list(NODES), "etcd", "quorate")
    cluster.init({"local": {}}, cluster.older_version)
    cluster.join_control_plane(N2)
    wait_for_voters([N1, N2])
    expect_writes(cluster, "on-etcd", [N1, N2])
    take_over(cluster, [N1, N2])
    cluster.wait_for_value("on-etcd", "on-etcd", [N1, N2])
    expect_quorate(cluster, [N1, N2])
    say("took over two etcd members")
    # Both commands take the image from kubeadm-config. This user also forgets --etcd-upgrade=false.
    cluster.join_control_plane(N3)
    wait_for_voters(list(NODES))
    before = certificate_files(N1)
    apply_upgrade(cluster, "")
    expect_renewed(N1, before)
    wait_for_voters(list(NODES))
    expect_quorate(cluster, list(NODES))
    cluster.wait_for_value("on-etcd", "on-etcd", list(NODES))
    expect_writes(cluster, "upgraded", list(NODES))
