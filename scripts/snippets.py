#!/usr/bin/env python3
"""Copies the snippets of docs/apps/ from the programs that the tests in sdk/test run. With --check, fails if a page differs.

A program marks a snippet with the comments `region: NAME` and `endregion`. Several regions with one name are joined. A page has
`<!-- snippet: NAME -->` and `<!-- end -->`, and everything between them is generated.
"""

import argparse
import re
import sys
import textwrap
from collections import defaultdict
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parent.parent
REGION = re.compile(r"^ *(?://|#) region: (\S+)\n(.*?)^ *(?://|#) endregion\n", re.DOTALL | re.MULTILINE)
PLACE = re.compile(r"^<!-- snippet: (\S+) -->\n.*?^<!-- end -->\n", re.DOTALL | re.MULTILINE)


class Language(NamedTuple):
    name: str
    fence: str
    program: str


# The first is shown, and the others are folded.
LANGUAGES = [
    Language("TypeScript", "ts", "sdk/test/manual/manual.ts"),
    Language("Python", "python", "sdk/test/manual/manual.py"),
    Language("Kotlin", "kotlin", "sdk/test/manual/Manual.kt"),
    Language("Swift", "swift", "sdk/test/manual/Manual.swift"),
    Language("Rust", "rust", "testing/demo/src/manual.rs"),
]
# Pages whose snippets are in one language.
PLATFORMS = {
    "android.md": Language("Kotlin", "kotlin", "sdk/test/android/src/Messenger.kt"),
    "ios.md": Language("Swift", "swift", "sdk/test/swift/Messenger/Messenger.swift"),
}


def regions(language: Language) -> dict[str, str]:
    source = (ROOT / language.program).read_text(encoding="utf-8")
    found: defaultdict[str, str] = defaultdict(str)
    for name, code in REGION.findall(source):
        if " region: " in code:
            sys.exit(f"{language.program}: the region {name} has no endregion")
        found[name] += textwrap.dedent(code).strip("\n") + "\n"
    return dict(found)


def render(name: str, snippets: dict[Language, dict[str, str]]) -> str:
    blocks: list[str] = []
    for language, found in snippets.items():
        if name not in found:
            sys.exit(f"{language.program}: there is no region {name}")
        code = f"```{language.fence}\n{found[name]}```"
        blocks.append(code if not blocks else f"<details><summary>{language.name}</summary>\n\n{code}\n\n</details>")
    return f"<!-- snippet: {name} -->\n" + "\n\n".join(blocks) + "\n\n<!-- end -->\n"


def fill(page: str, snippets: dict[Language, dict[str, str]]) -> str:
    return PLACE.sub(lambda place: render(place[1], snippets), page)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help="change nothing, and fail if a page differs")
    is_check: bool = parser.parse_args().check
    snippets = {language: regions(language) for language in [*LANGUAGES, *PLATFORMS.values()]}
    problems, used = [], set()
    for page in sorted((ROOT / "docs/apps").glob("*.md")):
        text = page.read_text(encoding="utf-8")
        names = PLACE.findall(text)
        if len(names) != text.count("<!-- snippet:"):
            sys.exit(f"{page.relative_to(ROOT)}: a snippet has no <!-- end -->")
        used.update(names)
        current = fill(text, {language: snippets[language] for language in ([PLATFORMS[page.name]] if page.name in PLATFORMS else LANGUAGES)})
        if current != text and is_check:
            problems.append(f"{page.relative_to(ROOT)} differs from the programs: run scripts/snippets.py")
        elif current != text:
            page.write_text(current, encoding="utf-8")
    for language, found in snippets.items():
        problems += [f"{language.program}: no page shows the region {name}" for name in sorted(found.keys() - used)]
    print("\n".join(problems) or "All snippets are current.")
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
