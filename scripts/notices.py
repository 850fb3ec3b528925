#!/usr/bin/env python3
"""Writes the notices of everything that is compiled into the programs of the image: crates, the C code in them, and Rust's library.

    scripts/notices.py DIR              writes DIR/THIRD-PARTY.txt and DIR/RUST-LIBRARY.html
    scripts/notices.py DIR PACKAGE...   the same for other packages of the workspace; TARGET names another platform than this machine's

The texts come from the sources of the crates that `Cargo.lock` names. It fails if a crate has no licence text that can be found.
"""

import json
import os
import re
import shutil
import subprocess
import sys
from collections import defaultdict
from pathlib import Path

PROGRAMS = ["ordering-service", "mls-gateway", "mls-client", "concordat-certs"]
ROOT = Path(__file__).resolve().parent.parent
NOTICE = re.compile(r"(licen[cs]e|copying|copyright|notice|unlicense)([-._].*)?", re.IGNORECASE)
# Code that comes with one of these is also offered under another licence, and that one is taken.
NOT_CHOSEN = re.compile(r"GNU (AFFERO )?GENERAL PUBLIC LICENSE")
# For crates that only name their licence. The first that a crate offers is taken.
STANDARD = {
    "Apache-2.0": ROOT / "LICENSE-APACHE",
    "MIT": ROOT / "LICENSE-MIT",
    "MPL-2.0": ROOT / "scripts/packaging/MPL-2.0.txt",
}


def output(*command: str) -> str:
    return subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout


def compiled_in(programs: list[str]) -> list[dict]:
    """The packages of others that end up in the programs: no procedural macros, build scripts or tests."""
    host = os.environ.get("TARGET") or output("rustc", "--print=host-tuple").strip()
    chosen = ["--target", host, *(word for program in programs for word in ("-p", program))]
    tree = output("cargo", "tree", "--locked", "--edges=normal,no-proc-macro", "--prefix=none", "--format={p}", *chosen)
    names = {tuple(line.split()[:2]) for line in tree.splitlines()}
    metadata = output("cargo", "metadata", "--format-version=1", "--locked", f"--filter-platform={host}")
    packages = json.loads(metadata)["packages"]
    found = [p for p in packages if p["source"] is not None and (p["name"], f"v{p['version']}") in names]
    return sorted(found, key=lambda package: (package["name"], package["version"]))


def texts(package: dict) -> list[str]:
    """The licence texts and notices of one package, with those of the code that it carries along."""
    folder = Path(package["manifest_path"]).parent
    files = sorted(path for path in folder.rglob("*") if path.is_file() and NOTICE.fullmatch(path.name))
    found = [path.read_text(encoding="utf-8", errors="replace").strip() for path in files]
    found = [text for text in found if text and not NOT_CHOSEN.search(text[:500])]
    return found or [standard_text(package)]


def standard_text(package: dict) -> str:
    offered = package["license"] or ""
    name = next((name for name in STANDARD if name in re.split(r"[\s/()]+", offered)), None)
    if name is None or " AND " in offered or not STANDARD[name].is_file():
        sys.exit(f"notices.py: no licence text for {package['name']} {package['version']} ({offered}): add it to STANDARD")
    text = STANDARD[name].read_text(encoding="utf-8").strip()
    if name == "MIT":
        authors = ", ".join(package["authors"]) or f"the authors of {package['name']}"
        text = re.sub(r"^Copyright .*$", f"Copyright (c) {authors}", text, flags=re.MULTILINE)
    return text


def main() -> None:
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    target = Path(sys.argv[1])
    packages = compiled_in(sys.argv[2:] or PROGRAMS)
    users = defaultdict(list)
    for package in packages:
        for text in dict.fromkeys(texts(package)):
            users[text].append(f"{package['name']} {package['version']}")

    target.mkdir(parents=True, exist_ok=True)
    with open(target / "THIRD-PARTY.txt", "w", encoding="utf-8") as file:
        file.write("Concordat contains the following software, unchanged. Its source code is at the address behind each name.\n\n")
        for package in packages:
            address = f"https://crates.io/crates/{package['name']}/{package['version']}"
            file.write(f"{package['name']} {package['version']} ({package['license']}): {address}\n")
        for text, names in sorted(users.items(), key=lambda item: item[1]):
            file.write(f"\n{'=' * 100}\n{', '.join(names)}\n{'-' * 100}\n{text}\n")
    library = Path(output("rustc", "--print", "sysroot").strip()) / "share/doc/rust/COPYRIGHT-library.html"
    shutil.copyfile(library, target / "RUST-LIBRARY.html")
    print(f"{len(packages)} packages, {len(users)} texts: {target}", file=sys.stderr)


if __name__ == "__main__":
    main()
