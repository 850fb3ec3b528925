"""The packages behave as programmers of their languages expect, and the example bots work. Uses the packages that `test_page` has installed."""

import asyncio
import os
import shutil
import subprocess
import sys
import unittest
from pathlib import Path

from concordat import Client, ConcordatError, ErrorReason, EventKind
from programs import ROOT, Gateway, new_folder

TIMEOUT = 60
EXAMPLES = ROOT / "sdk/examples"


class Idioms(unittest.IsolatedAsyncioTestCase):
    @classmethod
    def setUpClass(cls):
        cls.gateway = Gateway()
        cls.addClassCleanup(cls.gateway.stop)
        cls.env = {**os.environ, "CONCORDAT_GATEWAY": cls.gateway.address}
        kotlin = new_folder()
        for file in (Path(os.environ["SCRATCH"], "chat-kotlin/pom.xml"), EXAMPLES / "Bot.kt", Path(__file__).with_name("Idioms.kt")):
            shutil.copy(file, kotlin)
        subprocess.run(["mvn", "-q", "-B", "compile", "dependency:build-classpath", "-Dmdep.outputFile=classpath"], cwd=kotlin, check=True)
        cls.java = ["java", "-XX:TieredStopAtLevel=1", "-cp", f"{kotlin / 'target/classes'}:{(kotlin / 'classpath').read_text()}"]

    async def connect(self, name):
        return await self.enterAsyncContext(await Client.connect(name, str(new_folder() / "state"), gateway=self.gateway.address))

    async def next(self, events, fits):
        async with asyncio.timeout(TIMEOUT):
            async for event in events:
                if fits(event.kind):
                    return event

    async def test_a_string_is_one_name_and_text_is_content_everywhere(self):
        ann, al, _, _ = [await self.connect(name) for name in ("ann", "al", "a", "l")]
        group = await ann.create()
        await group.invite("al")
        for one in (group, await ann.create_with("al")):
            self.assertEqual(sorted((await one.state()).members), ["al", "ann"])
        dimls = await ann.create_dimls(others="al")
        async with asyncio.timeout(TIMEOUT):
            while dimls.id() not in [one.id() for one in await al.groups()]:
                await al.join_dimls()
        await group.queue("queued")
        await group.send_quietly("quiet")
        await group.send_transient("typing")
        await group.rename("Harbour")
        self.assertEqual([message.text for message in await group.page()], ["queued", "quiet"])
        renamed = await self.next(al.events(), EventKind.is_renamed)
        self.assertEqual(renamed.kind, EventKind.RENAMED(by="ann", name="Harbour"))

    async def test_records_are_values_and_errors_have_reasons(self):
        bea = await self.connect("bea")
        group = await bea.create()
        await group.send("hello")
        await group.sync()
        self.assertIn("text='hello'", repr(await group.page()))
        self.assertEqual(len({await group.timeline(), await group.timeline(), None}), 2)
        self.assertEqual({group}, set(await bea.groups()))
        with self.assertRaises(ConcordatError.Invalid) as raised:
            await group.edit("00" * 32, "text")
        self.assertEqual(raised.exception.reason, ErrorReason.UNKNOWN_MESSAGE)

    async def test_a_page_has_one_place_and_the_defaults_of_timeline(self):
        group = await (await self.connect("pia")).create_with([], name="Notes")
        first = await group.post("first")
        await group.send_quietly("quiet")
        await group.sync()
        self.assertEqual(await group.load(), await group.timeline())
        self.assertEqual([item.text for item in (await group.load(quiet=False)).items], ["first"])
        self.assertEqual([hit.item.id for hit in (await group.search("FIR")).hits], [first])
        for places, reason in [({"around": first, "first_unread": True}, ErrorReason.MALFORMED), ({"after": "00" * 32}, ErrorReason.UNKNOWN_MESSAGE)]:
            with self.assertRaises(ConcordatError.Invalid) as raised:
                await group.load(**places)
            self.assertEqual(raised.exception.reason, reason)

    async def test_a_group_is_created_in_the_named_region_or_not_at_all(self):
        rae = await self.connect("rae")
        with self.assertRaises(ConcordatError) as raised:
            await rae.create_with([], region="mars")
        self.assertEqual(raised.exception.reason, ErrorReason.MALFORMED)
        group = await rae.create_with([], region="main")
        self.assertEqual(await rae.groups(), [group])

    def test_kotlin_has_values_and_a_flow_and_closing_releases_the_state(self):
        printed = subprocess.check_output([*self.java, "IdiomsKt", new_folder() / "state"], env=self.env, text=True, timeout=TIMEOUT)
        self.assertEqual(printed, "text\n")

    async def test_both_bots_answer_in_40_lines(self):
        cy = await self.connect("cy")
        events = cy.events()
        bots = [("bot.py", [sys.executable, EXAMPLES / "bot.py"], "counter", "3 words"), ("Bot.kt", [*self.java, "BotKt"], "mirror", "eerht owt eno")]
        for file, command, name, answer in bots:
            self.assertLessEqual(len((EXAMPLES / file).read_text().splitlines()), 40)
            bot = await asyncio.create_subprocess_exec(*command, cwd=new_folder(), env=self.env, stdout=subprocess.PIPE)
            self.addAsyncCleanup(bot.wait)
            self.addCleanup(bot.terminate)
            self.assertEqual(await asyncio.wait_for(bot.stdout.readline(), TIMEOUT), f"{name} is online\n".encode())
            group = await cy.direct(name)
            await group.post("one two three")
            await self.next(events, lambda kind: kind.is_message() and not kind.message.is_own)
            question, reply = (await group.timeline()).items
            self.assertEqual((question.reactions[0].people, reply.reply_to, reply.text), ([name], question.id, answer))
