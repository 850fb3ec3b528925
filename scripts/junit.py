#!/usr/bin/env python3
"""Adds nextest's results to the summary of a run, in the same files as scripts/attempt.sh: scripts/junit.py FILE."""

import os
import re
import sys
from xml.etree import ElementTree


def append(variable: str, lines: list[str]) -> None:
    with open(os.environ.get(variable, os.devnull), "a", encoding="utf-8") as file:
        file.writelines(f"{line}\n" for line in lines)


def main(path: str) -> None:
    skips: list[str] = []
    failures: list[str] = []
    times: list[str] = []
    for case in ElementTree.parse(path).iter("testcase"):
        name = f"{case.get('classname')} {case.get('name')}"
        output = f"{case.findtext('system-out', '')}\n{case.findtext('system-err', '')}".strip().splitlines()
        times.append(f"{float(case.get('time', '0')):.0f} {name}")
        if case.find("failure") is None and case.find("error") is None:
            skips += [line for line in output if re.search(r"\bSKIPPED\b", line)]
        else:
            failures += ["", f"{name} failed:", *(f"  {line[:300]}" for line in output[-25:])]
    append("TEST_REPORT", skips)
    append("TEST_FAILURES", failures)
    append("TEST_TIMES", times)


if __name__ == "__main__":
    main(sys.argv[1])
