"""What Helm makes of the chart, for a release `my` in the namespace `default`."""

import subprocess
from typing import Any

import yaml

# An object of Kubernetes: its schemas say what is in there, not Python's types.
Object = dict[str, Any]


def render(helm: str, chart: str, *more: str) -> tuple[list[Object], str]:
    """The objects, and the text that they came from."""
    command = [helm, "template", "my", chart, "--namespace", "default", *more]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise SystemExit(f"{' '.join(more)}: {done.stderr}")
    return [document for document in yaml.safe_load_all(done.stdout) if document], done.stdout


def only(objects: list[Object], kind: str) -> Object:
    """The one of this kind."""
    (found,) = [found for found in objects if found["kind"] == kind]
    return found
