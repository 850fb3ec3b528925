#!/usr/bin/env python3
"""Walks the tables of docs/reference/outages.md: every command, gateway call, alert and runbook has exactly one row, and no row names
something that does not exist. Each row has a scope, and a behaviour that is described for every condition."""

import re
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
PAGE = "docs/reference/outages.md"
CONDITIONS = ["Down", "Cut one way", "Full", "Stalled", "Wrong clock", "Just restarted", "Given up"]
# They start a server. What it then does is listed as calls and jobs.
SERVERS = {"ordering-service serve", "mls-gateway serve", "mls-gateway dev", "mls-gateway mesh"}
# Sections with commands or a numbered list that are no procedure.
NO_RUNBOOKS = {
    "README.md#running-the-commands",
    "regions-kubernetes.md#before-you-start",
    "regions-kubernetes.md#shell-functions",
    "sites.md#disconnected-sites",
    "sites.md#what-works-offline",
    "sites.md#room-in-the-replica",
}

Table = list[list[str]]


def tables(text: str) -> Iterator[Table]:
    for block in re.findall(r"(?:^\|.*\n)+", text, re.MULTILINE):
        header, _, *rows = ([cell.strip() for cell in line.split("|")[1:-1]] for line in block.splitlines())
        yield [header, *rows]


def commands() -> set[str]:
    """From the page that is generated from the programs' --help, and that a test compares with it."""
    text = (ROOT / "docs/reference/settings.md").read_text()
    found = set(re.findall(r"^### ((?:ordering-service|mls-gateway) .*)", text, re.MULTILINE)) - SERVERS
    leaves = {name for name in found if not any(other.startswith(f"{name} ") for other in found)}
    return {name.replace("ordering-service admin ", "admin ") for name in leaves}


def calls() -> set[str]:
    files = (ROOT / "proto/concordat/gateway").rglob("*.proto")
    return {name for file in files for name in re.findall(r"^\s*rpc\s+(\w+)", file.read_text(), re.MULTILINE)}


def alerts() -> set[str]:
    files = (ROOT / "helm/concordat/alerts").glob("*.yaml")
    return {name for file in files for name in re.findall(r"\balert: (?:Concordat)?(\w+)", file.read_text())}


def sections() -> dict[str, bool]:
    """Each section of the operator's pages, and whether it is a runbook: one with shell commands or numbered steps. That of an alert
    belongs to the alert's row."""
    found = {}
    for page in (ROOT / "docs/operate").glob("*.md"):
        section, is_code = page.name, False
        for line in page.read_text().splitlines():
            if not is_code and (heading := re.match(r"#+ (.*)", line)):
                section = page.name + "#" + re.sub(r"[^\w\- ]", "", heading[1].lower()).replace(" ", "-")
                found[section] = False
            elif line.strip() == "```sh" or (not is_code and line.startswith("1. ")):
                found[section] = section not in NO_RUNBOOKS and not section.startswith("alerts.md#concordat")
            is_code ^= line.lstrip().startswith("```")
    return found


def problems() -> Iterator[str]:
    found = list(tables((ROOT / PAGE).read_text()))

    def rows(title: str) -> Table:
        return [row for header, *body in found if header[0] == title for row in body]

    behaviours = set()
    for header, *body in (table for table in found if table[0][0] == "The cell is"):
        behaviours.update(header[1:])
        if [row[0] for row in body if len(row) == len(header) and all(row)] != CONDITIONS:
            yield f"each of {header[1:]} needs a text for each of {CONDITIONS}"

    scopes = {row[0] for row in rows("Scope")}
    for kind in ("Command", "Call", "Job", "Alert", "Runbook"):
        if not rows(kind):
            yield f"there is no table with the column {kind}"
        for name, scope, behaviour, *_ in rows(kind):
            if scope not in scopes:
                yield f"{name}: the scope {scope!r} is not one of {sorted(scopes)}"
            allowed = {*CONDITIONS, "None of these"} if kind == "Alert" else behaviours
            if not set(behaviour.split(", ")) <= allowed:
                yield f"{name}: {behaviour!r} is not one of {sorted(allowed)}"

    pages, code, link = sections(), r"`([^`]+)`", r"\]\(\.\./operate/([^)]+)\)"
    for kind, pattern, needed, optional in [
        ("Command", code, commands(), set()),
        ("Call", code, calls(), set()),
        ("Alert", code, alerts(), set()),
        ("Runbook", link, {section for section, is_runbook in pages.items() if is_runbook}, set(pages)),
    ]:
        listed = Counter(name for row in rows(kind) for name in re.findall(pattern, row[0]))
        yield from (f"the {kind.lower()} {name} has no row" for name in sorted(needed - set(listed)))
        yield from (f"the {kind.lower()} {name} does not exist" for name in sorted(set(listed) - needed - optional))
        yield from (f"the {kind.lower()} {name} has {count} rows" for name, count in listed.items() if count > 1)
        yield from (f"the row {row[0]!r} names no {kind.lower()}" for row in rows(kind) if not re.search(pattern, row[0]))


def main() -> int:
    found = [f"{PAGE}: {problem}" for problem in problems()]
    print("\n".join(found) or "Every command, call, alert and runbook has its row.")
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
