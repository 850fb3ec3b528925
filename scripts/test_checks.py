"""Shows that the scripts behind the checks fail when they should. Each test runs copies of them in an empty folder."""

import fcntl
import os
import re
import shutil
import signal
import subprocess
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
COPIED = [
    ".ci/run",
    ".config/last-release",
    "CHANGELOG.md",
    "helm/e2e/here",
    "scripts/attempt.sh",
    "scripts/check-layers.py",
    "scripts/check-outages.py",
    "scripts/install-check.sh",
    "scripts/junit.py",
    "scripts/last-release.sh",
    "scripts/mirror.sh",
    "scripts/nightly.py",
    "scripts/run.sh",
    "scripts/vectors.sh",
    "testing/simulation/bugs/plant.sh",
    "testing/simulation/bugs/run",
]


class Checks(unittest.TestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.root = Path(folder.name, "clone")
        for name in COPIED:
            (self.root / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, self.root / name)
        self.bin = self.root / "bin"
        self.bin.mkdir()

    def run_script(self, *command: str, **env: str) -> subprocess.CompletedProcess[str]:
        env = {"PATH": f"{self.bin}:{os.environ['PATH']}", "HOME": str(self.root), "TEST_REPORT": str(self.root / "report"), **env}
        return subprocess.run(command, cwd=self.root, env=env, capture_output=True, text=True, check=False)

    def test_a_failed_check_is_not_tried_again_and_is_listed(self) -> None:
        check = "test -e tried || { touch tried; echo FAILED: too slow; exit 1; }"
        result = self.run_script("scripts/attempt.sh", "demo", "1", "sh", "-c", check, TEST_FAILURES="failures")
        self.assertEqual(result.returncode, 1)
        self.assertIn("demo failed:\n  FAILED: too slow", (self.root / "failures").read_text())

    def test_skipped_and_failed_rust_tests_are_listed(self) -> None:
        (self.root / "junit.xml").write_text(
            """<testsuites><testsuite>
              <testcase classname="a" name="skips" time="0.1"><system-out>ok</system-out><system-err>disk: SKIPPED</system-err></testcase>
              <testcase classname="a" name="fails" time="7.2"><failure/><system-err>it broke</system-err></testcase>
            </testsuite></testsuites>"""
        )
        self.run_script("scripts/junit.py", "junit.xml", TEST_FAILURES="failures", TEST_TIMES="times")
        found = [(self.root / name).read_text() for name in ("report", "failures", "times")]
        self.assertEqual(found, ["disk: SKIPPED\n", "\na fails failed:\n  it broke\n", "0 a skips\n7 a fails\n"])

    def commit_all(self) -> str:
        script = "git init -q && git add -A && git -c user.name=t -c user.email=t@localhost commit -qm t && git rev-parse --short=8 HEAD"
        return self.run_script("sh", "-c", script).stdout.strip()

    def test_the_nightly_run_keeps_its_budget_and_continues_with_what_is_most_overdue(self) -> None:
        (self.bin / "make").write_text('#!/bin/sh\necho "$1" >>../made\n[ "$1" != demo ]\n')
        (self.bin / "make").chmod(0o755)
        commit = self.commit_all()

        def made(*words: str) -> tuple[int, list[str]]:
            (self.root.parent / "made").write_text("")
            result = self.run_script("scripts/nightly.py", *words, XDG_CACHE_HOME=str(self.root.parent))
            return result.returncode, (self.root.parent / "made").read_text().split()

        self.assertEqual(made("--minutes", "4"), (1, ["demo", "demo-mesh"]))
        self.assertEqual(made("demo", "demo-mesh", "fuzz"), (1, ["fuzz", "demo-mesh", "demo"]))
        self.assertEqual(made("demo-mesh", "fuzz"), (0, ["fuzz", "demo-mesh"]))
        self.assertEqual(made("search-walks", "--minutes", "4"), (1, []))
        status = self.run_script("scripts/nightly.py", "--status", XDG_CACHE_HOME=str(self.root.parent)).stdout
        for row in (rf"fuzz +0 +{commit} ", rf"demo +~3 +never +FAILED at {commit} with CONCORDAT_SEED=\d+", r"search-walks +~30 +never"):
            self.assertRegex(status, row)

    def test_one_slow_pass_does_not_keep_a_nightly_check_out_of_later_budgets(self) -> None:
        self.stub("bin/make", "true")
        self.commit_all()
        results = self.root.parent / "concordat" / "nightly.json"
        results.parent.mkdir(exist_ok=True)
        results.write_text('{"demo": {"minutes": 61}}')
        result = self.run_script("scripts/nightly.py", "demo", "--minutes", "4", XDG_CACHE_HOME=str(self.root.parent))
        self.assertIn("=== demo passed", result.stdout)

    def stub(self, name: str, script: str) -> None:
        (self.root / name).write_text(f"#!/bin/sh\n{script}\n")
        (self.root / name).chmod(0o755)

    def test_a_nightly_check_keeps_the_seed_that_it_has_failed_with(self) -> None:
        self.stub("bin/make", '[ "$CONCORDAT_SEED" = 78 ] || [ -e ../mended ]')
        self.commit_all()

        def night(**env: str) -> tuple[int, bool]:
            result = self.run_script("scripts/nightly.py", "demo", "--minutes", "3", XDG_CACHE_HOME=str(self.root.parent), **env)
            return result.returncode, "with CONCORDAT_SEED=77" in result.stdout

        self.assertEqual([night(CONCORDAT_SEED="77"), night(), night(CONCORDAT_SEED="78")], [(1, True), (1, True), (0, True)])
        self.assertEqual(night(CONCORDAT_SEED="79"), (1, True))
        (self.root.parent / "mended").touch()
        self.assertEqual(night(), (0, False))

    def test_a_nightly_simulation_is_repeated_from_the_seed_that_has_failed(self) -> None:
        self.stub("bin/make", 'echo "$@"; echo "seed 100 fails; repeat it"; echo "seed 99 fails: looking"; false')
        self.commit_all()
        self.run_script("scripts/nightly.py", "voyages", XDG_CACHE_HOME=str(self.root.parent), CONCORDAT_SEED="7")
        result = self.run_script("scripts/nightly.py", "voyages", XDG_CACHE_HOME=str(self.root.parent))
        self.assertEqual(result.returncode, 1)
        self.assertIn("--from 99 ", result.stdout)

    def test_a_nightly_run_in_the_copy_runs_whole_checks_and_names_the_commit_of_the_checkout(self) -> None:
        self.stub("bin/make", '[ -z "$WALKS" ]')
        commit = self.commit_all()
        (self.root / "uncommitted").touch()
        copy = self.run_script("scripts/mirror.sh", XDG_CACHE_HOME=str(self.root.parent)).stdout.strip()
        result = self.run_script(f"{copy}/scripts/nightly.py", "demo", XDG_CACHE_HOME=str(self.root.parent), WALKS="1")
        self.assertEqual(result.returncode, 0)
        self.assertIn(f" {commit}+ ", result.stdout)

    def test_an_installation_is_built_apart_from_the_checkout(self) -> None:
        self.stub("bin/cargo", 'echo "in $CARGO_TARGET_DIR"; false')
        self.commit_all()
        self.assertIn("in /builds/install-check", self.run_script("scripts/install-check.sh", CARGO_TARGET_DIR="/builds").stdout)

    def test_the_search_for_an_unknown_bug_fails(self) -> None:
        result = self.run_script("testing/simulation/bugs/run", "vote-forgoten")
        self.assertEqual(result.returncode, 2)
        self.assertIn("There is no bug vote-forgoten", result.stderr)

    def test_the_nightly_comparison_fails_without_the_last_release(self) -> None:
        self.stub("bin/make", "true")
        self.commit_all()
        result = self.run_script("scripts/nightly.py", "compatibility", XDG_CACHE_HOME=str(self.root.parent))
        self.assertEqual(result.returncode, 1)
        self.assertIn("git fetch --unshallow", result.stdout)

    def test_planted_bugs_are_built_apart_from_the_tree_and_only_after_a_change(self) -> None:
        for crate in ("group-log", "kit", "sound"):
            (self.root / f"crates/{crate}/src").mkdir(parents=True)
            (self.root / f"crates/{crate}/Cargo.toml").write_text(f'[package]\nname = "{crate}"\n')
            (self.root / f"crates/{crate}/src/lib.rs").write_text("old\n")
        self.stub("bin/cargo", 'echo "$@"; mkdir -p ../../debug; touch ../../debug/simulate')
        (self.root / ".gitignore").write_text("/target\n")
        self.commit_all()
        patched = self.root / "target/planted/tree/crates/kit/src/lib.rs"

        def build(line: str) -> set[str]:
            patch = f"--- a/crates/kit/src/lib.rs\n+++ b/crates/kit/src/lib.rs\n@@ -1 +1 @@\n-old\n+{line}\n"
            (self.root / "testing/simulation/bugs/bug.patch").write_text(patch)
            result = self.run_script("testing/simulation/bugs/run", "--build")
            self.assertEqual((result.returncode, patched.read_text()), (0, f"{line}\n"), result.stderr)
            return set(re.findall(r"profile\.dev\.package\.([a-z-]+)", result.stdout))

        self.assertEqual(build("bug"), {"group-log", "kit"})
        os.utime(patched, (1, 1))
        build("bug")
        self.assertEqual(patched.stat().st_mtime, 1)
        build("another bug")
        self.assertGreater(patched.stat().st_mtime, 1)

    def test_an_interrupted_gate_fails_and_keeps_the_copy_locked_while_a_step_runs(self) -> None:
        resume = self.root.parent / "resume"
        os.mkfifo(resume)
        self.stub("scripts/doctor.sh", f"cat {resume}")
        self.commit_all()
        env = {"PATH": os.environ["PATH"], "XDG_CACHE_HOME": str(self.root.parent)}
        command = ["env", "--default-signal", ".ci/run"]
        for number in (signal.SIGTERM, signal.SIGHUP):
            with self.subTest(number), subprocess.Popen(command, cwd=self.root, env=env, stdout=subprocess.PIPE, text=True) as gate:
                # Opening the pipe waits for the first step, and closing it ends that step.
                with resume.open("w"), (self.root.parent / "concordat/checkout.lock").open() as lock:
                    gate.send_signal(number)
                    self.assertRaises(BlockingIOError, fcntl.flock, lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                self.assertIn("=== Failed", gate.communicate()[0].splitlines()[-1])
                self.assertEqual(gate.returncode, 128 + number)

    def test_the_copy_of_a_checkout_has_its_changes_and_nothing_else(self) -> None:
        for name in ("same", "changed", "deleted"):
            (self.root / name).write_text("old")
        self.commit_all()

        def mirror() -> Path:
            return Path(self.run_script("scripts/mirror.sh", XDG_CACHE_HOME=str(self.root.parent)).stdout.strip())

        copy = mirror()
        for name in ("same", "changed"):
            os.utime(copy / name, (1, 1))
        self.run_script("git", "-C", str(copy), "update-index", "--refresh")
        (copy / "left-over").write_text("")
        crashes = [copy / f"testing/fuzz/{folder}/mls/crash" for folder in ("artifacts", "tracker/artifacts")]
        for crash in crashes:
            crash.parent.mkdir(parents=True)
            crash.touch()
        (self.root / "deleted").unlink()
        for name in ("changed", "added"):
            (self.root / name).write_text("new")
            os.utime(self.root / name, (1, 1))
        self.assertEqual(mirror(), copy)
        found = {path.name: (path.read_text(), path.stat().st_mtime > 1) for path in copy.iterdir() if path.is_file() and not path.suffix}
        self.assertEqual(found, {"same": ("old", False), "changed": ("new", True), "added": ("new", True)})
        self.assertTrue(all(crash.exists() for crash in crashes))

    def test_a_skip_is_listed(self) -> None:
        self.run_script("scripts/attempt.sh", "vectors", "1", "echo", "vectors: SKIPPED")
        self.assertEqual((self.root / "report").read_text(), "vectors: SKIPPED\n")

    def test_a_failed_or_wrong_download_provides_no_vectors(self) -> None:
        for curl in ("exit 6", "echo something else"):
            (self.bin / "curl").write_text(f"#!/bin/sh\n{curl}\n")
            (self.bin / "curl").chmod(0o755)
            result = self.run_script("scripts/vectors.sh")
            self.assertEqual((result.returncode, result.stdout), (0, ""))
            self.assertIn("could not be downloaded", result.stderr)

    def test_a_named_folder_without_the_vectors_fails(self) -> None:
        result = self.run_script("scripts/vectors.sh", TEST_VECTORS=str(self.bin))
        self.assertNotEqual(result.returncode, 0)
        self.assertIn("does not have the files", result.stderr)

    def test_kubernetes_fails_without_a_cluster(self) -> None:
        for tool in ("bash", "dirname", "mktemp", "realpath", "rm"):
            (self.bin / tool).symlink_to(shutil.which(tool) or tool)
        result = self.run_script("helm/e2e/here", "programs", PATH=str(self.bin))
        self.assertNotEqual(result.returncode, 0)
        self.assertIn("kind is missing", result.stderr)

    def test_the_changelog_must_name_the_last_release(self) -> None:
        self.assertEqual(self.run_script("scripts/last-release.sh", "check").returncode, 0)
        (self.root / ".config/last-release").write_text(f"version=99.0.0\ncommit={'0' * 40}\n")
        result = self.run_script("scripts/last-release.sh", "check")
        self.assertNotEqual(result.returncode, 0)
        self.assertIn("CHANGELOG.md", result.stderr)

    def test_an_upward_import_fails_however_it_is_written(self) -> None:
        source = self.root / "sdk/rust/src"
        (source / "store").mkdir(parents=True)
        for server in ("mls-gateway", "ordering-service"):
            (self.root / server / "src").mkdir(parents=True)
            (self.root / server / "src/lib.rs").touch()
        (source / "lib.rs").write_text("pub use client::{Client, run::{self as running}};\npub use model::{Id, error::{self, Error}};\n")

        def passes(code: str) -> bool:
            (source / "store/pages.rs").write_text(f"{code}\nfn last() {{}}\n")
            result = self.run_script("scripts/check-layers.py")
            self.assertNotIn("Traceback", result.stderr)
            return result.returncode == 0

        for code in ("use crate::{Id, error::Error, intents::{a, b,},};", "use super::app;", "// crate::app::App", "mod tests { use super::super::app; }"):
            self.assertTrue(passes(code), code)
        for code in ("use crate::{Id, app::{App as A}};", "use crate::Client;", "fn f() { crate::client::f() }", "use super::super::app;", "use crate::*;"):
            self.assertFalse(passes(code), code)
        for name, code in (("mls-gateway/src/store.rs", "use crate::demls::Group;"), ("ordering-service/src/storage.rs", "use crate::node::Node;")):
            (self.root / name).write_text(f"{code}\nfn last() {{}}\n")
            self.assertFalse(passes(""), name)
            (self.root / name).unlink()

    def test_the_table_of_outages_has_a_row_for_everything_and_for_nothing_else(self) -> None:
        for folder in ("docs/operate", "docs/reference", "helm/concordat/alerts", "proto/concordat/gateway"):
            shutil.copytree(ROOT / folder, self.root / folder)
        self.assertEqual(self.run_script("scripts/check-outages.py").returncode, 0)
        page, settings = "docs/reference/outages.md", "docs/reference/settings.md"
        for file, old, new, complaints in [
            (settings, "admin shrink\n", "admin grow\n", ["admin grow has no row", "admin shrink does not exist"]),
            (settings, "site pending\n", "site sync\n", ["site sync has no row", "site pending does not exist"]),
            ("proto/concordat/gateway/v1/people.proto", "rpc SetBlocked", "rpc Mute", ["Mute has no row", "SetBlocked does not exist"]),
            ("helm/concordat/alerts/concordat.yaml", "alert: ConcordatClockOff", "alert: Fire", ["Fire has no row", "ClockOff does not exist"]),
            ("docs/operate/scale.md", "## Add nodes", "## Grow", ["scale.md#grow has no row", "scale.md#add-nodes does not exist"]),
            (page, "| `GetGroupInfo` |", "| `GetGroupInfo`, `GetHead` |", ["GetHead has 2 rows"]),
            (page, "`admin status` | Process | Local", "`admin status` | Planet | Magic", ["'Planet' is not", "'Magic' is not"]),
            (page, "| Stalled | As when down | As when down |", "| Stalled | | As when down |", ["needs a text"]),
        ]:
            with self.subTest(new):
                text = (self.root / file).read_text()
                (self.root / file).write_text(text.replace(old, new))
                result = self.run_script("scripts/check-outages.py")
                (self.root / file).write_text(text)
                self.assertEqual(result.returncode, 1)
                for complaint in complaints:
                    self.assertIn(complaint, result.stdout)


if __name__ == "__main__":
    unittest.main()
