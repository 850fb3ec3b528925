"""The scenarios of docs/apps/, in TypeScript, Python, Kotlin and Rust, with TLS, tokens and access control. test_swift.py adds Swift.

Each program (`manual/`, and `concordat-manual` for Rust) has one scenario for each page, with people of its own, and prints what they observe.
All have to print `manual/expected.txt`. scripts/snippets.py copies their marked regions into the pages.

Their arguments are: the gateway, an address without a gateway, the attachment store, `concordat-certs`, its folder, a folder for states, and
the scenarios to run. Set SCENARIOS="groups roles" to run only those.
"""

import os
import re
import shutil
import socket
import subprocess
import unittest
from pathlib import Path

from programs import ROOT, Gateway, Secured, new_folder, program

MANUAL = Path(__file__).resolve().parent / "manual"
ONLY = os.environ.get("SCENARIOS", "").split()
TIMEOUT_SECONDS = 240


def installed(name: str) -> Path:
    """A folder in which `test_page` has installed a package."""
    return Path(os.environ["SCRATCH"], name)


def expected() -> str:
    scenarios = re.split(r"^(?=# )", (MANUAL / "expected.txt").read_text(), flags=re.MULTILINE)
    return "".join(text for text in scenarios if text and (not ONLY or text.split()[1] in ONLY))


class Transcript(unittest.TestCase):
    maxDiff = None

    @classmethod
    def setUpClass(cls) -> None:
        cls.secured = Secured(has_disk=True)
        cls.addClassCleanup(cls.secured.stop)
        cls.dev = Gateway()
        cls.addClassCleanup(cls.dev.stop)
        # It never listens, so its port refuses connections, and no other program can take it.
        cls.closed = socket.socket()
        cls.addClassCleanup(cls.closed.close)
        cls.closed.bind(("127.0.0.1", 0))

    def check(self, *command: str | Path, **variables: str) -> None:
        unreachable = f"https://127.0.0.1:{self.closed.getsockname()[1]}"
        arguments = [self.secured.address, unreachable, self.dev.attachments, program("concordat-certs"), self.secured.certs, new_folder(), *ONLY]
        env = {**os.environ, **variables}
        done = subprocess.run([*command, *arguments], env=env, capture_output=True, encoding="utf-8", timeout=TIMEOUT_SECONDS, check=False)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        self.assertEqual(done.stdout, expected())


class Manual(Transcript):
    def test_typescript(self) -> None:
        here = installed("chat") / "manual"
        shutil.copytree(MANUAL, here, dirs_exist_ok=True)
        (here / "package.json").write_text('{ "type": "module" }')
        flags = "--strict --noUncheckedIndexedAccess --skipLibCheck --module nodenext --target es2023 --lib es2023,dom manual.ts"
        subprocess.run([ROOT / "sdk/typescript/node_modules/.bin/tsc", *flags.split()], cwd=here, check=True)
        self.check("node", here / "node.mjs", NODE_EXTRA_CA_CERTS=self.secured.ca)

    def test_python(self) -> None:
        # Most of its clients get no `ca`, and use the system's CAs.
        self.check(installed("chat-python") / "env/bin/python", "-X", "utf8", MANUAL / "manual.py", SSL_CERT_FILE=self.secured.ca)

    def test_kotlin(self) -> None:
        here = installed("manual-kotlin")
        here.mkdir(exist_ok=True)
        shutil.copy(installed("chat-kotlin") / "pom.xml", here)
        shutil.copy(MANUAL / "Manual.kt", here)
        subprocess.run(["mvn", "-q", "-B", "compile", "dependency:build-classpath", "-Dmdep.outputFile=classpath"], cwd=here, check=True)
        self.check("java", "-XX:TieredStopAtLevel=1", "-cp", f"{here / 'target/classes'}:{(here / 'classpath').read_text()}", "ManualKt")

    def test_rust(self) -> None:
        self.check(program("concordat-manual"))


if __name__ == "__main__":
    unittest.main()
