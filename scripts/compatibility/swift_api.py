"""swift_api.py OLD NEW: compares the Swift packages in two folders.

It reads the public declarations from the sources, so it needs no Swift compiler. Types are compared as they are spelled.
"""

import re
import sys
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from common import LIBRARY_RECORDS, report

PACKAGE = "concordat-swift"
# UniFFI's own types, functions and initializers, which are public only for other generated modules.
INTERNAL = re.compile(r"\b(FfiConverter|[uU]niffi|NoHandle|noHandle|unsafeFromHandle)")
TOKEN = re.compile(
    r'(?P<ignored>//[^\n]*|/\*.*?\*/|#(?:if|else|endif)[^\n]*|[ \t]+)|""".*?"""|"(?:\\\((?:[^()]|\([^()]*\))*\)|\\.|[^"\\])*"|@?\w+|`\w+`|->|==|.',
    re.DOTALL,
)
TYPES = {"actor", "class", "enum", "protocol", "struct"}
KEYWORDS = TYPES | {"associatedtype", "case", "deinit", "extension", "func", "import", "init", "let", "subscript", "typealias", "var"}
ACCESS = {"fileprivate", "internal", "open", "private", "public"}
MODIFIERS = ACCESS | {"convenience", "final", "indirect", "lazy", "mutating", "nonisolated", "override", "required", "static", "weak"}
DEPTH = {"(": 1, "[": 1, "{": 1, ")": -1, "]": -1, "}": -1}


@dataclass(frozen=True)
class Member:
    owner: str
    name: str
    # Labels and types.
    parameters: tuple[str, ...] | None = None
    rest: str = ""

    def __str__(self) -> str:
        parameters = "" if self.parameters is None else f"({', '.join(self.parameters)})"
        return f"{self.owner}{'.' if self.owner and self.name else ''}{self.name}{parameters} {self.rest}".strip()


@dataclass
class Api:
    # With the default values of their parameters.
    members: dict[Member, dict[str, str]] = field(default_factory=dict)
    cases: set[Member] = field(default_factory=set)
    requirements: set[Member] = field(default_factory=set)
    in_extensions: set[Member] = field(default_factory=set)
    hidden_types: set[str] = field(default_factory=set)


def text(tokens: list[str]) -> str:
    return re.sub(r" (?=[,:?!.)\]<]|(?<!-)>)|(?<=[(\[<.]) ", "", " ".join(tokens))


def closing(tokens: list[str], opening: int) -> int:
    depth = 0
    for at in range(opening, len(tokens)):
        depth += DEPTH.get(tokens[at], 0)
        if depth == 0:
            return at
    sys.exit(f"a bracket is not closed: {text(tokens[opening : opening + 20])}")


def split(tokens: list[str], separator: str) -> list[list[str]]:
    parts: list[list[str]] = [[]]
    depth = 0
    for token in tokens:
        depth += DEPTH.get(token, 0) + (token == "<") - (token == ">")
        if token == separator and depth == 0:
            parts.append([])
        else:
            parts[-1].append(token)
    return [part for part in parts if part]


def declarations(tokens: list[str]) -> Iterator[tuple[list[str], list[str] | None]]:
    """The head and the body of each. A head ends at its body, or before a line that begins another declaration."""
    head: list[str] = []
    at = 0
    while at < len(tokens):
        token, end = tokens[at], closing(tokens, at) if tokens[at] in "([{" else at
        following = tokens[end + 1] if end + 1 < len(tokens) else ""
        if token == "{":
            yield head, tokens[at + 1 : end]
            head = []
        elif token in "\n;" and KEYWORDS.intersection(head) and (following in KEYWORDS | MODIFIERS or following.startswith("@")):
            yield head, None
            head = []
        else:
            head += [each for each in tokens[at : end + 1] if each not in "\n;"]
        at = end + 1
    yield head, None


def callable_member(owner: str, tokens: list[str], is_static: bool) -> tuple[Member, dict[str, str]]:
    opening = tokens.index("(")
    end = closing(tokens, opening)
    parameters, defaults = [], {}
    for parameter in split(tokens[opening + 1 : end], ","):
        declared, *default = split(parameter, "=")
        # The second name is only for the body.
        parameters.append(text([declared[0], *declared[2:]] if declared[2:3] == [":"] else declared))
        if default:
            defaults[parameters[-1]] = text(default[0])
    rest = text(tokens[end + 1 :] + ["(static)"] * is_static)
    return Member(owner, "".join(tokens[:opening]), tuple(parameters), rest), defaults


def read(api: Api, tokens: list[str], owner: str = "", within: str = "", default_access: str = "internal") -> None:
    for head, body in declarations(tokens):
        # Before `func` or `var`, `class` is a modifier.
        found = [at for at, token in enumerate(head) if token in KEYWORDS and head[at : at + 2] not in (["class", "func"], ["class", "var"])]
        if not found:
            continue
        before, keyword, after = head[: found[0]], head[found[0]], [token.strip("`") for token in head[found[0] + 1 :]]
        levels = [token for at, token in enumerate(before) if token in ACCESS and before[at + 1 : at + 2] != ["("]]
        access = levels[0] if levels else "public" if keyword == "case" else default_access
        is_public, is_static = access in ("open", "public"), bool({"static", "class"}.intersection(before))
        members: dict[Member, dict[str, str]] = {}
        if keyword in TYPES or keyword == "extension":
            named, *bases = split(after, ":")
            path = ".".join(filter(None, [owner, text(named)]))
            if keyword != "extension" and not is_public:
                api.hidden_types.add(path)
                continue
            if keyword != "extension":
                api.members[Member(path, "", rest=f"({keyword})")] = {}
            if access == "open":
                api.members[Member(path, "", rest="(open)")] = {}
            for base in split([token for part in bases for token in part], ","):
                api.members[Member(path, "", rest=f"(as {text(base)})")] = {}
            read(api, body or [], path, keyword, access if keyword in ("extension", "protocol") else "internal")
        elif not is_public or keyword in ("deinit", "import"):
            continue
        elif keyword == "case":
            members = dict(callable_member(owner, case, False) if "(" in case else (Member(owner, case[0]), {}) for case in split(after, ","))
            api.cases.update(members)
        elif keyword in ("func", "init", "subscript"):
            members = dict([callable_member(owner, after if keyword == "func" else [keyword, *after], is_static)])
        elif keyword in ("let", "var"):
            name, *typed = split(after, "=")[0]
            members[Member(owner, name, rest=text(typed + ["(static)"] * is_static))] = {}
            if keyword == "var" and "set" not in before and (body is None or {"set", "didSet", "willSet"}.intersection(body)):
                members[Member(owner, name, rest="(setter)")] = {}
        else:
            members[Member(owner, after[0], rest=text(after[1:]))] = {}
        api.members.update(members)
        if within in ("extension", "protocol"):
            (api.requirements if within == "protocol" else api.in_extensions).update(members)


def describe(folder: str) -> Api:
    api = Api()
    for file in sorted(Path(folder, PACKAGE).glob("Sources/Concordat/*.swift")):
        read(api, [token[0] for token in TOKEN.finditer(file.read_text(encoding="utf-8")) if not token["ignored"]])
    api.members = {each: defaults for each, defaults in api.members.items() if each.owner not in api.hidden_types and not INTERNAL.search(str(each))}
    return api


def has_gained_fields(old: Member, new: Api) -> bool:
    fields = old.parameters or ()
    extended = (each for each in new.members if (each.owner, each.name) == (old.owner, "init") and (each.parameters or ())[: len(fields)] == fields)
    return old.name == "init" and old.owner in LIBRARY_RECORDS and any(extended)


def breaks(old: Api, new: Api) -> Iterator[str]:
    for member, defaults in old.members.items():
        if member in new.members:
            yield from (f"{member} has changed the default of {name}" for name, value in defaults.items() if new.members[member].get(name) != value)
        elif not has_gained_fields(member, new):
            yield f"{member} is gone, or has another signature"
    owners = {member.owner for member in old.members}
    for member in new.members.keys() - old.members.keys():
        if member.owner in owners and member in new.cases:
            yield f"{member} is a new case, which an exhaustive switch does not handle"
        # UniFFI declares the methods of each object in such a protocol, which apps do not implement.
        elif member.owner in owners and member in new.requirements - new.in_extensions and not member.owner.endswith("Protocol"):
            yield f"{member} is a new requirement without a default implementation"


def main(old_folder: str, new_folder: str) -> int:
    if not Path(old_folder, PACKAGE).exists() and any(Path(old_folder).glob("*.whl")):
        print("That release has no Swift package, so nothing can break.")
        return 0
    old, new = describe(old_folder), describe(new_folder)
    return report(breaks(old, new), len(old.members), "Swift declarations")


if __name__ == "__main__":
    sys.exit(main(sys.argv[1], sys.argv[2]))
