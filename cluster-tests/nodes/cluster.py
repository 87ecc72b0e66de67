"""A Kubernetes cluster that kubeadm sets up on the nodes."""

import json
import os
import re
import shutil
import ssl
import urllib.request
from pathlib import Path
from typing import Any

from images import make_image
from lab import N1, NODES, Failure, Node, expect, in_parallel, run, say, share, wait_for, work

PKI = "/etc/kubernetes/pki"
# The reserved domain can't be resolved, so a missing image is never pulled from anywhere.
REGISTRY = "lab.invalid"
CONTROL_PLANE = ["kube-apiserver", "kube-controller-manager", "kube-scheduler"]


def installed(name: str) -> Path:
    path = shutil.which(name)
    if path is None:
        raise Failure(f"{name} is not on the PATH")
    return Path(path)


class Cluster:
    def __init__(self) -> None:
        self.programs = Path(os.environ["LAB_PROGRAMS"])
        self.version = run(self.programs / "conda/bin/kubeadm", "version", "-o", "short").strip()
        # The same programs under the previous patch version, so that kubeadm has something to upgrade.
        minor, patch = self.version.rsplit(".", 1)
        self.older_version = f"{minor}.{int(patch) - 1}"
        [self.image] = (work().parent / "current").glob("quorate-*-image-amd64.tar")
        self.tag = self.image.name.removeprefix("quorate-").removesuffix("-image-amd64.tar")
        self.join_command = ""
        self.certificate_key = ""

    def fill_share(self) -> None:
        """Puts the images and Quorate's programs where the nodes can see them."""
        for name in "images", "bin":
            (share() / name).mkdir()
        conda = self.programs / "conda/bin"
        flags = ["--kubernetes-version", self.version, "--image-repository", REGISTRY]
        tags = {Path(tag).name.split(":")[0]: tag for tag in run(conda / "kubeadm", "config", "images", "list", *flags).split()}
        for name in CONTROL_PLANE:
            make_image(name, [tags[name], f"{REGISTRY}/{name}:{self.older_version}"], conda / name, [], [])
        make_image("coredns", [tags["coredns"]], conda / "coredns", ["coredns"], [])
        make_image("etcd", [tags["etcd"]], installed("etcd"), [], [])
        # `kubeadm upgrade` runs the pause image with -v, and expects it to exit.
        pause = ["sh", "-c", '[ "$0" = -v ] || exec sleep 2147483647']
        make_image("pause", [tags["pause"]], self.programs / "debian/usr/bin/busybox", pause, ["sh", "sleep"])
        (share() / "pause-image").write_text(tags["pause"])
        shutil.copy(self.image, share() / "images/quorate.tar")
        [previous] = (work().parent / "previous").glob("quorate-*-image-amd64.tar")
        shutil.copy(previous, share() / "images/previous.tar")
        shutil.copy(self.image.with_name("quorate"), share() / "bin")
        for name in "etcdctl", "kubectl-past":
            (share() / "bin" / name).symlink_to("quorate")

    def boot(self, nodes: list[Node], *images: str) -> None:
        def one(node: Node) -> None:
            node.power_on()
            for image in "pause", *images:
                node.run(f"ctr -n k8s.io images import /share/images/{image}.tar")

        in_parallel(one, nodes)

    def boot_control_planes(self, nodes: list[Node], *images: str) -> None:
        self.boot(nodes, *CONTROL_PLANE, "coredns", *images)

    def stacked_quorate(self) -> dict[str, Any]:
        return {"local": {"imageRepository": "docker.io/quorate", "imageTag": self.tag}}

    def init(self, etcd: dict[str, Any], version: str | None = None) -> None:
        """Runs `kubeadm init` on the first node, with this `etcd` section."""
        kubeadm = "kubeadm.k8s.io/v1beta4"
        # On a busy machine, a controller would lose its lease and exit, and DNS would go stale.
        lease = {"leader-elect-lease-duration": "60s", "leader-elect-renew-deadline": "50s"}
        patient = {"extraArgs": [{"name": name, "value": value} for name, value in lease.items()]}
        documents = [
            {"apiVersion": kubeadm, "kind": "InitConfiguration", "nodeRegistration": {"taints": []}},
            {
                "apiVersion": "kubelet.config.k8s.io/v1beta1",
                "kind": "KubeletConfiguration",
                "cgroupDriver": "cgroupfs",
                "oomScoreAdj": 0,
                "imageGCHighThresholdPercent": 100,
                "evictionHard": {"nodefs.available": "0%", "imagefs.available": "0%", "nodefs.inodesFree": "0%"},
            },
            {
                "apiVersion": kubeadm,
                "kind": "ClusterConfiguration",
                "kubernetesVersion": version or self.version,
                "imageRepository": REGISTRY,
                "controlPlaneEndpoint": f"{N1.address}:6443",
                "networking": {"podSubnet": "10.244.0.0/16"},
                "proxy": {"disabled": True},
                "controllerManager": patient,
                "scheduler": patient,
                "etcd": etcd,
            },
        ]
        N1.file("/root/kubeadm.yaml").write_text("\n---\n".join(json.dumps(document) for document in documents))
        printed = N1.run("kubeadm init --config /root/kubeadm.yaml --upload-certs").replace("\\\n", " ")
        self.join_command = re.findall(r"kubeadm join .*sha256:\w+", printed)[0]
        self.certificate_key = re.findall(r"--certificate-key (\w+)", printed)[0]
        say("kubeadm init")

    def start_dns(self, cached_namespaces: list[str]) -> None:
        """Most clusters cache names for 30 s. That slows every restart of a pod, so only some namespaces do it here."""
        zones = " ".join(f"{name}.svc.cluster.local" for name in cached_namespaces)
        cache = f"cache 30 in-addr.arpa {zones}" if zones else ""
        # conda-forge's CoreDNS is older than kubeadm's Corefile. This one forwards nothing.
        kubernetes = "kubernetes cluster.local in-addr.arpa ip6.arpa {\n pods insecure\n ttl 30\n}"
        corefile = f".:53 {{\nerrors\nhealth\nready\n{kubernetes}\n{cache}\nloadbalance\n}}\n"
        patch = json.dumps({"data": {"Corefile": corefile}})
        N1.run("kubectl -n kube-system patch configmap coredns --patch-file /dev/stdin", patch)
        N1.run("kubectl -n kube-system scale deployment coredns --replicas=1")
        N1.run("kubectl -n kube-system delete pod -l k8s-app=kube-dns")
        N1.run("kubectl -n kube-system rollout status deployment/coredns")

    def join_control_plane(self, node: Node) -> None:
        node.run(f"{self.join_command} --control-plane --certificate-key {self.certificate_key}")
        say(f"kubeadm join --control-plane on {node.name}")

    def join_worker(self, node: Node) -> None:
        node.run(self.join_command)
        # For kube-proxy.
        shutil.copy(N1.file("/etc/kubernetes/admin.conf"), node.file("/etc/kubernetes/admin.conf"))

    def start_for_charts(self, cached_namespaces: list[str]) -> None:
        """One control plane on Quorate and two workers. All three run pods, and have empty local volumes."""
        self.boot_control_planes([N1], "quorate", "previous")
        self.boot(list(NODES[1:]), "quorate", "previous")
        self.init(self.stacked_quorate())
        # DNS starts before the workers join, so that it survives the loss of one.
        self.start_dns(cached_namespaces)
        in_parallel(self.join_worker, NODES[1:])
        storage_class = {
            "apiVersion": "storage.k8s.io/v1",
            "kind": "StorageClass",
            "metadata": {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
            "provisioner": "kubernetes.io/no-provisioner",
            "volumeBindingMode": "WaitForFirstConsumer",
        }
        self.create(storage_class)
        for node in NODES:
            self.offer_volumes(node, 30)
        N1.run("kubectl wait --for=condition=Ready node --all --timeout=10m")
        say("two workers joined")

    def offer_volumes(self, node: Node, count: int) -> None:
        for number in range(count):
            path = f"/volumes/{number}"
            node.file(path).mkdir(parents=True)
            self.offer_volume(f"{node.name}-{number}", path, [node], "local", "ReadWriteOnce")

    def offer_volume(self, name: str, path: str, nodes: list[Node], storage_class: str, access: str) -> None:
        """The volume is of type `local`, because `hostPath` ignores `fsGroup`."""
        where = {"key": "kubernetes.io/hostname", "operator": "In", "values": [node.name for node in nodes]}
        spec = {
            "capacity": {"storage": "16Gi"},
            "accessModes": [access],
            "storageClassName": storage_class,
            "local": {"path": path},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [where]}]}},
        }
        self.api("/api/v1/persistentvolumes", {"metadata": {"name": name}, "spec": spec})

    def create(self, manifest: dict[str, Any]) -> None:
        N1.run("kubectl create -f -", json.dumps(manifest))

    def api(self, path: str, posted: object = None, node: Node = N1) -> Any:
        """Asks a node's API server. This costs far less than kubectl, which matters in a loop."""
        context = ssl.create_default_context(cafile=node.file(f"{PKI}/ca.crt"))
        client = f"{PKI}/apiserver-kubelet-client"
        context.load_cert_chain(node.file(f"{client}.crt"), node.file(f"{client}.key"))
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context))
        body = None if posted is None else json.dumps(posted).encode()
        request = urllib.request.Request(f"https://{node.address}:6443{path}", body, {"Content-Type": "application/json"})
        with opener.open(request, timeout=60) as response:
            return json.load(response)

    def wait_for_value(self, name: str, value: str, nodes: list[Node]) -> None:
        """Waits until each node's API server is up and returns the ConfigMap, which has one key named `value`."""

        def check() -> None:
            for node in nodes:
                found = self.api(f"/api/v1/namespaces/default/configmaps/{name}", node=node)
                expect(f"the ConfigMap {name} on {node.name}", {"value": value}, found["data"])

        wait_for("the API servers", check)
