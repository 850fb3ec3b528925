"""rust_api.py OLD NEW: compares two folders of rustdoc's JSON with cargo-semver-checks, and then the types in signatures, which it ignores."""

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

GENERATED = re.compile(r"/out/[^/]+\.rs$")
APP_LAYER = "sdk/rust/src/app/"
# prost derives these only while all fields of a message have them.
DEPEND_ON_FIELDS = {"Copy", "Eq", "Hash"}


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
            # A service gains calls.
            for member in inner["items"]:
                index[str(member)]["inner"].get("function", {})["has_body"] = True
        elif kind == "struct" and APP_LAYER in file and item["name"] in LIBRARY_RECORDS:
            item["attrs"].append("non_exhaustive")


def last_segment(path: str) -> str:
    return path.rpartition("::")[2]


class Signatures:
    """The types of a crate's public functions, fields, constants and aliases, by their paths."""

    def __init__(self, crate: Json) -> None:
        self.index, self.paths = crate["index"], crate["paths"]
        self.types = dict(self.members("", self.index[str(crate["root"])], ()))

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

    def item(self, path: str, item: Json, ancestors: tuple[int, ...]) -> Iterator[tuple[str, Any]]:
        [(kind, body)] = item["inner"].items()
        if kind == "function":
            inputs = [type for _, type in body["sig"]["inputs"]]
            yield path, self.plain([inputs, body["sig"]["output"], body["header"]["is_async"]])
        elif kind == "struct_field":
            yield path, self.plain(body)
        elif kind in ("constant", "static", "type_alias", "assoc_const"):
            yield path, self.plain(body["type"])
        elif kind in ("module", "struct", "enum", "variant", "trait") and item["id"] not in ancestors:
            yield from self.members(path, item, (*ancestors, item["id"]))

    def plain(self, value: Any) -> Any:
        """A type without ids and modules, which change when code moves."""
        if isinstance(value, list):
            return [self.plain(part) for part in value]
        if not isinstance(value, dict):
            return value
        if "id" in value and "path" in value:
            known = self.paths.get(str(value["id"]))
            return [known["path"][-1] if known else last_segment(value["path"]), self.plain(value["args"])]
        return {key: self.plain(part) for key, part in value.items()}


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
    breaks, compared = [], 0
    for file in sorted(old_folder.glob("*.json")):
        old, new = json.loads(file.read_text()), json.loads((new_folder / file.name).read_text())
        before, after = Signatures(old).types, Signatures(new).types
        compared += len(before)
        breaks += [f"{file.stem}{path} has another type or signature" for path in before.keys() & after.keys() if before[path] != after[path]]
        if not passes_semver_checks(old, new):
            breaks.append(f"{file.stem} fails cargo-semver-checks (see above)")
    return report(breaks, compared, "Rust signatures")


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1]), Path(sys.argv[2])))
