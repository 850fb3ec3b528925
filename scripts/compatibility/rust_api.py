"""rust_api.py OLD NEW: compares two folders of rustdoc's JSON with cargo-semver-checks, and then what it ignores: signatures and trait implementations."""

import json
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from common import LIBRARY_RECORDS, report

Json = dict[str, Any]
# Where a type or trait is defined, from the name of its crate on. It changes when code moves.
Definition = tuple[str, ...]

GENERATED = re.compile(r"/out/[^/]+\.rs$")
APP_LAYER = "sdk/rust/src/app/"
# prost derives these only while all fields of a message have them.
DEPEND_ON_FIELDS = {"Copy", "Eq", "Hash"}
# Derives add these, and no stable code can name them.
COMPILER_TRAITS = {"StructuralPartialEq", "TrivialClone"}
STANDARD_CRATES = {"alloc", "core", "std"}
TYPE_KINDS = {"struct", "enum", "union", "trait", "type_alias"}


def allow_growth(crate: Json) -> None:
    """Marks what may grow as `#[non_exhaustive]`, so that the tool's rules can stay on for everything else."""
    index = crate["index"]
    for item in index.values():
        file = (item["span"] or {}).get("filename", "")
        [(kind, inner)] = item["inner"].items()
        is_generated = GENERATED.search(file) is not None
        if is_generated and kind in ("struct", "enum"):
            item["attrs"].append("non_exhaustive")
            traits = {id: index[str(id)]["inner"]["impl"]["trait"] for id in inner["impls"]}
            inner["impls"] = [id for id, trait in traits.items() if not trait or last_segment(trait["path"]) not in DEPEND_ON_FIELDS]
        elif is_generated and kind == "trait":
            # A service gains calls. One that returns a stream comes with an associated type.
            for member in inner["items"]:
                index[str(member)]["inner"].get("function", {})["has_body"] = True
                index[str(member)]["inner"].get("assoc_type", {})["type"] = {"tuple": []}
        elif kind == "struct" and APP_LAYER in file and item["name"] in LIBRARY_RECORDS:
            item["attrs"].append("non_exhaustive")


def last_segment(path: str) -> str:
    return path.rpartition("::")[2]


def references(value: Any) -> Iterator[Json]:
    """The types and traits that a piece of rustdoc's JSON names."""
    if isinstance(value, dict):
        if "id" in value and "path" in value:
            yield value
        value = list(value.values())
    if isinstance(value, list):
        for part in value:
            yield from references(part)


class Crate:
    """What a crate makes public, by path: the types of its functions, fields, constants and aliases, and the definitions of its types."""

    def __init__(self, crate: Json) -> None:
        self.index, self.paths = crate["index"], crate["paths"]
        self.exports: dict[str, Definition] = {}
        root = self.index[str(crate["root"])]
        self.signatures = dict(self.members(root["name"], root, ()))

    def definition(self, reference: Json) -> Definition:
        known = self.paths.get(str(reference["id"]))
        return tuple(known["path"]) if known else ("", last_segment(reference["path"]))

    def export(self, path: str, id: int | None) -> None:
        if (known := self.paths.get(str(id))) and known["kind"] in TYPE_KINDS:
            self.exports[path] = tuple(known["path"])

    def members(self, path: str, owner: Json, ancestors: tuple[int, ...]) -> Iterator[tuple[str, Any]]:
        [(owner_kind, inner)] = owner["inner"].items()
        ids = inner.get("items", []) + inner.get("variants", []) + inner.get("impls", [])
        if isinstance(inner.get("kind"), dict):
            [fields] = inner["kind"].values()
            ids += fields["fields"] if isinstance(fields, dict) else fields
        for item in (self.index[str(id)] for id in ids if id is not None):
            [(kind, body)] = item["inner"].items()
            if kind == "impl":
                if body["trait"] is None:
                    yield from self.members(path, item, ancestors)
            elif "doc(hidden)" in json.dumps(item["attrs"]) or not (item["visibility"] == "public" or owner_kind in ("trait", "enum", "variant")):
                continue
            elif kind != "use":
                yield from self.item(f"{path}::{item['name']}", item, ancestors)
            elif target := self.index.get(str(body["id"])):
                yield from self.item(path if body["is_glob"] else f"{path}::{body['name']}", target, ancestors)
            elif not body["is_glob"]:
                self.export(f"{path}::{body['name']}", body["id"])

    def item(self, path: str, item: Json, ancestors: tuple[int, ...]) -> Iterator[tuple[str, Any]]:
        [(kind, body)] = item["inner"].items()
        self.export(path, item["id"])
        if kind == "function":
            yield path, [[type for _, type in body["sig"]["inputs"]], body["sig"]["output"], body["header"]["is_async"]]
        elif kind == "struct_field":
            yield path, body
        elif kind in ("constant", "static", "type_alias", "assoc_const"):
            yield path, body["type"]
        elif kind in ("module", "struct", "enum", "variant", "trait") and item["id"] not in ancestors:
            yield from self.members(path, item, (*ancestors, item["id"]))

    def implementations(self) -> Iterator[Json]:
        """The trait implementations that the crate's source has, written or derived."""
        for item in self.index.values():
            impl = item["inner"].get("impl")
            if not impl or not impl["trait"] or item["crate_id"] != 0 or impl["is_synthetic"] or impl["is_negative"] or impl["blanket_impl"]:
                continue
            trait = self.definition(impl["trait"])[-1]
            may_go = trait in COMPILER_TRAITS or (trait in DEPEND_ON_FIELDS and GENERATED.search((item["span"] or {}).get("filename", "")))
            if not may_go and "doc(hidden)" not in json.dumps(item["attrs"]):
                yield impl


class Version:
    """The compared crates of one version. They are read together, because each has the others' types in its signatures."""

    def __init__(self, files: list[Path]) -> None:
        self.crates = {file.stem: Crate(json.loads(file.read_text())) for file in files}
        self.exports = {path: definition for crate in self.crates.values() for path, definition in crate.exports.items()}
        self.names: dict[Definition, str] = {}

    def name_types_like(self, other: Version) -> None:
        """Names each type by a public path that both versions have, so that neither a move nor a new re-export changes its name."""
        for path in sorted(self.exports.keys() & other.exports.keys(), key=lambda path: (path.count("::"), path)):
            self.names.setdefault(self.exports[path], path)

    def name(self, definition: Definition) -> str:
        # Both versions have the same standard library. The private modules of other crates may differ.
        return self.names.get(definition) or "::".join(definition if definition[0] in STANDARD_CRATES else (definition[0], definition[-1]))

    def plain(self, crate: Crate, value: Any, ignored: tuple[str, ...] = ()) -> Any:
        """A type with names in place of ids, and without the values of the `ignored` keys."""
        if isinstance(value, list):
            return [self.plain(crate, part, ignored) for part in value]
        if not isinstance(value, dict):
            return value
        if "id" in value and "path" in value:
            return [self.name(crate.definition(value)), self.plain(crate, value["args"], ignored)]
        return {key: None if key in ignored else self.plain(crate, part, ignored) for key, part in value.items()}

    def signatures(self) -> dict[str, Any]:
        return {path: self.plain(crate, types) for crate in self.crates.values() for path, types in crate.signatures.items()}

    def implementations(self) -> Iterator[tuple[str, str, bool]]:
        """For each trait implementation: what identifies it, a description, and whether apps can name all of its types."""
        public = set(self.exports.values())
        for crate in self.crates.values():
            for impl in crate.implementations():
                header = [impl["trait"], impl["for"]]
                definitions = [crate.definition(reference) for reference in references(header)]
                trait, *types = map(self.name, definitions)
                is_public = all(each in public or (each[0] and each[0] not in self.crates) for each in definitions)
                # The names of an implementation's parameters mean nothing to its users.
                identity = json.dumps(self.plain(crate, header, ignored=("generic", "lifetime")))
                yield identity, f"{last_segment(trait)} with {', '.join(types) or 'a generic or primitive type'}", is_public


def passes_semver_checks(old: Json, new: Json) -> bool:
    with tempfile.TemporaryDirectory() as folder:
        files = [Path(folder, name) for name in ("old.json", "new.json")]
        for file, crate in zip(files, (old, new), strict=True):
            allow_growth(crate)
            file.write_text(json.dumps(crate))
        # Whatever the two version numbers are, only additions and deprecations pass.
        options = ["--release-type", "minor", "--baseline-rustdoc", str(files[0]), "--current-rustdoc", str(files[1])]
        return subprocess.run(["cargo-semver-checks", "semver-checks", *options], cwd=folder, check=False).returncode == 0


def main(old_folder: Path, new_folder: Path) -> int:
    files = sorted(old_folder.glob("*.json"))
    old, new = Version(files), Version([new_folder / file.name for file in files])
    old.name_types_like(new)
    new.name_types_like(old)
    before, after = old.signatures(), new.signatures()
    breaks = [f"{path} has another type or signature" for path in before.keys() & after.keys() if before[path] != after[path]]
    promised = {identity: description for identity, description, is_public in old.implementations() if is_public}
    kept = {identity for identity, _, _ in new.implementations()}
    breaks += [f"an implementation of {promised[identity]} is gone" for identity in promised.keys() - kept]
    for file in files:
        if not passes_semver_checks(json.loads(file.read_text()), json.loads((new_folder / file.name).read_text())):
            breaks.append(f"{file.stem} fails cargo-semver-checks (see above)")
    return report(breaks, len(before) + len(promised), "Rust signatures and trait implementations")


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1]), Path(sys.argv[2])))
