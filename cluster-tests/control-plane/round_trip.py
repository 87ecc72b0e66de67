"""Seeded accidents, each undone by following the report of `kubectl past restore` literally.

Each seed deploys twin namespaces, and one of them has the accident. Apart from what the report announced, they must be equal
after the restore, after deploying the same manifests again, and after deploying the next version.

The programs come from the PATH; see scripts/lib/past.sh.
"""

import argparse
import json
import shlex
import signal
import sys
from contextlib import ExitStack
from pathlib import Path

import advice
from accidents import SOURCES, draw_accident
from advice import Fault
from api import Api
from drivers import VOLUMES, Drivers, State, cluster, of_kind, unfinished
from node import Node, say
from shop import make
from tenant import Tenant
from twins import comparable, differences, excuse, says


class RoundTrip:
    def __init__(self, node: Node, api: Api, seed: int, plugin: str) -> None:
        self.node, self.api, self.plugin = node, api, plugin
        self.hit, self.twin = (Drivers(api, Tenant(seed, is_twin)) for is_twin in [False, True])
        self.accident = draw_accident(self.hit.tenant)
        self.report = ""
        # The claims whose disks were destroyed before the report.
        self.lost: set[str] = set()

    def settle(self, drivers: Drivers) -> State:
        """Waits until no controller has anything left to do."""
        state: State = {}

        def is_settled() -> bool:
            nonlocal state
            state = drivers.run_all()
            # The types are read one by one, and the drivers might just have written. A second look rules out both.
            return not any(unfinished(state, drivers.is_slow)) and drivers.observe() == state

        try:
            self.node.wait_for("the controllers", is_settled)
        except AssertionError as error:
            error.add_note(f"unfinished in {drivers.tenant.name}: {list(unfinished(state, drivers.is_slow))}")
            raise
        return state

    def wait_for_garbage_collector(self) -> None:
        """It looks for new types every 30 seconds, and never collects the dependents of a type that it has missed."""
        tenant = self.hit.tenant
        databases = f"/apis/{tenant.group}/v1{f'/namespaces/{tenant.name}' * tenant.is_database_namespaced}/databases"
        assert self.api.request("POST", databases, make(f"{tenant.group}/v1", "Database", "probe"))
        # Only a garbage collector that watches the type removes this finalizer.
        self.api.request("DELETE", f"{databases}/probe", {"propagationPolicy": "Foreground"})
        self.node.wait_for("the garbage collector", lambda: not self.api.request("GET", f"{databases}/probe"))

    def prepare(self) -> None:
        self.node.compact()
        for drivers in [self.hit, self.twin]:
            drivers.tenant.create(self.node)
            self.settle(drivers)
            self.node.run(drivers.tenant.deploy(self.node, 2))
        if self.accident.kind == "definition":
            self.wait_for_garbage_collector()
        unequal = self.compare()
        assert not unequal, f"the twins differ before the accident:\n{unequal}"

    def signal_controllers(self, number: signal.Signals) -> None:
        self.node.processes["kube-controller-manager"].send_signal(number)

    def have_accident(self) -> None:
        accident, claims = self.accident, of_kind(self.hit.observe(), "PersistentVolumeClaim")
        self.node.etcdctl("snapshot save before.db")
        self.hit.is_slow = accident.is_noticed_early
        if accident.is_noticed_at_once:
            self.signal_controllers(signal.SIGSTOP)
        for command in accident.commands:
            say(command)
            self.node.run(command)
        if not accident.is_noticed_at_once:
            self.settle(self.hit)
        self.lost = {it["metadata"]["name"] for it in claims if it["spec"]["volumeName"] not in self.hit.disks}
        self.node.etcdctl("snapshot save after.db")
        if SOURCES[accident.source]:
            self.node.compact()

    def ask(self) -> None:
        arguments = f"restore {self.accident.objects} --show-secrets {SOURCES[self.accident.source]}"
        done = self.node.attempt(f"{self.plugin} --host-root {self.node.root} {arguments} > restored.yaml")
        if "add --include=conflicts" in done.stderr:
            # A StatefulSet has replaced the deleted claim, and only the administrator knows that the new disk is empty.
            if any(command.startswith("kubectl delete pvc") for command in advice.commands(done.stderr)):
                raise Fault(f"the commands delete a claim without being asked to:\n{done.stderr}")
            arguments += " --include=conflicts"
            done = self.node.attempt(f"{self.plugin} --host-root {self.node.root} {arguments} > restored.yaml")
        self.report = done.stderr
        say(f"kubectl past {arguments}\n{self.report}")
        if done.returncode != 0:
            raise Fault(f"restore exited with {done.returncode}")
        for claim in of_kind(self.twin.observe(), "PersistentVolumeClaim"):
            name = claim["metadata"]["name"]
            if says(self.report, name, "gets an empty disk") != (name in self.lost):
                raise Fault(
                    f"the report is wrong about the disk of {name}, which {'is gone' if name in self.lost else 'exists'}"
                )

    def follow_advice(self) -> None:
        created = self.hit.generated["StatefulSet/db-server"]
        commands = advice.commands(self.report)
        # The commands that save disks must come first. Then the rest of the cluster catches up.
        while commands and '"Retain"' in commands[0]:
            advice.follow(self.node, commands.pop(0))
        self.signal_controllers(signal.SIGCONT)
        self.hit.is_slow = False
        for command in commands:
            self.hit.run_all()
            advice.follow(self.node, command, lambda: self.hit.run_storage(self.hit.observe()))
        self.settle(self.hit)
        is_recreated = self.hit.generated["StatefulSet/db-server"] > created
        if is_recreated and not says(self.report, "db-server", "(?i)database"):
            raise Fault("the report doesn't say that it leaves sts/db-server to the database's operator")

    def compare(self) -> str:
        expected, found = (comparable(drivers, self.settle(drivers)) for drivers in [self.twin, self.hit])
        excuse(expected, found, self.report.replace(self.hit.tenant.name, "NAME"), self.lost)
        return "\n".join(differences(expected, found))

    def check(self, when: str) -> None:
        if unequal := self.compare():
            raise Fault(f"the namespace differs from its twin {when}:\n{unequal}")

    def play(self) -> None:
        tenant, accident = self.hit.tenant, self.accident
        speed = "at once" if accident.is_noticed_at_once else "early" if accident.is_noticed_early else "late"
        say(f"Seed {tenant.seed}: a deleted {accident.kind}, noticed {speed}, and restored from {accident.source}.")
        self.prepare()
        self.have_accident()
        self.ask()
        self.follow_advice()
        self.check("after the restore")
        for version, when in [(2, "after the same manifests"), (3, "after the next version")]:
            self.node.run(self.twin.tenant.deploy(self.node, version))
            advice.follow(self.node, tenant.deploy(self.node, version))
            self.check(when)
        say(f"Seed {tenant.seed} passed. Disks that were beyond saving: {len(self.lost)} of {len(self.twin.disks)}.")

    def clean_up(self) -> None:
        """Only the chosen addresses and ports must be free before the next seed."""
        self.signal_controllers(signal.SIGCONT)
        for drivers in [self.hit, self.twin]:
            self.api.request("DELETE", f"{drivers.core}/services")
            for volume in of_kind(drivers.observe(), "PersistentVolume"):
                self.api.request("DELETE", f"{VOLUMES}/{volume['metadata']['name']}")
                self.api.request("PATCH", f"{VOLUMES}/{volume['metadata']['name']}", {"metadata": {"finalizers": None}})
            self.api.request("DELETE", f"/api/v1/namespaces/{drivers.tenant.name}")
            self.api.request("DELETE", f"/apis/apiextensions.k8s.io/v1/customresourcedefinitions/{drivers.tenant.definition}")
        self.api.request("DELETE", "/apis/rbac.authorization.k8s.io/v1/clusterroles?labelSelector=app")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path)
    parser.add_argument("ip")
    parser.add_argument("seeds", type=int, nargs="+")
    parser.add_argument(
        "--faulty", nargs=2, action="append", default=[], metavar=("PROGRAM", "SEED"), help="must fail that seed"
    )
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    with ExitStack() as cleanup:
        node = Node(options.directory, options.ip, cleanup)
        node.start()
        node.run("kubectl create -f -", "\n".join(map(json.dumps, cluster())))
        api = Api(node)
        for seed in options.seeds:
            trip = RoundTrip(node, api, seed, "kubectl past")
            trip.play()
            trip.clean_up()
        for program, seed in options.faulty:
            trip = RoundTrip(node, api, int(seed), f"{shlex.quote(program)} past")
            try:
                trip.play()
            except Fault as fault:
                say(f"{Path(program).name} failed, as it must: {fault}")
            else:
                sys.exit(f"{program} passed seed {seed}, so the checks miss its faults")
            trip.clean_up()


if __name__ == "__main__":
    main()
