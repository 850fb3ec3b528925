"""Runs the tests of an example app against a gateway with TLS and tokens, which pushes to mocks of APNs and FCM.

The tests get environment variables that begin with PHONE_: GATEWAY, CA, a FOLDER for states, TOKEN_NAME for each person, a DEVICE_TOKEN, and PUSH,
a file that appears with the first push to that device.
"""

import os
import subprocess
import threading
import unittest
from pathlib import Path

from programs import Secured, new_folder
from test_manual import TIMEOUT_SECONDS
from test_phone import PushServices

DEVICE_TOKEN = bytes(range(32)).hex()


def deliver(services: PushServices, file: Path) -> None:
    request = services.of(DEVICE_TOKEN).get()
    assert request["status"] == 200, request
    partial = file.with_suffix(".partial")
    partial.write_text(request["push"])
    partial.rename(file)


def run_app_tests(test: unittest.TestCase, *command: str | Path) -> str:
    """Returns what the command has printed."""
    services, folder = PushServices(), new_folder()
    gateway = Secured(flags=services.start)
    test.addCleanup(services.process.wait)
    test.addCleanup(services.process.stdin.close)
    test.addCleanup(gateway.stop)
    threading.Thread(target=deliver, args=(services, folder / "push"), daemon=True).start()
    settings = {"GATEWAY": gateway.address, "CA": gateway.ca, "FOLDER": folder, "DEVICE_TOKEN": DEVICE_TOKEN, "PUSH": folder / "push"}
    settings |= {f"TOKEN_{person}": gateway.token(person) for person in ("ann", "bob", "cy")}
    env = os.environ | {f"PHONE_{name}": str(value) for name, value in settings.items()}
    done = subprocess.run(command, env=env, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False)
    test.assertEqual(done.returncode, 0, done.stdout + done.stderr)
    return done.stdout
