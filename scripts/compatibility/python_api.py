"""python_api.py OLD NEW: compares the wheels in two folders.

It imports each package, because a part of the API is attached at import. It also compares annotations and enums, which tools such as griffe ignore.
"""

import enum
import importlib
import inspect
import multiprocessing
import sys
import tempfile
import zipfile
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from common import LIBRARY_RECORDS, only_file, report

SPECIAL_METHODS = {"__init__", "__aenter__", "__aexit__", "__aiter__", "__enter__", "__exit__", "__getitem__", "__iter__"}


@dataclass(frozen=True)
class Parameter:
    declaration: str
    default: str | None


@dataclass(frozen=True)
class Member:
    kind: str
    parameters: tuple[Parameter, ...] = ()
    returns: str = ""


def parameter(of: inspect.Parameter) -> Parameter:
    # The text of any other default, such as a sentinel, has its address.
    default = repr(of.default) if isinstance(of.default, str | bytes | int | float | enum.Enum | None) else "..."
    return Parameter(f"{of.kind.description} {of.replace(default=of.empty)}", None if of.default is of.empty else default)


def members(path: str, value: object, owner: type | None = None) -> Iterator[tuple[str, Member]]:
    if inspect.isroutine(value) and inspect.isfunction(getattr(value, "__func__", value)):
        signature = inspect.signature(value)
        kind = "coroutine" if inspect.iscoroutinefunction(value) else "function"
        yield path, Member(kind, tuple(map(parameter, signature.parameters.values())), str(signature.return_annotation))
    elif isinstance(value, type):
        is_variant = owner is not None and issubclass(value, owner)
        yield path, Member("variant" if is_variant else "class")
        for base in value.__mro__[1:]:
            if not base.__name__.startswith("_"):
                yield f"{path} (as {base.__name__})", Member("base")
        for name in dir(value):
            member = getattr(value, name, None)
            # A variant inherits all variants.
            if name in SPECIAL_METHODS or not (name.startswith("_") or owner and isinstance(member, type)):
                yield from members(f"{path}.{name}", member, value)
    else:
        yield path, Member("variant" if isinstance(value, enum.Enum) else "attribute")


def describe(wheel: Path) -> dict[str, Member]:
    with tempfile.TemporaryDirectory() as folder, zipfile.ZipFile(wheel) as archive:
        archive.extractall(folder)
        sys.path.insert(0, folder)
        package = importlib.import_module("concordat")
        return {path: member for name in package.__all__ for path, member in members(name, getattr(package, name))}


def changes(path: str, old: Member, new: Member) -> Iterator[str]:
    if (old.kind, old.returns) != (new.kind, new.returns):
        yield f"was a {old.kind} {old.returns}, and is a {new.kind} {new.returns}"
    if len(new.parameters) < len(old.parameters):
        yield "has lost a parameter"
    for before, after in zip(old.parameters, new.parameters, strict=False):
        if before.declaration != after.declaration or before.default not in (None, after.default):
            yield f"has changed its parameter {before.declaration}"
    owner, _, name = path.rpartition(".")
    for added in new.parameters[len(old.parameters) :]:
        if name == "__init__" and owner not in LIBRARY_RECORDS:
            yield f"has the new field {added.declaration}, and is not in .config/library-records.txt"
        elif name != "__init__" and added.default is None:
            yield f"has the new required parameter {added.declaration}"


def breaks(old: dict[str, Member], new: dict[str, Member]) -> Iterator[str]:
    for path, member in old.items():
        yield from (f"{path} {change}" for change in (changes(path, member, new[path]) if path in new else ["is gone"]))
    for path in new.keys() - old.keys():
        if new[path].kind == "variant" and path.rpartition(".")[0] in old:
            yield f"{path} is a new variant, which an exhaustive match does not handle"


def main(folders: list[str]) -> int:
    descriptions = []
    for folder in folders:
        # Both packages have one name, and load a native library.
        with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as process:
            descriptions.append(process.submit(describe, only_file(folder, "*.whl")).result())
    old, new = descriptions
    return report(breaks(old, new), len(old), "Python members")


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
