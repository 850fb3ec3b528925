"""One list of scenarios for the clients in Rust, TypeScript, Python and Kotlin, which are members of one group in each of them.

Each is a process (`echo/`, and `concordat-echo` for Rust) that prints "ready" and then answers every message with "again: " and its text. Before
it answers "renew" it renews its keys three times. After "count" it sends numbers, prints each that is in the log, and renews its keys in between.
"ping" gets no answer: it prints "pong" when it is done with all before.
"""

import asyncio
import json
import os
import resource
import shutil
import subprocess
import sys
import unittest
import urllib.request
from collections import Counter
from pathlib import Path

from concordat import Client
from programs import Gateway, Secured, new_folder, program
from test_groups import TIMEOUT, Person

ECHO = Path(__file__).parent / "echo"
COMMANDS: dict[str, list[str]] = {}


def setUpModule():
    """Uses the packages that `test_page` has installed."""
    scratch = Path(os.environ["SCRATCH"])
    shutil.copy(ECHO / "echo.mjs", scratch / "chat")
    kotlin = scratch / "chat-kotlin"
    shutil.copy(ECHO / "Echo.kt", kotlin)
    subprocess.run(["mvn", "-q", "-B", "compile", "dependency:build-classpath", "-Dmdep.outputFile=classpath"], cwd=kotlin, check=True)
    classes = f"{kotlin / 'target/classes'}:{(kotlin / 'classpath').read_text()}"
    COMMANDS.update(
        kotlin=["java", "-XX:TieredStopAtLevel=1", "-cp", classes, "EchoKt"],
        python=[sys.executable, str(ECHO / "echo.py")],
        rust=[program("concordat-echo")],
        typescript=["node", str(scratch / "chat/echo.mjs")],
    )


class Wire:
    """The way to a gateway. While it is lossy, the first longer request of each connection arrives, and its answer does not."""

    def __init__(self, port: int):
        self.port, self.losses = port, 0
        self.connections: list[dict[str, bool]] = []

    async def open(self) -> str:
        self.server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        return f"https://127.0.0.1:{self.server.sockets[0].getsockname()[1]}"

    def lose_answers(self) -> None:
        for connection in self.connections:
            connection["is_lossy"] = True

    async def _serve(self, from_client, to_client) -> None:
        from_gateway, to_gateway = await asyncio.open_connection("127.0.0.1", self.port)
        connection = {"is_lossy": False, "has_asked": False}
        self.connections.append(connection)

        async def up():
            while data := await from_client.read(1 << 16):
                connection["has_asked"] |= connection["is_lossy"] and len(data) > 1000
                to_gateway.write(data)

        async def down():
            while data := await from_gateway.read(1 << 16):
                if connection["has_asked"]:
                    self.losses += 1
                    return
                to_client.write(data)

        tasks = [asyncio.create_task(up()), asyncio.create_task(down())]
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in tasks:
                task.cancel()
                task.add_done_callback(lambda task: task.cancelled() or task.exception())
            to_client.close()
            to_gateway.close()


class Members(unittest.IsolatedAsyncioTestCase):
    secured: Secured | None = None

    async def meet(self, name: str, gateway: str) -> Person:
        proof = {"ca": self.secured.ca, "token": self.secured.token(name)} if self.secured else {}
        client = await Client.connect(name, str(new_folder() / "state"), gateway=gateway, **proof)
        self.addAsyncCleanup(client.stop)
        return Person(client)

    async def begin(self, group, gateway: str) -> None:
        """Starts all of them on new states, and has them answer in `group`."""
        self.group, self.gateway, self.folder = group, gateway, new_folder()
        self.addAsyncCleanup(self.kill)
        await self.start()
        await group.invite(list(COMMANDS))
        await self.all_answer("hello")

    async def start(self) -> None:
        self.processes = {}
        for name, command in COMMANDS.items():
            proof = [self.secured.ca, self.secured.token_file(name)] if self.secured else []
            # Python ignores SIGXFSZ, and they inherit that: on a full disk their writes fail, and they live on.
            self.processes[name] = await asyncio.create_subprocess_exec(
                *command, name, str(self.folder / name), self.gateway, *proof, stdout=subprocess.PIPE, restore_signals=False
            )
        for name in COMMANDS:
            self.assertEqual(await self.line(name), "ready", name)

    async def line(self, name: str) -> str:
        return (await asyncio.wait_for(self.processes[name].stdout.readline(), TIMEOUT)).decode().strip()

    async def kill(self) -> None:
        for name, process in self.processes.items():
            self.assertIsNone(process.returncode, f"{name} has ended by itself")
            process.kill()
            await process.communicate()

    async def said(self, group=None) -> Counter:
        return Counter((said.sender, said.text) for said in await (group or self.group).messages(most=100_000))

    async def all_have_answered(self, text: str, group=None, times: int = 1) -> None:
        for _ in range(TIMEOUT * 20):
            said = await self.said(group)
            if not (silent := [name for name in COMMANDS if said[name, f"again: {text}"] < times]):
                return
            await asyncio.sleep(0.05)
        self.fail(f"{silent} have not answered {text[:20]}")

    async def all_answer(self, text: str) -> None:
        await self.group.send(text)
        await self.all_have_answered(text)

    async def assert_nothing_is_there_twice(self) -> None:
        await self.all_answer("is that all?")
        self.assertEqual([said for said, times in (await self.said()).items() if times > 1], [])


class WithTokens(Members):
    @classmethod
    def setUpClass(cls):
        cls.secured = Secured()
        cls.addClassCleanup(cls.secured.stop)

    async def asyncSetUp(self):
        self.wire = Wire(int(self.secured.address.rsplit(":", 1)[1]))
        gateway = await self.wire.open()
        self.addCleanup(self.wire.server.close)
        ann = await self.meet("ann", self.secured.address)
        await self.begin(await ann.client.create(), gateway)

    async def test_of_commits_at_the_same_time_each_holds(self):
        before = (await self.group.state()).epoch
        await self.all_answer("renew")
        self.assertEqual((await self.group.state()).epoch, before + 3 * len(COMMANDS))

    async def test_after_a_lost_answer_the_message_is_in_the_log_once(self):
        self.wire.lose_answers()
        await self.all_answer("long " * 400)
        await self.assert_nothing_is_there_twice()
        self.assertGreaterEqual(self.wire.losses, len(COMMANDS))

    async def test_a_killed_process_has_lost_nothing(self):
        await self.group.send("count")
        sent = {(name, f"again: {await self.line(name)}") for name in COMMANDS for _ in range(5)}
        await self.kill()
        await self.start()
        await self.assert_nothing_is_there_twice()
        self.assertLessEqual(sent, set(await self.said()))

    async def test_a_state_from_a_backup_is_understood(self):
        await self.kill()
        backup = shutil.copytree(self.folder, new_folder() / "backup", ignore=shutil.ignore_patterns("*.lock-*"))
        await self.start()
        await self.all_answer("after the backup")
        await self.all_answer("renew")
        await self.kill()
        self.folder = backup
        await self.start()
        # They read it again. Whoever has answered it is back in the group.
        await self.all_have_answered("renew", times=2)
        await self.all_answer("after the restore")

    async def test_after_a_full_disk_everything_is_read(self):
        def leave_room(size: int) -> None:
            for process in self.processes.values():
                resource.prlimit(process.pid, resource.RLIMIT_FSIZE, (size, resource.RLIM_INFINITY))

        # Their last answers are in the log, but a send that has yet to store that would fail.
        await self.group.send("ping")
        for name in COMMANDS:
            self.assertEqual(await self.line(name), "pong", name)
        leave_room(1)
        await self.group.send("while the disk is full")
        # Time to fail in. Whoever answers has said something that it could not store.
        await asyncio.sleep(2)
        self.assertNotIn("again: while the disk is full", {text for _, text in await self.said()})
        leave_room(resource.RLIM_INFINITY)
        await self.all_have_answered("while the disk is full")
        await self.assert_nothing_is_there_twice()


class InAPartition(Members):
    """On `mls-gateway dev`, whose two sites can be cut apart."""

    async def test_a_demls_group_goes_on_at_both_sites_and_nothing_is_lost(self):
        dev = Gateway()
        self.addCleanup(dev.stop)
        ask = lambda method, path: urllib.request.urlopen(urllib.request.Request(f"{dev.page}/{path}", method=method)).read()
        south = json.loads(ask("POST", "people"))["gateways"]["south"]
        ann, bob = await self.meet("ann", dev.address), await self.meet("bob", south)
        northern = await ann.client.create_demls()
        await northern.invite(["bob"])
        await self.begin((await bob.next("joined")).group, south)
        await self.all_have_answered("hello", northern)
        ask("DELETE", "link")
        await northern.update()
        await northern.send("in the north")
        await self.all_answer("in the south")
        await self.all_answer("renew")
        self.assertNotIn(("bob", "in the south"), await self.said(northern))
        ask("PUT", "link")
        for text in ["in the south", "renew", "in the north"]:
            await self.all_have_answered(text, northern)


if __name__ == "__main__":
    unittest.main()
