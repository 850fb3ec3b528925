#!/usr/bin/env python3
"""Runs the checks that are too slow for every change, beginning with those that have not passed for longest.

Results are kept in the cache, so the next run continues where this one has stopped. Each run draws a new seed, unless CONCORDAT_SEED is set.
A check that has failed keeps its seed until it passes with it.
"""

import argparse
import json
import math
import os
import random
import re
import subprocess
import sys
import tempfile
import time
import zlib
from dataclasses import asdict, dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
RESULTS = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache"), "concordat/nightly.json")
BUG_PARTS = 6
# `make nightly` would pass these on to the targets, and a smaller check would count as the whole one.
MAKE_VARIABLES = {"MAKEFLAGS", "ARGS", "DEPTH", "PROFILE", "SEED", "SEEDS", "WALKS", "WITHIN", "WITHOUT", "WORLDS"}


@dataclass(frozen=True)
class Check:
    name: str
    # An estimate for two cores, until the check has passed on this machine.
    minutes: float
    command: str


@dataclass
class Result:
    """What is known of one check. A commit ends with + if the checkout had uncommitted changes."""

    passed_commit: str = ""
    passed_at: float = 0
    minutes: float | None = None
    skips: int = 0
    # Of the first run that has failed, until the check passes with that seed.
    failed_commit: str = ""
    failed_seed: str = ""


def slow_tests(name: str, minutes: float, tests: str) -> Check:
    return Check(name, minutes, f"make test ARGS=\"-E 'not default() and ({tests})'\"")


def simulation(name: str, minutes: int, flags: str) -> Check:
    simulate = f'make simulate SEEDS=1000000 ARGS="{flags} --from $CONCORDAT_SEED --within {minutes * 60}"'
    return Check(name, minutes + 2, f'set -o pipefail; {simulate} | tee "$SIMULATION_LOG"')


def planted_bugs(part: int) -> Check:
    # By their names, so that a new bug moves no other to another part.
    patches = sorted((ROOT / "testing/simulation/bugs").glob("*.patch"))
    names = [patch.stem for patch in patches if zlib.crc32(patch.stem.encode()) % BUG_PARTS == part]
    return Check(f"bugs-{part + 1}", 40, f'make bugs ARGS="{" ".join(names)}"')


def target(name: str, minutes: float) -> Check:
    return Check(name, minutes, f"make {name}")


CHECKS = [
    target("upgrade-check", 20),
    # Without that commit the target skips everything, which must not count as a pass.
    Check("compatibility", 20, "scripts/last-release.sh is-here && make compatibility"),
    target("demo", 3),
    target("demo-mesh", 3),
    target("demo-regions", 5),
    slow_tests("slow-processes", 10, "binary(processes)"),
    slow_tests("slow-simulations", 10, "package(simulation)"),
    slow_tests("slow-others", 15, "not binary(processes) and not package(simulation)"),
    Check("new-seed", 25, "CONCORDAT_WALKS=1000 CONCORDAT_HISTORIES=10 make test"),
    Check("timings", 20, "CONCORDAT_TIMINGS=8 make test ARGS=\"--test runs -E 'default()'\""),
    target("lint-web", 5),
    target("features", 10),
    target("packages", 45),
    target("kubernetes", 45),
    simulation("voyages", 20, "--voyage any"),
    simulation("merges", 20, "--merges"),
    simulation("regions", 15, "--regions"),
    simulation("simulation", 40, ""),
    *(Check(f"search-{part}", 30, f"make search ARGS={part}") for part in ("worlds", "walks", "membership", "merges")),
    *map(planted_bugs, range(BUG_PARTS)),
    target("timeline-bugs", 30),
    target("phone-targets", 15),
    target("install-check", 90),
    target("fuzz", 45),
]


def minutes_needed(check: Check, results: dict[str, Result]) -> int:
    """A measured time may include a cold build, and must not keep the check out of every later budget."""
    return math.ceil(min(results.get(check.name, Result()).minutes or check.minutes, check.minutes))


def next_check(checks: list[Check], results: dict[str, Result], commit: str, minutes_left: float) -> Check | None:
    """The check that has not passed for longest and fits. One that has already failed at this commit must not use up every budget."""

    def result(check: Check) -> Result:
        return results.get(check.name, Result())

    fitting = [check for check in checks if minutes_needed(check, results) <= minutes_left]
    return min(fitting, key=lambda check: (result(check).failed_commit == commit, result(check).passed_at), default=None)


def table(results: dict[str, Result]) -> str:
    lines = [f"{'check':<18}{'minutes':>8}  {'last passed at':<16}{'on':<12}"]
    for check in CHECKS:
        result = results.get(check.name, Result())
        minutes = f"~{check.minutes:.0f}" if result.minutes is None else f"{result.minutes:.0f}"
        day = time.strftime("%Y-%m-%d", time.gmtime(result.passed_at)) if result.passed_commit else ""
        note = f"{result.skips} skipped" if result.skips else ""
        if result.failed_commit:
            note = f"FAILED at {result.failed_commit} with CONCORDAT_SEED={result.failed_seed}"
        lines.append(f"{check.name:<18}{minutes:>8}  {result.passed_commit or 'never':<16}{day:<12}{note}")
    return "\n".join(line.rstrip() for line in lines)


def load() -> dict[str, Result]:
    stored = json.loads(RESULTS.read_text()) if RESULTS.exists() else {}
    return {name: Result(**fields) for name, fields in stored.items()}


def store(name: str, result: Result) -> None:
    RESULTS.parent.mkdir(parents=True, exist_ok=True)
    draft = RESULTS.with_suffix(f".{os.getpid()}")
    draft.write_text(json.dumps({name: asdict(result) for name, result in {**load(), name: result}.items()}, indent=2))
    draft.replace(RESULTS)


def current_commit() -> str:
    def git(*words: str) -> str:
        return subprocess.run(["git", *words], cwd=ROOT, check=True, capture_output=True, text=True).stdout.strip()

    # scripts/mirror.sh commits the uncommitted changes in its copy.
    if git("log", "-1", "--format=%ae") == "mirror@localhost":
        return git("rev-parse", "--short=8", "HEAD^") + "+"
    return git("rev-parse", "--short=8", "HEAD") + ("+" if git("status", "--porcelain") else "")


def run(check: Check, commit: str, new_seed: str, failures: str) -> bool:
    begun, result = time.monotonic(), load().get(check.name, Result())
    seed = os.environ.get("CONCORDAT_SEED") or result.failed_seed or new_seed
    print(f"\n=== {check.name}: CONCORDAT_SEED={seed} {check.command}", flush=True)
    with tempfile.NamedTemporaryFile("r") as skips, tempfile.NamedTemporaryFile("r", errors="replace") as simulated:
        env = {name: value for name, value in os.environ.items() if name not in MAKE_VARIABLES}
        env |= {"CONCORDAT_SEED": seed, "TEST_REPORT": skips.name, "TEST_FAILURES": failures, "SIMULATION_LOG": simulated.name}
        # The first check may have to build everything.
        limit = f"{3 * check.minutes + 60:.0f}"
        passed = subprocess.run(["scripts/attempt.sh", check.name, limit, "bash", "-c", check.command], cwd=ROOT, env=env, check=False).returncode == 0
        skipped = sorted({line.strip() for line in skips})
        # A simulation is repeated from the seed that has failed, because a slower run would not get that far.
        failed_seed = min(re.findall(r"^seed (\d+) fails[;:]", simulated.read(), re.MULTILINE), key=int, default=seed)
    if passed:
        failure = (result.failed_commit, result.failed_seed) if result.failed_seed != seed else ("", "")
        result = Result(commit, time.time(), (time.monotonic() - begun) / 60, len(skipped), *failure)
    elif result.failed_seed in ("", seed):
        result.failed_commit, result.failed_seed = commit, failed_seed
    store(check.name, result)
    print(*skipped, f"=== {check.name} {'passed' if passed else 'FAILED'}", sep="\n", flush=True)
    return passed


def main() -> int:
    names = [check.name for check in CHECKS]
    parser = argparse.ArgumentParser(description=__doc__, epilog=f"The checks: {', '.join(names)}.")
    parser.add_argument("checks", nargs="*", metavar="CHECK", help="run only these")
    parser.add_argument("--minutes", type=float, default=float("inf"), help="start only checks that should end within this time")
    parser.add_argument("--status", action="store_true", help="only print the commit at which each check has last passed")
    parser.add_argument("--list", action="store_true", help="only print the names of the checks, as JSON")
    options = parser.parse_args()
    if unknown := sorted(set(options.checks) - set(names)):
        parser.error(f"unknown check {unknown[0]}; choose from {', '.join(names)}")
    if options.list or options.status:
        print(json.dumps(names) if options.list else table(load()))
        return 0

    seed, begun = str(random.randrange(2, 1 << 30)), time.monotonic()
    waiting = [check for check in CHECKS if check.name in (options.checks or names)]
    passed: list[bool] = []
    with tempfile.NamedTemporaryFile("r", errors="replace") as failures:
        while check := next_check(waiting, load(), current_commit(), options.minutes - (time.monotonic() - begun) // 60):
            waiting.remove(check)
            passed.append(run(check, current_commit(), seed, failures.name))
        print(f"{failures.read()}\n{table(load())}")
    if waiting:
        needs = ", ".join(f"{check.name} ({minutes_needed(check, load())})" for check in waiting)
        print(f"\nThe time was too short for these checks, each with the minutes that it needs: {needs}.")
    return 0 if passed and all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
