"""Follows docs/apps/getting-started.md and proto/README.md word for word, in empty folders outside the checkout.

The other tests use the packages that it installs there.
"""

import os
import re
import shutil
import subprocess
import unittest
from pathlib import Path

from programs import ROOT, Gateway

PAGE = (ROOT / "docs/apps/getting-started.md").read_text()
PROTO = (ROOT / "proto/README.md").read_text()
# A block of code, and what was said before it.
STEP = re.compile(r"(?P<said>(?:(?!```).*\n)*)```(?P<language>\w+)\n(?P<code>(?:(?!```).*\n)*)```\n")
FIRST = PAGE.split("\n## A first conversation\n")[1].split("\n## ")[0]
SECTIONS = {section.split("\n")[0]: section for section in [*FIRST.split("\n### ")[1:], PROTO]}


class Reader(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.gateway = Gateway()
        cls.addClassCleanup(cls.gateway.stop)

    def follow(self, section: str) -> None:
        self.here, printed = ROOT, ""
        for step in STEP.finditer(section):
            printed += self.take(**step.groupdict())
        if "Save this as" in section:
            self.assertIn(re.search(r"It prints `(.*?)`", FIRST)[1], printed)

    def take(self, said, language, code):
        """Takes one step. Returns what it printed."""
        if language == "sh":
            return self.shell(code)
        saved, run = re.search(r"Save this as `(.+?)`", said), re.search(r"run `(.+?)`", said)
        self.assertTrue(saved, f"the page does not say what to do with:\n{code}")
        (self.here / saved[1]).write_text(self.as_here(code))
        return self.shell(run[1]) if run else ""

    def as_here(self, text):
        """The same with the folders and addresses of this test."""
        places = {
            "/tmp/": f"{os.environ['SCRATCH']}/",
            "/tmp)": f"{os.environ['SCRATCH']})",
            "http://127.0.0.1:7400": self.gateway.address,
            "127.0.0.1:7400": self.gateway.address.removeprefix("http://"),
        }
        for there, here in places.items():
            text = text.replace(there, here)
        return text

    def shell(self, command):
        """Runs it where the last one has led."""
        here = Path(os.environ["SCRATCH"], "here")
        env = {**os.environ, "CONCORDAT_GATEWAY": self.gateway.address}
        script = f"{self.as_here(command)}\npwd >{here}"
        done = subprocess.run(["bash", "-ec", script], cwd=self.here, env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=1800)
        self.assertEqual(done.returncode, 0, f"{command}\n{done.stdout}")
        self.here = Path(here.read_text().strip())
        return done.stdout


class Page(Reader):
    def test_a_stranger_gets_from_nothing_to_a_message_in_every_language(self):
        for title, section in SECTIONS.items():
            # test_swift.py follows that section, which needs a large toolchain.
            if title != "Swift":
                with self.subTest(title):
                    self.follow(section)

    def test_the_javascript_of_the_page_is_typescript(self):
        here = Path(os.environ["SCRATCH"], "chat")
        shutil.copy(here / "talk.mjs", here / "talk.mts")
        compiler = ROOT / "sdk/typescript/node_modules/.bin/tsc"
        flags = "--noEmit --strict --skipLibCheck --module nodenext --target es2023 --lib es2023,dom talk.mts"
        done = subprocess.run([compiler, *flags.split()], cwd=here, capture_output=True, text=True)
        self.assertEqual(done.returncode, 0, done.stdout)


if __name__ == "__main__":
    unittest.main()
