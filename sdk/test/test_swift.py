"""The Swift package that `test_page` has built, on this machine and against real gateways. scripts/swift.sh provides the toolchain."""

import shutil
import subprocess
import unittest
from pathlib import Path

from phone_app import run_app_tests
from test_manual import MANUAL, Transcript, installed
from test_page import SECTIONS, Reader

PROJECT = installed("swift")


def setUpModule() -> None:
    shutil.copytree(Path(__file__).with_name("swift"), PROJECT, dirs_exist_ok=True)
    (PROJECT / "Manual").mkdir(exist_ok=True)
    shutil.copy(MANUAL / "Manual.swift", PROJECT / "Manual/main.swift")
    subprocess.run(["swift", "build", "--build-tests"], cwd=PROJECT, check=True)


class GettingStarted(Reader):
    def test_a_first_conversation(self) -> None:
        self.follow(SECTIONS["Swift"])


class Manual(Transcript):
    def test_scenarios(self) -> None:
        self.check("swift", "run", "--skip-build", "--package-path", PROJECT, "Manual")


class App(unittest.TestCase):
    def test_the_app_of_the_page_for_ios_and_the_idioms_of_swift(self) -> None:
        self.assertRegex(run_app_tests(self, "swift", "test", "--skip-build", "--package-path", PROJECT), "Executed [1-9]")
