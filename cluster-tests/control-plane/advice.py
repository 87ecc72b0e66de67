"""Follows the report of `kubectl past restore` literally."""

import re
from collections.abc import Callable

from node import Node


class Fault(AssertionError):
    """The advice failed or had the wrong result. Any other error means that the test itself is broken."""


def commands(report: str) -> list[str]:
    """The listed commands, for output that was saved as restored.yaml."""
    return [re.sub(r"\bFILE\b", "restored.yaml", line) for line in re.findall(r"^  ((?:kubectl|helm) .*)", report, re.M)]


def follow(node: Node, command: str, meanwhile: Callable[[], object] = lambda: None) -> None:
    """A command must succeed, unless its comment says that it might not."""
    status, output = node.attend(command, meanwhile)
    if status != 0 and not re.search(r"  # (if |.*expected)", command):
        errors = [line for line in output.splitlines(True) if not re.search(r" (created|configured|unchanged)$", line)]
        raise Fault(f"this command failed: {command}\n{''.join(errors)[-3000:]}")
