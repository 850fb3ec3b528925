"""The scenarios of docs/apps/ in Python. test_manual.py describes them, and has the arguments."""

import asyncio
import copy
import functools
import inspect
import secrets
import subprocess
import sys

from concordat import AttachmentStore, Client, ConcordatError, ConnectionState, Delivery, ErrorReason, EventKind, GroupStatus, NewFile, Picture, Preset, Role

gateway, unreachable, store_url, signer, certs, folder, *only = sys.argv[1:]
ca = f"{certs}/ca.pem"
DEADLINE_SECONDS = 30
SCENARIOS = {}
# Those of the current scenario.
suffix = ann = bob = eve = ""
clients, lines = [], []


def scenario(function):
    SCENARIOS[function.__name__.replace("_", "-")] = function


def show(text):
    lines.append(text.replace(suffix, ""))
    print(lines[-1], flush=True)


async def until(look, expected=None):
    """Polls until `look` returns `expected`, or something truthy if that is not given."""

    async def poll():
        while True:
            found = look()
            found = await found if inspect.isawaitable(found) else found
            if found if expected is None else found == expected:
                return found
            await asyncio.sleep(0.02)

    return await asyncio.wait_for(poll(), DEADLINE_SECONDS)


async def listen(look, endless):
    """Runs a loop over events until `look` returns something."""
    task = asyncio.ensure_future(endless)
    try:
        return await until(lambda: task.result() if task.done() else look())
    finally:
        task.cancel()


async def reason_of(call):
    try:
        await call
    except ConcordatError as error:
        return error.reason.name
    return "no error"


@functools.cache
def token_of(person):
    return subprocess.check_output([signer, "token", certs, person], text=True).strip()


async def meet(person, **options):
    state = f"{folder}/{person}-{options.get('device') or 'unnamed'}.state"
    clients.append(await Client.connect(person, state, **{"gateway": gateway, "token": token_of(person), **options}))
    return clients[-1]


async def status(client, group):
    return next((one.status for one in await client.conversations() if group.id() in one.group_ids), None)


async def joined(client, group):
    await until(lambda: status(client, group), GroupStatus.MEMBER)
    return client.group(group.id())


async def arrived(group, message_id):
    return await until(lambda: group.item(message_id))


async def size(group):
    return len((await group.state()).members)


async def count(listing):
    return len(await listing)


def texts_of(page):
    return " | ".join(item.text for item in page.items)


async def texts(group):
    return texts_of(await group.timeline())


def describe(item):
    marks = [
        item.quote and f"quotes {item.quote.text}",
        item.thread and "in a thread",
        item.thread_replies and f"{item.thread_replies} in its thread",
        *(f"{reaction.emoji} {' '.join(reaction.people)}" for reaction in item.reactions),
        item.is_edited and "edited",
        item.is_deleted and "deleted",
        item.is_quiet and "quiet",
        item.expires_at and "expires",
    ]
    return f"{item.person}: {item.text} [{', '.join(filter(None, marks))}]"


async def pair(device=None):
    """Ann and Bob, with their handles of one group."""
    client, other = await meet(ann, device=device), await meet(bob)
    group = await client.create_with([bob], name="Harbour")
    theirs = await joined(other, group)
    await theirs.accept()
    await until(theirs.name)
    return client, other, group, theirs


@scenario
async def sign_in():
    state, state_key, fresh_token = f"{folder}/{ann}-laptop.state", secrets.token_bytes(32), lambda: token_of(ann)
    # region: connect
    async with await Client.connect(ann, state, device="laptop", state_key=state_key, gateway=gateway, token=fresh_token(), ca=ca) as client:
        show(f"signed in as {client.id()}")
        client.set_token(fresh_token())  # Before the last one expires.
        # endregion
        await client.create_with([], name="Notes")
    show(f"without the key: {await reason_of(meet(ann, device='laptop'))}")
    [notes] = await (await meet(ann, device="laptop", state_key=state_key)).groups()
    show(f"with the key: {await notes.name()}")
    show(f"with a wrong token: {await reason_of(meet(eve, token='wrong'))}")


@scenario
async def groups():
    client, other, third = await meet(ann), await meet(bob), await meet(eve)
    # region: create
    group = await client.create_with([bob], name="Harbour")
    # endregion
    await (await joined(other, group)).accept()
    # region: change-group
    await group.invite(eve)
    await group.remove(bob)
    await group.rename("Lighthouse")
    state = await group.state()
    show(f"{await group.name()}: {', '.join(state.members)}")
    # endregion
    await until(lambda: status(other, group), GroupStatus.REMOVED)
    await until((await joined(third, group)).name, "Lighthouse")
    # region: leave
    await group.leave()
    # endregion
    await until(lambda: status(client, group), GroupStatus.LEFT)
    # region: leave
    # After the LEFT event:
    await group.forget()
    # endregion
    show(f"groups after forgetting: {len(await client.groups())}")
    # region: kinds
    crew = await client.create_with([bob], is_demls=True)
    mesh = await client.create_dimls([bob])
    # endregion
    await until(other.join_dimls)
    for one in crew, mesh:
        there = await joined(other, one)
        item = await arrived(there, await one.post("hello"))
        show(f"{(await there.state()).kind.name.lower()}: {item.text}")


@scenario
async def invitations():
    client, other, third = await meet(ann), await meet(bob), await meet(eve)
    wanted, unwanted = await other.create_with([ann]), await third.create_with([ann])
    await until(lambda: count(client.invitations()), 2)
    contacts = {bob}
    # region: answer
    for invitation in await client.invitations():
        # The inviter is a client id, such as `bob;device=phone`.
        if invitation.inviter and invitation.inviter.partition(";device=")[0] in contacts:
            await invitation.group.accept()
        else:
            await invitation.group.decline()
    # endregion
    await until(lambda: count(client.invitations()), 0)
    await until(lambda: size(unwanted), 1)
    show(f"accepted the invitation of {await (await joined(client, wanted)).inviter()}")
    # region: block
    await client.block(eve)
    show(f"blocked: {', '.join(await client.blocked())}")
    # endregion
    show(f"an invitation by a blocked person: {await reason_of(unwanted.invite(ann))}")
    # region: block
    await client.unblock(eve)
    # endregion
    show(f"after unblocking: {await reason_of(unwanted.invite(ann))}")


@scenario
async def roles():
    client, other, _ = await meet(ann), await meet(bob), await meet(eve)
    # region: roles
    group = await client.create_with([bob, eve], preset=Preset.ADMINS_ONLY)
    # endregion
    theirs = await joined(other, group)
    show(f"a member removes somebody: {await reason_of(theirs.remove(eve))}")
    # region: roles
    await group.set_role(bob, Role.ADMIN)
    await group.set_role(eve, Role.BANNED)
    await group.set_preset(Preset.EVERYBODY)
    if roles := await group.roles():
        show(f"admins: {', '.join(roles.admins)}; banned: {', '.join(roles.banned)}")
    # endregion
    await theirs.sync()
    show(f"members: {', '.join((await theirs.state()).members)}")
    show(f"inviting a banned person: {await reason_of(theirs.invite(eve))}")


@scenario
async def messages():
    client, _, group, theirs = await pair()
    # region: post
    lunch = await group.post("Lunch at noon?")
    reply = await group.post("Or later", reply_to=lunch)
    await group.post("Where?", thread=lunch)
    await group.flush()  # Optional: waits until all three are sent.
    # endregion
    # region: change-message
    await group.react(lunch, "👍")
    await group.react(lunch, "🍕")
    await group.unreact(lunch, "🍕")
    await group.edit(lunch, "Lunch at one?")
    await group.delete_message(reply)
    # endregion
    # region: expire
    await group.post("The door code is 4711", expires_in_seconds=3600)
    # endregion
    # region: plain
    await group.send_data(b"any bytes")
    await group.send_quietly("no push notification")
    # endregion
    brief = await group.post("Soon gone", expires_in_seconds=1)
    await arrived(theirs, await group.post("Agreed", reply_to=lunch))

    async def is_gone():
        return await theirs.item(brief) is None

    await until(is_gone)
    for item in (await theirs.timeline()).items:
        show(describe(item))
    show(f"editing another's message: {await reason_of(theirs.edit(lunch, 'No lunch'))}")

    async def typing(group):
        # region: transient
        await group.send_transient("typing")
        # At another member:
        async for event in client.events():
            match event.kind:
                case EventKind.TRANSIENT(person=person, text=text):
                    show(f"{person} is {text}")
        # endregion

    await listen(lambda: "bob is typing" in lines, typing(theirs))


@scenario
async def timeline():
    _, _, group, theirs = await pair()
    first = await theirs.post("one")
    message_id = await theirs.post("two")
    await arrived(group, await theirs.post("three", thread=first))
    # region: timeline
    page = await group.timeline(limit=2)
    for item in page.items:
        show(f"{item.person}: {item.text}")
    if page.has_older:
        older = await group.timeline(before=page.items[0].id)
        show(f"{len(older.items)} older")
    # endregion
    # region: thread
    replies = await group.timeline(thread=first)
    # endregion
    show(f"thread: {texts_of(replies)}")
    own = await group.post("four")

    async def delivery():
        return (await group.item(own)).delivery

    await until(delivery, Delivery.SENT)
    await arrived(theirs, own)
    show(f"ann: {await texts(group)}; bob: {await texts(theirs)}")
    await group.mark_read(first)
    # region: jump
    middle = await group.load(around=message_id, limit=3)
    newer = await group.load(after=message_id)
    unread = await group.load(first_unread=True)
    # endregion
    show(f"around: {texts_of(middle)}; has newer: {str(middle.has_newer).lower()}; after: {texts_of(newer)}")
    show(f"first unread: {next(item.text for item in unread.items if item.is_unread)}")
    await group.rename("Lighthouse")
    await group.send_quietly("a receipt")
    await group.remove(bob)
    # region: timeline-changes
    for item in (await group.load(limit=3, quiet=False, changes=True)).items:
        if change := item.change:
            show(f"{item.person} {change.kind.name.lower()} {change.subject}")
        else:
            show(f"{item.person}: {item.text}")
    # endregion


@scenario
async def search():
    client, _, group, theirs = await pair()
    await (await client.create_with([], name="Notes")).send("Buy coffee")
    await theirs.post("Lunch at the café?")
    last = await theirs.post("The CAFETERIA is closed for lunch")
    await arrived(group, last)
    # region: search
    found = await client.search("cafe lunch", limit=1)
    for hit in found.hits:
        show(f"{await client.group(hit.group_id).name()}: {hit.item.text}")
    if found.next:
        more = await client.search("cafe lunch", cursor=found.next)
        show(f"{len(more.hits)} more")
    here = await group.search("coffee")
    # endregion
    show(f"coffee here: {len(here.hits)}; anywhere: {len((await client.search('coffee')).hits)}")
    await theirs.delete_message(last)

    async def is_deleted():
        return (await group.item(last)).is_deleted

    await until(is_deleted)
    show(f"after a deletion: {len((await client.search('cafeteria')).hits)}")


@scenario
async def conversations():
    client, _, group, theirs = await pair("laptop")
    phone = await meet(ann, device="phone")
    on_phone = await joined(phone, group)
    await theirs.sync()
    await theirs.post("Good morning")
    last = await theirs.post("Anybody there?")
    await asyncio.gather(arrived(group, last), arrived(on_phone, last))
    # region: conversations
    for conversation in await client.conversations():
        last = conversation.last_message
        show(f"{conversation.name or conversation.peer} ({conversation.unread}): {last.text if last else ''}")
    # endregion
    # region: mark-read
    await group.mark_read()
    # endregion

    async def unread(device):
        return (await device.conversations())[0].unread

    show(f"unread: {await unread(client)}")
    await until(lambda: unread(phone), 0)
    show("the phone has followed")


@scenario
async def direct_conversations():
    client, other = await meet(ann), await meet(bob)
    # region: direct
    chat = await client.direct(bob)
    await chat.post("Do you have a minute?")
    # endregion
    await chat.flush()
    await joined(other, chat)
    await arrived(chat, await (await other.direct(ann)).post("Yes"))
    for one in client, other:
        peers = [conversation.peer for conversation in await one.conversations()]
        show(f"{one.person()} talks to {', '.join(peers)}")
    show(await texts(await client.direct(bob)))


@scenario
async def attachments():
    client, _, group, theirs = await pair()
    token, file, percents = "a token of the store", bytes([7]) * 200_000, []
    set_progress = percents.append
    # region: upload
    store = AttachmentStore(store_url, token=token)
    attachment = await store.upload(file, "map.png", "image/png", progress=lambda done, total: set_progress(100 * done // total))
    message_id = await group.post("The way to the harbour", attachments=[attachment])
    # endregion
    show(f"uploaded: {percents[-1]}%")
    item = await arrived(theirs, message_id)
    for attachment in item.attachments:
        data = await store.download(attachment)
        show(f"{attachment.filename}, {attachment.content_type}, {len(data)} bytes")
    rekeyed = copy.copy(attachment)
    rekeyed.key = bytes(16)
    show(f"with another key: {await reason_of(store.download(rekeyed))}")

    preview = bytes(900)
    # region: post-files
    picture = Picture(width=1600, height=900, preview=preview, preview_type="image/jpeg")
    posted = await group.post_files("The harbour", [NewFile(data=file, filename="harbour.jpg", content_type="image/jpeg", picture=picture)])
    # endregion
    received = await arrived(theirs, posted)
    # region: download
    for attachment, layout in zip(received.attachments, received.pictures):
        show(f"{layout and layout.width} pixels wide")
        data = await client.attachment_store().download(attachment)
        show(f"{attachment.filename}, {len(data)} bytes")
    # endregion


@scenario
async def devices():
    client, other, group, theirs = await pair("laptop")
    phone = await meet(ann, device="phone")
    await joined(phone, group)
    await asyncio.gather(until(lambda: size(group), 3), until(lambda: size(theirs), 3))
    # region: devices
    for device in await client.devices():
        show(f"{device.name}{' (this device)' if device.is_this else ''}")
    await client.revoke_device("phone")
    # endregion
    await until(phone.connection, ConnectionState.SIGNED_OUT)
    await until(lambda: size(theirs), 2)
    show(f"the phone: {await reason_of(phone.devices())}")
    # region: sign-out
    await client.sign_out()
    await client.stop()
    # endregion
    await until(lambda: size(theirs), 1)
    await other.delete_account()
    show(f"groups of a deleted account: {len(await other.groups())}")


@scenario
async def history():
    laptop, _, group, theirs = await pair("laptop")
    await arrived(group, await theirs.post("Before the phone"))
    phone = await meet(ann, device="phone")
    on_phone = await joined(phone, group)
    show(f"messages on the phone: {len((await on_phone.timeline()).items)}")
    # region: history
    # On the old device:
    key = secrets.token_bytes(32)
    archive = await laptop.export_history(key)
    # On the new device:
    added = await phone.import_history(archive, key)
    # endregion
    show(f"imported {added}: {await texts(on_phone)}")
    show(f"imported again: {await phone.import_history(archive, key)}")
    show(f"with another key: {await reason_of(phone.import_history(archive, bytes(32)))}")


@scenario
async def events():
    client, _, _, theirs = await pair()
    await theirs.post("Goodbye")
    await theirs.flush()
    await theirs.remove(ann)

    async def handle():
        # region: events
        async for event in client.events():
            match event.kind:
                case EventKind.MESSAGE(message=message):
                    show(f"{message.person}: {message.text}")
                case EventKind.LEFT(by=by):
                    show(f"removed by {by}")
                case EventKind.NOTICE(message=message):
                    show(message)
                case EventKind.PROBLEM(error=error):
                    show(error.message)
        # endregion

    await listen(lambda: "removed by bob" in lines, handle())


@scenario
async def connection():
    before, _, _, theirs = await pair()
    await before.stop()
    client = await meet(ann, gateway=unreachable)
    await until(client.connection, ConnectionState.OFFLINE)
    group = await joined(client, theirs)
    # region: outbox
    if client.connection() == ConnectionState.OFFLINE:
        show("You are offline")
    message_id = await group.post("Sent when the network is back")
    if (item := await group.item(message_id)) and item.delivery == Delivery.SENDING:
        show(f"{len(await group.waiting())} in the outbox")
    # endregion
    blocking = asyncio.ensure_future(reason_of(client.block(eve)))
    await until(client.waiting_changes)
    # region: changes
    for change in await client.waiting_changes():
        if await client.cancel_change(change):
            show(f"cancelled: {change.kind} {change.subject}")
    # endregion
    await client.stop()
    await blocking
    after = await meet(ann)
    await until(after.connection, ConnectionState.ONLINE)
    show(f"{(await arrived(theirs, message_id)).text}; blocked: {len(await after.blocked())}")


@scenario
async def verify_keys():
    client, _, group, theirs = await pair()
    scanned = (await theirs.keys())[0].safety_number
    if not await group.is_verified(bob):
        show(f"{bob} is not verified")
    # region: verify
    for key in await group.keys():
        if key.member == bob and key.safety_number == scanned:
            await client.set_verified(key)
    if await group.is_verified(bob):
        show(f"{bob} is verified")
    # endregion


@scenario
async def errors():
    client, _, group, theirs = await pair()
    # region: errors
    try:
        await group.invite("nobody")
    except ConcordatError.Unavailable:
        show("The invitation is queued")
    except ConcordatError as error:
        show("This person cannot be invited" if error.reason == ErrorReason.KEY_PACKAGES_EXHAUSTED else str(error))
    # endregion
    show(f"an empty post: {await reason_of(group.post(''))}")
    show(f"an unknown message: {await reason_of(group.react('00' * 32, '👍'))}")
    show(f"forgetting too early: {await reason_of(group.forget())}")
    await client.stop()
    offline = await meet(ann, gateway=unreachable)
    group = await joined(offline, theirs)
    wanted, unwanted = await group.post("Still true"), await group.post("Too late")
    await offline.stop()
    await theirs.remove(ann)
    back = await meet(ann)

    async def failure():
        return (await back.group(theirs.id()).item(unwanted)).failure

    await until(failure)
    await theirs.invite(ann)
    group = await joined(back, theirs)
    await group.accept()
    # region: failures
    for item in (await group.timeline()).items:
        if item.failure:
            show(f"{item.text}: {item.failure.reason.name}")
            await (group.retry(item.id) if item.id == wanted else group.discard(item.id))
    # endregion
    await arrived(theirs, wanted)
    show(f"ann: {await texts(group)}; bob: {await texts(theirs)}")


@scenario
async def push_notifications():
    client, _, _, theirs = await pair()
    await theirs.post("Wake up")
    await theirs.flush()
    # The public key is the base point of P-256.
    p256dh = bytes.fromhex(
        "046b17d1f2e12c4247f8bce6e563a440f277037d812deb33a0f4a13945d898c2964fe342e2fe1a7f9b8ee7eb4a7c0f9e162bce33576b315ececbb6406837bf51f5"
    )
    endpoint, auth = "https://push.invalid/ann", bytes(16)
    # region: push
    await client.register_wakeup(endpoint, p256dh, auth)
    # When a push message arrives:
    await client.sync()
    for found in await client.take_notifications():
        show(f"{found.item.person}: {found.item.text}")
    # endregion
    show(f"taken again: {len(await client.take_notifications())}")
    await client.forget_wakeup()
    show(f"another push service: {await reason_of(client.register_wakeup('https://other.invalid/', p256dh, auth))}")


@scenario
async def bots():
    client, _, _, theirs = await pair()
    ping = await theirs.post("ping")

    async def bot():
        # region: bot
        async for event in client.events():
            match event.kind:
                case EventKind.MESSAGE(message=message) if not message.is_own and message.text == "ping":
                    await event.group.post("pong", reply_to=message.message_id)
        # endregion

    async def answer():
        return next((item for item in (await theirs.timeline()).items if item.reply_to == ping), None)

    show(describe(await listen(answer, bot())))


async def main():
    global suffix, ann, bob, eve
    for index, (name, run) in enumerate(SCENARIOS.items()):
        if only and name not in only:
            continue
        print(f"# {name}")
        suffix = f"-py{index}"
        ann, bob, eve = f"ann{suffix}", f"bob{suffix}", f"eve{suffix}"
        try:
            await run()
        finally:
            while clients:
                await clients.pop().stop()


asyncio.run(main())
