#!/usr/bin/env python3
"""Rejects an import that points upwards in the layers of the client, the gateway or the node (docs/internals/architecture.md)."""

import re
import sys
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
# From the bottom, with commas between the layers. A module may use those before it, and neither those after it nor the others of its own layer.
LAYERS = {
    "sdk/rust/src": "limits runtime text, model, intents transport, store, groups, client, dimls, app, cli main",
    "mls-gateway/src": """
        limits status wire, grpc mls, attachments metrics store, error,
        cluster identity quota wakeups, admission fanout relay validation, access heartbeat paths, directory readiness catalogue,
        demls dimls revocations, delivery, files waker,
        api relay_api site_admin web, secured server, settings restore, cli, main""",
    "ordering-service/src": """
        limits types feature_level, catalogue command refusals, client_scope storage, hub metrics raft, config error placement, watchers,
        node, consensus rollback, cells eviction upgrade, branches erasure retention status, cluster, backup,
        api settings, server, cli dev, main""",
}
NOT_CODE = re.compile(r'//[^\n]*|r#".*?"#|b?\'(?:[^\'\\]|\\.)\'|"(?:[^"\\]|\\.)*"', re.DOTALL)
TOKEN = re.compile(r"\w+|::|\S")


def tokens(file: Path) -> list[str]:
    return TOKEN.findall(NOT_CODE.sub(" ", file.read_text()))


def expand(words: list[str], at: int) -> tuple[list[list[str]], int]:
    """The paths in the use tree that begins at `at`, and the index behind it."""
    if words[at] == "{":
        paths: list[list[str]] = []
        while words[at] != "}" and words[at + 1] != "}":
            more, at = expand(words, at + 1)
            paths += more
        return paths, at + (1 if words[at] == "}" else 2)
    if words[at + 1] != "::" or words[at + 2] == "<":
        return [[words[at]]], at + (3 if words[at + 1] == "as" else 1)
    rest, end = expand(words, at + 2)
    return [[words[at], *path] for path in rest], end


def used(file: Path, module: list[str]) -> Iterator[list[str]]:
    """The paths from the crate's root that a file names."""
    words, at, depth = tokens(file), 0, 0
    # The depths of the braces of the inline modules around `at`.
    inline: list[int] = []
    while at < len(words):
        if words[at] in ("crate", "super") and words[at + 1] == "::":
            paths, at = expand(words, at)
            for path in paths:
                parents = path.count("super")
                here = module + ["inline"] * len(inline)
                yield here[: len(here) - parents] + path[parents:] if parents else path[1:]
            continue
        if words[at] == "{":
            depth += 1
            inline += [depth] * (words[at - 2] == "mod")
        elif words[at] == "}":
            inline = [opened for opened in inline if opened < depth]
            depth -= 1
        at += 1


def reexports(lib: Path) -> dict[str, str]:
    """The module that each name at the crate's root comes from."""
    words = tokens(lib)
    starts = [at + 2 + (words[at + 2] == "::") for at in range(len(words) - 2) if words[at : at + 2] == ["pub", "use"]]
    paths = [[part for part in path if part != "self"] for start in starts for path in expand(words, start)[0]]
    return {path[-1]: path[0] for path in paths}


def violations(source: Path, layers: list[str]) -> Iterator[str]:
    levels = {module: level for level, modules in enumerate(layers) for module in modules.split()}
    origins = reexports(source / "lib.rs")
    for file in sorted(set(source.rglob("*.rs")) - {source / "lib.rs"}):
        module = [part for part in file.relative_to(source).with_suffix("").parts if part != "mod"]
        if module[0] not in levels:
            yield f"{file}: `{module[0]}` is in no layer; add it to LAYERS in scripts/check-layers.py"
        # The program is a crate of its own, and sees only the public API.
        elif module[0] not in layers[-1].split():
            for path in used(file, module):
                target = origins.get(path[0], path[0])
                if target == "*" or (target != module[0] and levels.get(target, -1) >= levels[module[0]]):
                    yield f"{file}: `{module[0]}` uses crate::{'::'.join(path)} of `{target}`; move what both need to a lower layer"


def main() -> int:
    found = [line for source, layers in LAYERS.items() for line in violations(ROOT / source, layers.split(","))]
    for line in found:
        print(line, file=sys.stderr)
    return int(bool(found))


if __name__ == "__main__":
    sys.exit(main())
