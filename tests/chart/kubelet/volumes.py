"""The volumes of a pod: empty, or with what a secret says. Its claim alone outlives it."""

import pathlib
from collections.abc import Mapping

from rendered import Object

# What pods have in their service account's folder, under a name that no template has.
SERVICE_ACCOUNT = "service account"


def make(
    template: Object, claims: Mapping[str, pathlib.Path], folder: pathlib.Path, secrets: Mapping[str, Mapping[str, str]]
) -> dict[str, pathlib.Path]:
    """By name, where they are: in `folder`, but for the claims."""
    volumes = dict(claims)
    for path in volumes.values():
        path.mkdir(parents=True, exist_ok=True)
    contents = {SERVICE_ACCOUNT: secrets[SERVICE_ACCOUNT]}
    for volume in template["spec"]["volumes"]:
        match volume:
            case {"emptyDir": _}:
                contents[volume["name"]] = {}
            case {"secret": {"secretName": secret}}:
                contents[volume["name"]] = secrets[secret]
            case _:
                raise NotImplementedError(volume)
    for name, files in contents.items():
        volumes[name] = folder / name
        volumes[name].mkdir(parents=True)
        for file, text in files.items():
            (volumes[name] / file).write_text(text)
    return volumes
