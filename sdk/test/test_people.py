"""People, devices and roles in the Python package, against a gateway with TLS and tokens."""

import asyncio
import os
import time
import unittest

from concordat import Client, ConcordatError, Preset, Right, Role
from programs import Secured, new_folder
from test_groups import TIMEOUT, Person, agree


class People(unittest.IsolatedAsyncioTestCase):
    @classmethod
    def setUpClass(cls):
        cls.gateway = Secured()
        cls.addClassCleanup(cls.gateway.stop)

    async def meet(self, name, state=None, **options):
        options |= {"gateway": self.gateway.address, "ca": self.gateway.ca, "token": self.gateway.token(name)}
        client = await Client.connect(name, str(state or new_folder() / "state"), **options)
        self.addAsyncCleanup(client.stop)
        return Person(client)

    async def test_a_team_with_devices_and_roles(self):
        laptop, bob, eve = await self.meet("ann", device="laptop"), await self.meet("bob"), await self.meet("eve")
        self.assertEqual((laptop.client.id(), laptop.client.person()), ("ann;device=laptop", "ann"))
        group = await laptop.client.create()
        self.assertIsNone(await group.roles())
        await group.set_preset(Preset.ADMINS_ONLY)
        await group.invite(["bob", "eve"])
        await bob.next("joined")
        [invitation] = await bob.client.invitations()
        bobs = invitation.group
        self.assertEqual((bobs.id(), invitation.inviter, await bobs.inviter()), (group.id(), "ann;device=laptop", "ann;device=laptop"))
        await bobs.accept()
        self.assertEqual(await bob.client.invitations(), [])
        with self.assertRaises(ConcordatError.Refused):
            await bobs.remove(["ann"])
        await (await eve.next("joined")).group.decline()
        await laptop.next("removed", lambda event: event.member == "eve")
        await group.set_role("eve", Role.BANNED)
        await group.set_member_rights([Right.ADD])
        roles = await group.roles()
        self.assertEqual((roles.admins, roles.banned, roles.member_rights), (["ann"], ["eve"], [Right.ADD]))

        phone = await self.meet("ann", device="phone")
        phones = (await phone.next("joined")).group
        await bob.next("problem", lambda event: "ann;device=phone" in event.text)
        self.assertIn("ann;device=phone", [notice.new_device for notice in await bobs.notices()])
        events = bob.client.events()
        await group.rename("Crew")
        await asyncio.wait_for(anext(event async for event in events if event.kind.is_renamed()), TIMEOUT)
        self.assertEqual(await bobs.name(), "Crew")

        await phones.send_quietly(b"one")
        said = (await laptop.hear("one")).message
        self.assertEqual((said.person, said.device, said.is_own), ("ann", "phone", True))
        self.assertAlmostEqual(said.accepted_ms / 1000, time.time(), delta=TIMEOUT)
        heard = (await bob.hear("one")).message
        self.assertFalse(heard.is_own)
        self.assertEqual((heard.message_id, len(heard.message_id)), (said.message_id, 64))
        queued = await bobs.queue(b"two")
        await bob.hear("two")
        self.assertEqual((await bobs.waiting(), await bobs.cancel(queued)), ([], False))
        [newest] = await bobs.page(most=1)
        self.assertEqual((newest.text, newest.waiting_id), ("two", queued))
        self.assertEqual([message.text for message in await bobs.page(before=newest.number)], ["one"])

        await agree(group, bobs, phones)
        await phones.send_transient(b"typing")
        heard = await asyncio.wait_for(bob.client.next_transient(), TIMEOUT)
        self.assertEqual((heard.group.id(), heard.person, heard.text), (group.id(), "ann", "typing"))

        [other] = [device for device in await laptop.client.devices() if not device.is_this]
        self.assertEqual(other.name, "phone")
        await laptop.client.revoke_device(other.id)
        await bob.next("removed", lambda event: event.member == other.id)
        await phone.next("problem", lambda event: event.group is None and "revoked" in event.text)
        with self.assertRaises(ConcordatError.Unauthenticated):
            await phone.client.devices()

        await bob.client.block("eve")
        self.assertEqual(await bob.client.blocked(), ["eve"])
        eves = await eve.client.create()
        with self.assertRaises(ConcordatError):
            await eves.invite(["bob"])
        await bob.client.unblock("eve")
        await eves.invite(["bob"])

        await laptop.client.delete_account()
        await bob.next("removed", lambda event: event.member == "ann;device=laptop")
        self.assertEqual((await bobs.roles()).admins, ["bob"])

    async def test_members_with_p384_talk_and_name_the_suite_that_an_invitee_lacks(self):
        fay, gus = await self.meet("fay", cipher_suite="p384"), await self.meet("gus", cipher_suite="p384")
        await self.meet("hal")
        group = await fay.client.create()
        await group.invite(["gus"])
        await group.send("hello")
        self.assertEqual((await gus.next("message")).group.cipher_suite(), "p384")
        with self.assertRaisesRegex(ConcordatError, "suite p384, and the invitee has x25519"):
            await group.invite(["hal"])

    async def test_a_state_is_encrypted_and_opens_with_its_key_only(self):
        state, key = new_folder() / "state", os.urandom(32)
        shows_text = lambda: any(b"the old mill" in path.read_bytes() for path in state.parent.iterdir())
        cem = await self.meet("cem", state)
        await (await cem.client.create()).send("meet me at the old mill")
        await cem.client.stop()
        self.assertTrue(shows_text())
        with self.assertRaises(ConcordatError.Invalid):
            await self.meet("cem", state, state_key=b"a password")
        with self.assertRaisesRegex(ConcordatError.State, "not encrypted"):
            await self.meet("cem", state, state_key=key, require_encrypted_state=True)
        await (await self.meet("cem", state, state_key=key)).client.stop()
        self.assertFalse(shows_text())
        for wrong in None, os.urandom(32):
            with self.assertRaisesRegex(ConcordatError.State, "encrypted"):
                await self.meet("cem", state, state_key=wrong)
        cem = await self.meet("cem", state, state_key=key, require_encrypted_state=True)
        [group] = await cem.client.groups()
        self.assertEqual([message.text for message in await group.page()], ["meet me at the old mill"])
        await cem.client.stop()
        self.assertIsNone(await cem.client.next_transient())
        self.assertIsNone(await cem.client.next_reordered())
