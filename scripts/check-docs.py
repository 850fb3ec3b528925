#!/usr/bin/env python3
"""Checks that every relative link in the repository's Markdown files, and every `docs/...md` path in other files, has a target."""

import re
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from functools import cache
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
FENCED_CODE = re.compile(r"^ *```.*?^ *```", re.DOTALL | re.MULTILINE)


def prose(page: Path) -> str:
    return FENCED_CODE.sub("", page.read_text())


@cache
def anchors(page: Path) -> set[str]:
    """The anchors that GitHub generates for a page."""
    text = prose(page)
    found = set(re.findall(r'<a (?:id|name)="([^"]+)"', text))
    repeats: Counter[str] = Counter()
    for heading in re.findall(r"^#+ (.*)", text, re.MULTILINE):
        slug = re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-")
        found.add(f"{slug}-{repeats[slug]}" if repeats[slug] else slug)
        repeats[slug] += 1
    return found


def links(file: Path) -> Iterator[tuple[Path, str]]:
    """Each link of a file, with the folder that it is relative to."""
    if file.suffix == ".md":
        for link in re.findall(r"\]\(([^)\s]+)\)", prose(file)):
            if not re.match(r"\w+:", link):
                yield file.parent, file.name + link if link.startswith("#") else link
    else:
        for link in re.findall(r"\bdocs/[\w/-]+\.md(?:#[\w-]+)?", file.read_text(errors="replace")):
            yield ROOT, link


def broken(file: Path) -> Iterator[str]:
    for folder, link in links(file):
        path, _, anchor = link.partition("#")
        target = (folder / path).resolve()
        if not target.exists():
            yield f"{link}: no such file"
        elif anchor and target.suffix == ".md" and anchor not in anchors(target):
            yield f"{link}: no such heading"


def main() -> int:
    listed = subprocess.check_output(["git", "ls-files", "--cached", "--others", "--exclude-standard"], cwd=ROOT, text=True)
    names = [name for name in listed.splitlines() if (ROOT / name).is_file()]
    problems = [f"{name}: {problem}" for name in names for problem in broken(ROOT / name)]
    print("\n".join(problems) or "All links have a target.")
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
