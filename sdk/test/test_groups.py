"""The Python package against real gateways. It is the one that `test_page` has installed."""

import asyncio
import logging
import subprocess
import sys
import unittest
from pathlib import Path

from concordat import Client, ConcordatError, GroupKind
from programs import Gateway, Secured, Shell, new_folder

TIMEOUT = 60
HERE = Path(__file__).parent
# Not a word about how long things take here.
logging.getLogger("asyncio").setLevel(logging.ERROR)


class Person:
    """A client that remembers what it was told."""

    def __init__(self, client):
        self.client = client
        self.told = []

    async def next(self, kind, fits=lambda event: True):
        """The next event of this kind that fits; one that was told before counts, and each counts once."""
        is_wanted = lambda event: getattr(event, f"is_{kind}")() and fits(event)
        async with asyncio.timeout(TIMEOUT):
            while not any(map(is_wanted, self.told)):
                self.told.append(await self.client.next_event())
        return self.told.pop(next(i for i, event in enumerate(self.told) if is_wanted(event)))

    async def hear(self, text):
        return await self.next("message", lambda event: event.message.text == text)


def say_something(gateway, name):
    """Ends without a word to the client."""

    async def main():
        client = await Client.connect(name, str(new_folder() / "state"), gateway=gateway)
        await (await client.create()).send("bye")

    asyncio.run(main())


async def agree(*groups):
    """Waits until all of them are in the same state."""
    async with asyncio.timeout(TIMEOUT):
        while len({(await group.state()).authenticator for group in groups}) > 1:
            await asyncio.sleep(0.02)


class Groups(unittest.IsolatedAsyncioTestCase):
    @classmethod
    def setUpClass(cls):
        cls.gateway = Gateway()
        cls.addClassCleanup(cls.gateway.stop)

    async def meet(self, name, state=None, **options):
        options = {"gateway": self.gateway.address, **options}
        client = await Client.connect(name, str(state or new_folder() / "state"), **options)
        self.addAsyncCleanup(client.stop)
        return Person(client)

    async def test_commits_at_the_same_time_all_hold_and_removed_members_are_out(self):
        ann, bob = await self.meet("ann"), await self.meet("bob")
        group = await ann.client.create()
        await group.invite(["bob"])
        bobs = (await bob.next("joined")).group
        await asyncio.gather(*(one.update() for one in (group, bobs) * 3))
        await agree(group, bobs)
        self.assertEqual((await group.state()).epoch, 7)
        [key], [other] = await group.keys(), await bobs.keys()
        self.assertEqual((key.member, key.safety_number, key.is_verified), ("bob", other.safety_number, False))
        await ann.client.set_verified(key)
        self.assertTrue((await group.keys())[0].is_verified)
        await group.remove(["bob"])
        self.assertEqual((await bob.next("left")).by, "ann")
        with self.assertRaises(ConcordatError.NotMember):
            await bobs.send("is anybody there?")

    async def test_a_demls_group_is_used_like_any_other(self):
        cem, dot = await self.meet("cem"), await self.meet("dot")
        group = await cem.client.create_demls()
        await group.invite(["dot"])
        dots = (await dot.next("joined")).group
        await dots.send("hello")
        self.assertFalse((await cem.hear("hello")).message.is_provisional)
        state = await group.state()
        self.assertEqual((state.kind, state.members), (GroupKind.DEMLS, ["cem", "dot"]))

    async def test_a_dimls_group_needs_nobody_to_agree(self):
        eli, fee = await self.meet("eli"), await self.meet("fee")
        group = await eli.client.create_dimls(["fee"])
        async with asyncio.timeout(TIMEOUT):
            while not (joined := await fee.client.join_dimls()):
                await asyncio.sleep(0.05)
            while (await group.state()).members != ["eli", "fee"]:
                await asyncio.sleep(0.05)
        await group.send("hello, fee")
        self.assertEqual((await fee.hear("hello, fee")).message.sender, "eli")
        self.assertEqual([said.text for said in await joined[0].messages()], ["hello, fee"])
        with self.assertRaises(ConcordatError.Invalid):
            await group.invite(["gus"])
        successor = await group.create_successor(["fee", "gus"])
        await fee.next("message", lambda event: successor.id() in event.message.text)
        self.assertEqual(await joined[0].successor(), successor.id())

    async def test_the_command_line_is_in_the_same_group_and_comes_without_an_invitation(self):
        gus, ida = await self.meet("gus"), Shell("ida", self.gateway.address)
        await ida("identity", "ida")
        group = await gus.client.create()
        await group.invite(["ida"])
        await ida("join")
        await ida("send", "hello from a shell")
        await gus.hear("hello from a shell")
        jan = await self.meet("jan")
        jans = await jan.client.join(group.id())
        await jans.send("nobody invited me")
        await gus.hear("nobody invited me")
        self.assertEqual((await group.state()).members, ["gus", "ida", "jan"])

    async def test_a_program_may_end_whenever_it_likes(self):
        program = "import sys, test_groups; test_groups.say_something(*sys.argv[1:])"
        for number in range(10):
            command = [sys.executable, "-c", program, self.gateway.address, f"noa-{number}"]
            done = await asyncio.to_thread(subprocess.run, command, cwd=HERE, capture_output=True, text=True, timeout=TIMEOUT)
            self.assertEqual((done.returncode, done.stderr), (0, ""))

    async def test_a_state_is_of_one_client_and_of_one_process(self):
        state = new_folder() / "mia.state"
        mia = await self.meet("mia", state)
        with self.assertRaisesRegex(ConcordatError.State, "in use"):
            await self.meet("mia", state)
        await mia.client.stop()
        self.assertIsNone(await mia.client.next_event())
        with self.assertRaises(ConcordatError.Stopped):
            await mia.client.create()
        with self.assertRaisesRegex(ConcordatError.State, "that of mia, not of ned"):
            await self.meet("ned", state)

    async def test_who_stops_waiting_misses_nothing(self):
        ola, pim = await self.meet("ola"), await self.meet("pim")
        for _ in range(20):
            with self.assertRaises(TimeoutError):
                await asyncio.wait_for(pim.client.next_event(), 0.001)
        group = await ola.client.create()
        await group.invite(["pim"])
        await pim.next("joined")


class WithTokens(unittest.IsolatedAsyncioTestCase):
    @classmethod
    def setUpClass(cls):
        cls.secured = Secured()
        cls.addClassCleanup(cls.secured.stop)

    async def meet(self, name, token):
        client = await Client.connect(name, str(new_folder() / "state"), gateway=self.secured.address, ca=self.secured.ca, token=token)
        self.addAsyncCleanup(client.stop)
        return Person(client)

    async def test_a_new_phone_comes_in_the_removed_are_out_and_tokens_end(self):
        ann = await self.meet("ann", self.secured.token("ann"))
        bob, rex = await self.meet("bob", self.secured.token("bob")), Shell("rex", self.secured.address, self.secured)
        await rex("identity", "rex")
        group = await ann.client.create()
        await group.invite(["bob", "rex"])
        bobs = (await bob.next("joined")).group

        # A new phone under the old name comes in by itself, in place of the lost one.
        rex = Shell("rex", self.secured.address, self.secured)
        await rex("identity", "rex")
        await rex("rejoin", "-g", group.id())
        await rex("send", "it is me")
        await ann.hear("it is me")
        self.assertEqual((await group.state()).members, ["ann", "bob", "rex"])

        # Who is removed is out.
        await group.remove(["rex"])
        with self.assertRaisesRegex(RuntimeError, "not a member"):
            await rex("send", "is anybody there?")

        # A token ends. With the next one its owner goes on, and nothing is lost.
        bob.client.set_token(self.secured.token("bob", seconds=2))
        async with asyncio.timeout(TIMEOUT):
            with self.assertRaises(ConcordatError.Unauthenticated):
                while True:
                    await bobs.send("is my token over?")
                    await asyncio.sleep(0.2)
        waiting = (await bobs.state()).waiting
        bob.client.set_token(self.secured.token("bob"))
        await bobs.send("here I am again")
        await ann.hear("here I am again")
        self.assertEqual((waiting, (await bobs.state()).waiting), (1, 0))
        await agree(group, bobs)
        with self.assertRaises(ConcordatError.Unauthenticated):
            await self.meet("eve", "nonsense")


if __name__ == "__main__":
    unittest.main()
