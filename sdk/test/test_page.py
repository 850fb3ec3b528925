"""Does what docs/apps/clients.md says, as it says it, in empty folders outside of the checkout. What it installs there is what the other tests use."""

import os
import re
import shutil
import subprocess
import textwrap
import unittest
from pathlib import Path

from programs import ROOT, Gateway, Secured

PAGE = (ROOT / "docs/apps/clients.md").read_text()
# A block of code, and what was said before it.
STEP = re.compile(r"(?P<said>(?:(?!```).*\n)*)```(?P<language>\w+)\n(?P<code>(?:(?!```).*\n)*)```\n")
# Parts of programs, and what a program needs around them. Those are about real gateways.
AROUND = {
    "js": """
        import { connect } from "@concordat/client"
        const myServer = { freshToken: () => process.env.TOKEN }
        %s
        process.exit()
    """,
    "python": """
        import asyncio, os
        from concordat import Client
        fresh_token = lambda: os.environ["TOKEN"]
        async def main():
            %s
        asyncio.run(main())
    """,
}
RUN = {"js": "node part.mjs", "python": "env/bin/python part.py"}


class Page(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.gateway, cls.secured = Gateway(), Secured()
        cls.addClassCleanup(cls.gateway.stop)
        cls.addClassCleanup(cls.secured.stop)

    def test_a_stranger_gets_from_nothing_to_a_message_in_every_language(self):
        first = PAGE.split("\n## A first conversation\n")[1].split("\n## ")[0]
        expected = re.search(r"It prints `(.*)`", first)[1]
        for section in first.split("\n### ")[1:]:
            title = section.split("\n")[0]
            with self.subTest(title):
                self.here, printed = ROOT, ""
                for step in STEP.finditer(section):
                    printed += self.take(**step.groupdict())
                if "Save this as" in section:
                    self.assertIn(expected, printed)

    def test_the_javascript_of_the_page_is_typescript(self):
        here = Path(os.environ["SCRATCH"], "chat")
        shutil.copy(here / "talk.mjs", here / "talk.mts")
        compiler = ROOT / "sdk/typescript/node_modules/.bin/tsc"
        flags = "--noEmit --strict --skipLibCheck --module nodenext --target es2023 --lib es2023,dom talk.mts"
        done = subprocess.run([compiler, *flags.split()], cwd=here, capture_output=True, text=True)
        self.assertEqual(done.returncode, 0, done.stdout)

    def take(self, said, language, code):
        """Takes one step. Returns what it printed."""
        if language == "sh":
            return self.shell(code)
        saved, run = re.search(r"Save this as `(.+?)`", said), re.search(r"run `(.+?)`", said)
        if saved:
            (self.here / saved[1]).write_text(self.as_here(code))
            return self.shell(run[1]) if run else ""
        *_, name = RUN[language].split()
        before, after = textwrap.dedent(AROUND[language]).split("%s")
        indent = before.split("\n")[-1]
        (self.here / name).write_text(before + textwrap.indent(self.as_here(code), indent).strip() + after)
        return self.shell(RUN[language])

    def as_here(self, text):
        """The same with the folders and addresses of this test."""
        places = {
            "/tmp/": f"{os.environ['SCRATCH']}/",
            "/tmp)": f"{os.environ['SCRATCH']})",
            "http://127.0.0.1:7400": self.gateway.address,
            "127.0.0.1:7400": self.gateway.address.removeprefix("http://"),
            "https://chat.example": self.secured.address,
        }
        for there, here in places.items():
            text = text.replace(there, here)
        return text

    def shell(self, command):
        """Runs it where the last one has led."""
        here = Path(os.environ["SCRATCH"], "here")
        known = {"NODE_EXTRA_CA_CERTS": self.secured.ca, "SSL_CERT_FILE": self.secured.ca, "TOKEN": self.secured.token("ann")}
        env = {**os.environ, "CONCORDAT_GATEWAY": self.gateway.address} | (known if "part." in command else {})
        script = f"{self.as_here(command)}\npwd >{here}"
        done = subprocess.run(["bash", "-ec", script], cwd=self.here, env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=1800)
        self.assertEqual(done.returncode, 0, f"{command}\n{done.stdout}")
        self.here = Path(here.read_text().strip())
        return done.stdout


if __name__ == "__main__":
    unittest.main()
