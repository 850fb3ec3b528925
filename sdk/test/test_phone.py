"""A phone from end to end, with TLS, tokens, and mocks of APNs and FCM."""

import asyncio
import json
import os
import queue
import signal
import subprocess
import sys
import threading
import unittest
from pathlib import Path

from concordat import Client, ConcordatError, ErrorReason, PushKind, PushService, read_notification
from programs import ROOT, Secured, new_folder
from test_groups import TIMEOUT


class PushServices:
    def __init__(self):
        self.requests = {}

    def start(self, gateway):
        command = ["node", ROOT / "sdk/typescript/test/push-services.mjs", gateway.certs]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        flags = json.loads(self.process.stdout.readline())
        threading.Thread(target=self._read, daemon=True).start()
        return flags

    def _read(self):
        for request in map(json.loads, self.process.stdout):
            self.of(request["device"]).put(request)

    def of(self, device):
        return self.requests.setdefault(device, queue.Queue())

    async def next(self, device):
        return await asyncio.to_thread(self.of(device).get, timeout=TIMEOUT)


class Phone:
    def __init__(self, test, name, is_encrypted=True):
        self.test, self.folder, self.device, self.seen = test, new_folder(), "00" + os.urandom(31).hex(), []
        options = {"id": name, "device": "phone", "state": str(self.folder / "state"), "state_key": "07" * 32 if is_encrypted else None}
        self.command = [sys.executable, Path(__file__).with_name("phone.py"), json.dumps(options | test.access(name))]
        self.launch()

    def launch(self):
        self.app = self.test.enterContext(subprocess.Popen(self.command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
        self.test.addCleanup(self.app.kill)

    async def __call__(self, *command):
        print(json.dumps(command), file=self.app.stdin, flush=True)
        return json.loads(await asyncio.to_thread(self.app.stdout.readline))

    def suspend(self):
        self.app.send_signal(signal.SIGSTOP)
        os.waitpid(self.app.pid, os.WUNTRACED)

    async def show(self, push):
        return json.loads(await asyncio.to_thread(subprocess.check_output, [*self.command, push]))

    async def notified(self):
        self.seen.append(await self.test.services.next(self.device))
        self.test.assertEqual(self.seen[-1]["status"], 200)
        return await self.show(self.seen[-1]["push"])

    def files(self):
        return {file.name: file.read_bytes() for file in self.folder.iterdir()}

    def locks_and_connections(self):
        process = Path(f"/proc/{self.app.pid}")
        sockets = {f"socket:[{line.split()[9]}]" for line in (process / "net/tcp").read_text().splitlines()}
        locks = sum("lock:" in info.read_text() for info in (process / "fdinfo").iterdir())
        return locks, sum(os.readlink(descriptor) in sockets for descriptor in (process / "fd").iterdir())


async def say(group, text):
    posted = await group.post(text)
    await group.flush()
    return posted


class Phones(unittest.IsolatedAsyncioTestCase):
    @classmethod
    def setUpClass(cls):
        cls.services = PushServices()
        cls.gateway = Secured(has_disk=True, flags=cls.services.start)
        cls.addClassCleanup(cls.services.process.stdin.close)
        cls.addClassCleanup(cls.gateway.stop)

    def access(self, name):
        return {"gateway": self.gateway.address, "ca": self.gateway.ca, "token": self.gateway.token(name)}

    async def meet(self, name, state=None, **options):
        client = await Client.connect(name, str(state or new_folder() / "state"), **self.access(name) | options)
        self.addAsyncCleanup(client.stop)
        return client

    async def with_groups(self, name, service="APNS", **options):
        """A phone, somebody else, and that person's handles of an MLS and a DeMLS group with it."""
        phone, other = Phone(self, name, **options), await self.meet(f"{name}-friend")
        await phone("accept")
        groups = [await other.create_with([name], name=title, is_demls=title == "Crew") for title in ("Family", "Crew")]
        for group in groups:
            await group.flush()
        await phone("accept")
        # The gateway notifies a device that leaves within a second of a delivery.
        await asyncio.sleep(1.1)
        await phone("register", service, phone.device)
        return phone, other, *groups

    async def check_suspended_app(self, name, service, **options):
        phone, other, family, crew = await self.with_groups(name, service, **options)
        self.assertNotIn(0, phone.locks_and_connections())
        await phone("post", family.id(), "bye")
        await phone("pause")
        phone.suspend()
        self.assertEqual(phone.locks_and_connections(), (0, 0))
        before = phone.files()
        self.assertEqual(list(before), ["state"])

        await say(family, "dinner at six")
        unanswered = await self.services.next(phone.device)
        await say(crew, "all hands " * 50)
        self.assertEqual(await phone.notified(), ["MESSAGE", other.person(), "Crew", "all hands " * 50])
        self.assertEqual(await phone.show(unanswered["push"]), ["MESSAGE", other.person(), "Family", "dinner at six"])
        await family.update()
        await say(family, "or seven")
        self.assertEqual(await phone.notified(), ["MESSAGE", other.person(), "Family", "or seven"])
        await other.create_with([name], name="unasked")
        self.assertEqual(await phone.notified(), ["INVITATION", other.person(), None, "New invitation"])

        requests = [unanswered, *phone.seen]
        self.assertEqual(len({request["push"] for request in requests}), 4)
        self.assertEqual(len({(len(of["push"]), of["body"].replace(of["push"], ""), *of["headers"]) for of in requests}), 1)
        self.assertTrue(phone.files() == before)
        phone.app.send_signal(signal.SIGCONT)
        await phone("resume")
        self.assertEqual(sorted(await phone("texts", family.id())), ["bye", "dinner at six", "or seven"])
        self.assertEqual(await phone("texts", crew.id()), ["all hands " * 50])
        self.assertTrue(self.services.of(phone.device).empty())

    async def test_a_second_process_shows_what_apns_brings_and_the_resumed_app_has_it_once(self):
        await self.check_suspended_app("ann", "APNS")

    async def test_the_same_through_fcm_with_a_plain_state(self):
        await self.check_suspended_app("bob", "FCM", is_encrypted=False)

    async def test_a_notification_is_read_beside_an_app_that_runs_is_frozen_with_its_lock_or_was_killed(self):
        phone, _, family, _ = await self.with_groups("cat")
        for text, befall in {"runs": lambda: None, "frozen": phone.suspend, "killed": phone.app.kill}.items():
            befall()
            await say(family, text)
            self.assertEqual((await phone.show(""))[3], text)
        await family.delete_message(await say(family, "never mind"))
        await family.flush()
        self.assertEqual((await phone.show(""))[3], "killed")
        phone.launch()
        self.assertEqual(await phone("texts", family.id()), ["runs", "frozen", "killed", ""])

    async def test_a_conversation_that_another_device_has_muted_stays_silent(self):
        phone, _, family, crew = await self.with_groups("dan")
        await phone("pause")
        laptop = await self.meet("dan", device="laptop")
        await laptop.join_own_groups()
        muted = laptop.group(family.id())
        for seconds in (None, 3600):
            await muted.mute(seconds)
            await say(family, "unheard")
            # Notifications are sent in the order of their messages.
            await say(crew, "heard")
            self.assertEqual((await phone.notified())[3], "heard")
        await laptop.sync()
        self.assertNotIn("unheard", [found.item.text for found in await laptop.take_notifications()])
        self.assertTrue(self.services.of(phone.device).empty())
        await muted.unmute()
        await say(family, "unmuted")
        self.assertEqual((await phone.notified())[3], "unmuted")
        await muted.mute(1)
        await asyncio.sleep(1)
        await say(family, "the time is over")
        self.assertEqual((await phone.notified())[3], "the time is over")
        await muted.mute(3600)
        await phone("resume")
        self.assertEqual((await phone("texts", family.id())).count("unheard"), 2)
        self.assertEqual([await phone("muted", group.id()) for group in (family, crew)], [await muted.muted_until(), None])

    async def test_an_invitation_rings_once_and_shows_its_messages_when_another_device_has_accepted(self):
        phone, other, family, _ = await self.with_groups("ida")
        await phone("pause")
        laptop = await self.meet("ida", device="laptop")
        unasked = await other.create_with(["ida"])
        self.assertEqual((await phone.notified())[0], "INVITATION")
        await say(unasked, "unheard")
        await laptop.create_with([other.person()])
        await say(family, "heard")
        self.assertEqual((await phone.notified())[3], "heard")
        self.assertTrue(self.services.of(phone.device).empty())
        await laptop.sync()
        await laptop.group(unasked.id()).accept()
        async with asyncio.timeout(TIMEOUT):
            while (await phone.show(phone.seen[0]["push"]))[3] != "unheard":
                await laptop.sync()

    async def test_an_unregistered_or_throttled_device_is_left_alone(self):
        devices = [("APNS", "dead" * 16, 410), ("FCM", "dead", 404), ("FCM", "busy", 429), ("APNS", "bad0" * 16, 400)]
        names, sender = [f"eve{number}" for number in range(len(devices))], await self.meet("eve")
        for name, (service, device, _) in zip(names, devices, strict=True):
            client = await self.meet(name)
            with self.assertRaises(ConcordatError.Refused):
                await client.register_push(PushService.APNS, "../other")
            await client.register_push(PushService[service], device)
            await client.pause()
        await sender.create_with(names)
        for _, device, status in devices:
            self.assertEqual((await self.services.next(device))["status"], status)
        await sender.create_with(names)
        # A wrong environment has this answer too, so the subscription stays. Its second request comes after those of the others.
        await sender.create_with(names[-1:])
        for _ in range(2):
            await self.services.next(devices[-1][1])
        self.assertEqual([self.services.of(device).qsize() for _, device, _ in devices], [0] * 4)

    async def test_handles_survive_a_pause_in_which_another_client_uses_the_state(self):
        state = new_folder() / "state"
        fay, gus = await self.meet("fay", state), await self.meet("gus")
        groups = [await fay.create_with(["gus"]), await fay.create_with(["gus"], is_demls=True), await fay.create_dimls(["gus"])]
        await groups[2].flush()
        await gus.join_dimls()
        for group in groups:
            await say(group, "before")
        await fay.pause()
        self.assertEqual([one.last_message.text for one in await fay.conversations()], ["before"] * 3)
        for group in groups:
            with self.assertRaisesRegex(ConcordatError.State, "paused") as refused:
                await group.post("refused")
            self.assertEqual(refused.exception.reason, ErrorReason.STATE_UNWRITABLE)
        with self.assertRaisesRegex(ConcordatError.Unavailable, "paused"):
            await fay.sync()
        worker = await self.meet("fay", state)
        for group in groups:
            await say(worker.group(group.id()), "between")
        with self.assertRaises(ConcordatError.State):
            await fay.resume()
        self.assertTrue(fay.is_paused())
        await worker.stop()
        await fay.resume()
        for group in groups:
            await group.post("after")
            await fay.network_changed()
            await group.flush()
            async with asyncio.timeout(TIMEOUT):
                while len(items := (await gus.group(group.id()).timeline()).items) < 3:
                    await gus.sync()
            self.assertEqual([item.text for item in items], ["before", "between", "after"])

    async def test_a_token_callback_may_fail_and_a_notification_then_has_a_fixed_text(self):
        state, failures, token = new_folder() / "state", [OSError("no network")] * 2, self.gateway.token("hal")
        state.with_name("state.token").write_text("of an earlier version")

        async def fetch():
            if failures:
                raise failures.pop()
            return token

        await (await self.meet("hal", state, token=None, token_source=fetch)).stop()
        self.assertEqual(os.listdir(state.parent), ["state"])
        right = {"push": "", "state": str(state), **self.access("hal")}
        self.assertEqual((await read_notification(**right)).kind, PushKind.NOTHING)
        late = {"token_source": lambda: asyncio.sleep(5, token), "timeout_ms": 200}
        for wrong in [{"push": "A" * 60}, {"state": f"{state}-missing"}, {"state_key": bytes(32)}, {"token": "expired"}, late]:
            shown = await read_notification(**right | wrong)
            self.assertEqual((shown.kind, shown.text, bool(shown.problem)), (PushKind.UNKNOWN, "New message", True), wrong)
