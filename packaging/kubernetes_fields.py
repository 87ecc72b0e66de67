"""Derives src/commands/kubectl/kubernetes/fields.txt and its fixtures from Kubernetes' published Go modules.

For a new release of Kubernetes, add it to RELEASES and run `python3 packaging/kubernetes_fields.py`. It needs Go.

The .proto files give each field's number and type. The tags in the Go source say how it appears in JSON.
"""

import io
import json
import re
import subprocess
import tarfile
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
# Newest first. Old releases stay, because an object keeps its fields until it is written again.
RELEASES = ["0.38.0", "0.37.2", "0.36.6", "0.35.4", "0.34.3", "0.33.4", "0.32.9", "0.31.14", "0.30.14"]
MODULES = ["api", "apimachinery", "apiextensions-apiserver", "kube-aggregator"]
# Kubernetes 1.38 moved the types of CustomResourceDefinitions into this module.
MODULES_SINCE_1_38 = ["apiextensions-api"]
# These only add the numbers of retired fields.
OLD_RELEASES = ["0.29.15", "0.28.15", "0.27.4", "0.26.9", "0.25.4", "0.24.3"]
OLD_RELEASES += ["0.23.16", "0.22.5", "0.21.1", "0.20.6", "0.17.5"]
OLD_MODULES = ["api", "apimachinery"]
# Retired before Kubernetes 1.17, the first release with a module version: `initializers` and `fields`.
OLDEST_FIELDS = [("meta.k8s.io/v1 ObjectMeta", 16), ("meta.k8s.io/v1 ManagedFieldsEntry", 5)]
# These have a JSON form of their own, which src/commands/kubectl/kubernetes/protobuf.rs knows.
SPECIAL = {"Time", "MicroTime", "Duration", "Quantity", "IntOrString", "RawExtension", "FieldsV1", "JSON"}
SCALARS = {"string", "bytes", "bool", "int32", "int64", "double"}

HEADER = """\
# The fields of Kubernetes' objects. Written by packaging/kubernetes_fields.py, from k8s.io v{} to v{}.
# A message is `API_VERSION NAME`. A field is `NUMBER JSON_NAME TYPE FLAGS`; see src/commands/kubectl/kubernetes/schema.rs.
"""


@dataclass(frozen=True)
class Field:
    name: str
    # "[]" for a list, "{}" for a map.
    shape: str
    type: str
    omits_zero: bool
    is_null_if_absent: bool
    keys: tuple[str, ...]


Message = dict[int, Field]


def download(module: str, release: str) -> Path:
    command = ["go", "mod", "download", "-json", f"k8s.io/{module}@v{release}"]
    return Path(json.loads(subprocess.run(command, cwd="/", check=True, stdout=subprocess.PIPE).stdout)["Dir"])


def modules_of(release: str) -> list[str]:
    if release in OLD_RELEASES:
        return OLD_MODULES
    return MODULES + MODULES_SINCE_1_38 if int(release.split(".")[1]) >= 38 else MODULES


def go_structs(package: Path) -> dict[str, dict[int, tuple[str, str]]]:
    """The Go type and the tags of each struct's fields, by their protobuf numbers."""
    source = "\n".join(file.read_text() for file in sorted(package.glob("*.go")) if not file.name.endswith("_test.go"))
    structs = {}
    for name, body in re.findall(r"^type (\w+) struct \{\n(.*?)^\}", source, re.M | re.S):
        fields = re.findall(r'^\t(?:\w+\s+)?([^\s/]+)\s+`(.*protobuf:"\w*,(\d+).*)`', body, re.M)
        structs[name] = {int(number): (go_type, tags) for go_type, tags, number in fields}
    return structs


def api_version(package: Path) -> str | None:
    register = package / "register.go"
    group = re.search(r'GroupName\s+= "(.*)"', register.read_text()) if register.exists() else None
    return f"{group[1]}/{package.name}".lstrip("/") if group else None


def field(proto_name: str, label: str, proto_type: str, comments: str, go: tuple[str, str]) -> Field:
    go_type, tags = go
    tag = dict(re.findall(r'(\w+):"([^"]*)"', tags))
    name, *options = tag.get("json", proto_name).split(",")
    shape = "{}" if label.startswith("map") else "[]" if label == "repeated" else ""
    is_nullable = go_type.startswith("*") or bool(shape) or proto_type == "bytes"
    is_plain_scalar = proto_type in SCALARS and not shape and not go_type.startswith("*")
    keys = [*filter(None, [tag.get("patchMergeKey")]), *re.findall(r"\+listMapKey=(\w+)", comments)]
    return Field(
        name=name or "-",
        shape=shape,
        type=proto_type,
        omits_zero="omitzero" in options or (is_plain_scalar and "omitempty" in options),
        is_null_if_absent=is_nullable and bool(name) and "json" in tag and "omitempty" not in options,
        keys=tuple(dict.fromkeys(keys)) if shape == "[]" else (),
    )


def messages(release: str) -> Iterator[tuple[str, Message]]:
    """Every message of a release, under the name `API_VERSION NAME`."""
    packages = {}
    for module in modules_of(release):
        for proto in sorted(download(module, release).rglob("generated.proto")):
            name = re.search(r"^package (.*);", proto.read_text(), re.M)
            version = api_version(proto.parent)
            if name and version and not {"examples", "testapigroup"} & set(proto.parts):
                packages[name[1]] = (version, proto)
    for own, (version, proto) in packages.items():
        structs = go_structs(proto.parent)
        for name, body in re.findall(r"^message (\w+) \{\n(.*?)^\}", proto.read_text(), re.M | re.S):
            fields = {}
            pattern = r"((?:  //.*\n)*)  (optional|repeated|map<\w+,) ([\w.]+)>? (\w+) = (\d+)"
            for comments, label, written, proto_name, number in re.findall(pattern, body):
                package, _, short = written.lstrip(".").rpartition(".")
                full = short if short in SCALARS | SPECIAL else f"{packages.get(package or own, ['?'])[0]} {short}"
                # A Go slice with a name of its own is a message with one list, and that has no tags.
                untagged = 'json:""' if name not in structs and proto_name == "items" else ""
                go = structs.get(name, {}).get(int(number), ("", untagged))
                fields[int(number)] = field(proto_name, label, full, comments, go)
            is_list = name.endswith("List") and 1 in fields and fields[1].type.endswith(" ListMeta")
            if not is_list and name not in SPECIAL:
                yield f"{version} {name}", fields


def merged() -> dict[str, Message]:
    """All releases in one table. If a number changed its meaning, the newest release wins."""
    table: dict[str, Message] = {}
    for release in RELEASES:
        for name, fields in messages(release):
            known = table.setdefault(name, fields)
            # A field that only some releases have must not appear in objects of the others.
            for number in known.keys() ^ fields.keys():
                known[number] = replace((fields | known)[number], is_null_if_absent=False)
    return table


def add_retired(table: dict[str, Message]) -> None:
    """Adds the fields that only old releases wrote. An object keeps them until it is written again."""
    retired = set(OLDEST_FIELDS)
    for release in OLD_RELEASES:
        old = dict(messages(release))
        for name in old.keys() & table.keys():
            retired |= {(name, number) for number in old[name]}
            # A field's message can be replaced with one that has another name and fewer fields.
            for number in old[name].keys() & table[name].keys():
                then, now = old[name][number].type, table[name][number].type
                retired |= {(now, inner) for inner in old.get(then, {}) if now in table}
    for name, number in retired:
        table[name].setdefault(number, Field("-", "", "retired", False, False, ()))


def lines(table: dict[str, Message]) -> Iterator[str]:
    for name, fields in sorted(table.items()):
        version = name.split()[0]
        yield name
        for number, one in sorted(fields.items()):
            written = one.type.removeprefix(version + " ").replace("meta.k8s.io/v1 ", "meta ").replace(" ", ".")
            flags = ["omit"] * one.omits_zero + ["null"] * one.is_null_if_absent + [f"key={key}" for key in one.keys]
            yield " ".join(["", str(number), one.name, one.shape + written, *flags])


def pack_fixtures(archive: Path, releases: list[str], modules: list[str], patterns: list[str]) -> None:
    """Each release's own test data: every kind with all fields set, as protobuf and as YAML."""
    with tarfile.open(archive, "w:xz", format=tarfile.GNU_FORMAT, preset=9) as tar:
        for release in releases:
            files = [file for module in modules for file in download(module, release).glob("**/testdata/HEAD/*")]
            for file in sorted(file for file in files if any(map(file.match, patterns))):
                entry = tarfile.TarInfo(f"1.{release.split('.')[1]}/{file.name}")
                entry.size = file.stat().st_size
                tar.addfile(entry, io.BytesIO(file.read_bytes()))


if __name__ == "__main__":
    all_fields = merged()
    add_retired(all_fields)
    text = HEADER.format(RELEASES[-1], RELEASES[0]) + "".join(line + "\n" for line in lines(all_fields))
    (ROOT / "src/commands/kubectl/kubernetes/fields.txt").write_text(text)
    pack_fixtures(ROOT / "tests/data/kubernetes/fixtures.tar.xz", RELEASES, MODULES, ["*.pb", "*.yaml"])
    pack_fixtures(ROOT / "tests/data/kubernetes/old_fixtures.tar.xz", OLD_RELEASES, ["api"], ["*.v1.*.pb"])
