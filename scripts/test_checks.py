"""Shows that the scripts behind the checks fail when they should. Each test runs copies of them in an empty folder."""

import os
import re
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
COPIED = [
    ".config/depends-on-load.txt",
    ".config/last-release",
    "CHANGELOG.md",
    "helm/e2e/here",
    "scripts/attempt.sh",
    "scripts/check-layers.py",
    "scripts/check-outages.py",
    "scripts/last-release.sh",
    "scripts/vectors.sh",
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

    def passes_after_failing_once(self, name: str, message: str, **env: str) -> bool:
        check = 'test -e tried && rm tried || { touch tried; printf "thread panicked at here:\\n%s\\n" "$0"; exit 1; }'
        (self.root / "tried").unlink(missing_ok=True)
        return self.run_script("scripts/attempt.sh", name, "1", "sh", "-c", check, message, **env).returncode == 0

    def test_the_property_under_test_gets_no_second_try(self) -> None:
        for name, message in [
            ("rolling_restart::a_rolling_restart_under_load_fails_no_commit", "a call failed while nodes were restarted"),
            ("rolling_restart::a_rolling_restart_under_load_fails_no_commit", 'Timeout { what: "50 more commits" }'),
            ("rotation::certificates_and_the_authority_are_replaced", "a call failed while certificates were replaced"),
            ("branches::registration::whoever_is_told_that_a_group_exists_can_go_on_with_it_at_once", "it took 9.8s"),
            ("flood::a_flood_on_one_group_is_refused_and_does_not_slow_another", "there was a turn without a flood"),
            ("ci/packages", 'Error: bob timed out waiting for "message"'),
        ]:
            with self.subTest(message):
                self.assertFalse(self.passes_after_failing_once(name, message))

    def test_a_flaky_check_is_listed_and_fails_the_nightly_run(self) -> None:
        self.assertTrue(self.passes_after_failing_once("ci/demo", "too slow"))
        self.assertIn("FLAKY: ci/demo", (self.root / "report").read_text())
        self.assertFalse(self.passes_after_failing_once("ci/demo", "too slow", FAIL_ON_FLAKY="1"))

    def test_the_nightly_run_has_each_step_that_the_gate_may_retry(self) -> None:
        steps = re.findall(r"^ci/(\S+)", (ROOT / ".config/depends-on-load.txt").read_text(), re.MULTILINE)
        [recipe] = re.findall(r"^nightly:.*\n((?:\t.*\n)+)", (ROOT / "Makefile").read_text(), re.MULTILINE)
        self.assertTrue(steps)
        for step in steps:
            self.assertIn(step, recipe.split())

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
