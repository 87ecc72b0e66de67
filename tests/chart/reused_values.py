"""Checks that `helm upgrade --reuse-values` works from every release. Helm then uses the old release's defaults instead of
values.yaml. They are in released-values/, one file for each release.
"""

import pathlib
import shutil
import tempfile
from collections.abc import Iterator

import yaml

from rendered import Object, render

RELEASES = pathlib.Path(__file__).parent / "released-values"
# Each turns on a feature and leaves the rest to its defaults.
SETTINGS = (
    "replicaCount=3",
    "archive.url=s3://backups,metrics.enabled=true,metrics.prometheusRule.enabled=true",
    "archive.url=s3://backups,archive.keep=0,archive.proof.compare=false",
    "archive.url=s3://backups,archive.proof.enabled=false",
    "archive.url=s3://backups,archive.autoRestore=true,archive.encryption.existingSecret=key",
)


def leaves(values: Object, prefix: str = "") -> Object:
    """The values by their full names, such as archive.proof.size."""
    found: Object = {}
    for key, value in values.items():
        is_section = isinstance(value, dict) and value
        found |= leaves(value, f"{prefix}{key}.") if is_section else {prefix + key: value}
    return found


def faults_of_reused_values(helm: str, chart: str) -> Iterator[str]:
    """With a release's defaults, every value that was added since behaves as if it had its own default."""

    def read(file: pathlib.Path) -> Object:
        return leaves(yaml.safe_load(file.read_text()))

    current, added = (read(pathlib.Path(chart, name)) for name in ("values.yaml", "files/added-values.yaml"))
    cases = [("--set", settings) for settings in SETTINGS]
    cases += [("--values", str(file)) for file in sorted(pathlib.Path(chart, "ci").glob("*-values.yaml"))]
    releases = sorted(RELEASES.glob("*.yaml"))
    if not releases:
        yield f"{RELEASES} has no releases"
    for release in releases:
        for name in sorted(current.keys() - read(release).keys()):
            if (name, current[name]) not in added.items():
                yield f"{release.stem} lacks {name}, so files/added-values.yaml must have its default"
        with tempfile.TemporaryDirectory() as folder:
            reused = shutil.copytree(chart, f"{folder}/etcd")
            shutil.copy(release, f"{reused}/values.yaml")
            for case in cases:
                # A generated password would differ each time.
                words = (*case, "--set", "auth.rbac.rootPassword=a")
                if render(helm, reused, *words)[0] != render(helm, chart, "--values", str(release), *words)[0]:
                    yield f"with the defaults of {release.stem}, {case[1]} renders differently"
        print(f"the defaults of {release.stem}: {len(cases)} cases")
