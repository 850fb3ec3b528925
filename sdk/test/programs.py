"""The project's own programs, as the tests use them."""

import asyncio
import os
import re
import socket
import subprocess
import tempfile
import threading
import time
import urllib.request
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
_TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))
_FOLDERS = [Path(os.environ["CONCORDAT_BIN"])] if "CONCORDAT_BIN" in os.environ else [_TARGET / "debug", _TARGET / "release"]
_QUIET = {"CONCORDAT_LOG": "error", **os.environ}


def program(name):
    for folder in _FOLDERS:
        if (folder / name).exists():
            return str(folder / name)
    raise FileNotFoundError(f"{name} is not built: cargo build -p {name}, or name its folder in CONCORDAT_BIN")


def new_folder():
    return Path(tempfile.mkdtemp(prefix="apps-"))


class Gateway:
    """`mls-gateway dev` on a port of its own."""

    def __init__(self):
        command = [program("mls-gateway"), "dev", "--listen", "127.0.0.1:0"]
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=_QUIET)
        greeting = ""
        for line in self.process.stdout:
            greeting += line
            if line.startswith("Ctrl-C"):
                break
        self.address = re.search(r"^gateway\s+(\S+)$", greeting, re.M)[1]
        self.page = re.search(r"^page\s+(http://[^:]+:\d+)", greeting, re.M)[1]
        self.attachments = re.search(r"^attachments\s+(\S+)$", greeting, re.M)[1]
        threading.Thread(target=self.process.stdout.read, daemon=True).start()

    def stop(self):
        self.process.terminate()
        self.process.wait()


class Secured:
    """A gateway with TLS that wants tokens, in front of a cluster of one node. DeMLS and DiMLS groups need `has_disk`.

    `flags` is called when the certificates exist, and returns more flags for the gateway.
    """

    def __init__(self, has_disk=False, flags=lambda _: []):
        self.folder = new_folder()
        self.certs = self.folder / "certs"
        subprocess.run([program("concordat-certs"), "init", str(self.certs)], check=True, stdout=subprocess.DEVNULL)
        self.ca = str(self.certs / "ca.pem")
        node, peer, node_admin, listen, admin = _free_addresses(5)
        self.processes = []
        self._start("ordering-service", "--node-id", "1", "--data-dir", str(self.folder / "node"), "--listen", node, "--peer-listen", peer,
                    "--admin-listen", node_admin, *self._shown("node-1"))
        bootstrap = [program("ordering-service"), "admin", "--server", node, *self._shown("operator-1"), "bootstrap", "--node", f"1={peer},{node}"]
        _eventually(lambda: subprocess.run(bootstrap, check=True, capture_output=True))
        disk = ["--data-dir", str(self.folder / "gateway")] if has_disk else []
        self._start("mls-gateway", "--ordering", node, "--listen", listen, "--admin-listen", admin, "--token-keys",
                    str(self.certs / "tokens.pem"), *disk, *flags(self), "--push-host", "push.invalid", *self._shown("gateway-1"))
        _eventually(lambda: urllib.request.urlopen(f"http://{admin}/readyz").close())
        self.address = f"https://{listen}"
        self.admin = f"http://{admin}"

    def _shown(self, name):
        files = {"--tls-cert": f"{name}.pem", "--tls-key": f"{name}.key", "--tls-ca": "ca.pem"}
        return [word for flag, file in files.items() for word in (flag, str(self.certs / file))]

    def _start(self, name, *arguments):
        self.processes.append(subprocess.Popen([program(name), "serve", *arguments], stdout=subprocess.DEVNULL, env=_QUIET))

    def token(self, client, seconds=3600):
        command = [program("concordat-certs"), "token", str(self.certs), client, "--seconds", str(seconds)]
        return subprocess.run(command, check=True, capture_output=True, text=True).stdout.strip()

    def token_file(self, client):
        path = new_folder() / "token"
        path.write_text(self.token(client))
        return str(path)

    def stop(self):
        for process in self.processes:
            process.terminate()
            process.wait()


def _free_addresses(count):
    sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
    addresses = [f"127.0.0.1:{one.getsockname()[1]}" for one in sockets]
    for one in sockets:
        one.close()
    return addresses


def _eventually(work):
    deadline = time.monotonic() + 30
    while True:
        try:
            return work()
        except (OSError, subprocess.CalledProcessError):
            if time.monotonic() > deadline:
                raise
            time.sleep(0.2)


class Shell:
    """Somebody who uses the command `mls-client`: each call is one command, and returns what it printed."""

    def __init__(self, name, address, secured=None):
        self.env = {**os.environ, "CONCORDAT_STATE": str(new_folder() / f"{name}.state"), "CONCORDAT_GATEWAY": address}
        if secured:
            self.env |= {"CONCORDAT_CA": secured.ca, "CONCORDAT_TOKEN_FILE": secured.token_file(name)}

    async def __call__(self, *arguments):
        command = [program("mls-client"), *arguments]
        done = await asyncio.to_thread(subprocess.run, command, env=self.env, capture_output=True, text=True, timeout=60)
        if done.returncode != 0:
            raise RuntimeError(f"{arguments}: {done.stderr}")
        return done.stdout.strip()
