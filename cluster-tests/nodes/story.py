"""Runs scenarios on real Kubernetes nodes. `scripts/test nodes` prepares the directory and starts this."""

import argparse
import os
import shutil
import signal
import subprocess
import sys
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import chart_backups
import chart_disruptions
import chart_recipes
import control_planes
import lab
from cluster import Cluster
from release import Release

# Each of these has a lab to itself.
CONTROL_PLANES: dict[str, Callable[[Cluster], None]] = {
    "external": control_planes.external,
    "stacked": control_planes.stacked,
    "upgrade": control_planes.upgrade,
    "takeover": control_planes.takeover,
}
# These share one cluster. They mostly wait, so several run at a time, and the longest start first.
CHARTS: dict[str, Callable[[Release], None]] = {
    "tls": chart_disruptions.tls,
    "lost-majority": chart_recipes.lost_majority,
    "archive": chart_backups.archive,
    "disruptions": chart_disruptions.disruptions,
    "scaling": chart_disruptions.scaling,
    "snapshots": chart_backups.snapshots,
    "peer-tls": chart_recipes.peer_tls,
    "previous-release": chart_disruptions.previous_release,
    "reinstall": chart_recipes.reinstall,
}
CHARTS_AT_A_TIME = 3
# These disturb whole nodes of that cluster, so they run afterward, one at a time.
CHARTS_ALONE: dict[str, Callable[[Release], None]] = {
    "drain": chart_disruptions.drain,
    "dead-node": chart_disruptions.dead_node,
    "read-replica": chart_disruptions.read_replica,
}
SCENARIOS = [*CONTROL_PLANES, *CHARTS, *CHARTS_ALONE]


def play(name: str, action: Callable[[], None]) -> bool:
    lab.current.scenario = name
    try:
        action()
    except Exception:
        lab.say(f"FAILED, see {lab.work()}/logs/{name}.log\n{traceback.format_exc()}")
        return False
    lab.say("passed")
    return True


def play_chart(cluster: Cluster, name: str) -> bool:
    def action() -> None:
        release = Release(cluster, name)
        try:
            (CHARTS | CHARTS_ALONE)[name](release)
        except Exception:
            release.describe()
            raise
        finally:
            release.remove()

    return play(name, action)


def inside_lab(names: list[str]) -> bool:
    cluster = Cluster()
    cluster.fill_share()
    if names[0] in CONTROL_PLANES:
        return play(names[0], lambda: CONTROL_PLANES[names[0]](cluster))
    cluster.start_for_charts(cached_namespaces=["tls"])
    with ThreadPoolExecutor(CHARTS_AT_A_TIME) as pool:
        passed = list(pool.map(lambda name: play_chart(cluster, name), [name for name in names if name in CHARTS]))
    passed += [play_chart(cluster, name) for name in names if name in CHARTS_ALONE]
    return all(passed)


def in_new_lab(work: Path, names: list[str]) -> bool:
    """The lab has its own session, so no signal interrupts its cleanup. It ends when its stdin is closed."""
    shutil.rmtree(work / "logs", ignore_errors=True)
    command = [str(lab.HERE / "lab.sh"), "run", sys.executable, "-B", __file__, "--inside-lab", str(work.parent), *names]
    environment = {**os.environ, "LAB_WORK": str(work)}
    process = subprocess.Popen(command, stdin=subprocess.PIPE, env=environment, start_new_session=True)
    try:
        return process.wait() == 0
    finally:
        process.communicate()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--inside-lab", action="store_true", help=argparse.SUPPRESS)
    parser.add_argument("directory", type=Path, help="has the releases in current/ and previous/, and receives the logs")
    parser.add_argument("scenarios", nargs="*", help=f"the default is all of them: {' '.join(SCENARIOS)}")
    arguments = parser.parse_args()
    if unknown := sorted(set(arguments.scenarios) - set(SCENARIOS)):
        parser.error(f"unknown scenario {unknown[0]}; choose from: {' '.join(SCENARIOS)}")
    names = [name for name in SCENARIOS if name in (arguments.scenarios or SCENARIOS)]
    if arguments.inside_lab:
        return 0 if inside_lab(names) else 1
    for number in signal.SIGINT, signal.SIGTERM, signal.SIGHUP:
        signal.signal(number, lambda received, _: sys.exit(128 + received))
    labs = {name: [name] for name in names if name in CONTROL_PLANES}
    if charts := [name for name in names if name not in CONTROL_PLANES]:
        labs["chart"] = charts
    failed = [name for name, scenarios in labs.items() if not in_new_lab(arguments.directory.resolve() / name, scenarios)]
    print(f"failed: {', '.join(failed)}" if failed else f"passed: {' '.join(names)}")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
