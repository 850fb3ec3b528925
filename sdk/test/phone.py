"""The two processes of a phone, for test_phone.py. `phone.py OPTIONS` is the app, and `phone.py OPTIONS PUSH` its notification extension.

The app takes a command from each line of its input, and prints the result. All of that is JSON.
"""

import asyncio
import json
import sys

from concordat import Client, PushService, read_notification


async def app(options):
    client = await Client.connect(**options)

    async def texts(group):
        await client.sync()
        return [item.text for item in (await client.group(group).timeline()).items]

    async def accept():
        await client.sync()
        for invitation in await client.invitations():
            await invitation.group.accept()

    commands = {
        "register": lambda service, token: client.register_push(PushService[service], token),
        "post": lambda group, text: client.group(group).post(text),
        "muted": lambda group: client.group(group).muted_until(),
        "pause": client.pause,
        "resume": client.resume,
        "accept": accept,
        "texts": texts,
    }
    while line := await asyncio.to_thread(sys.stdin.readline):
        command, *arguments = json.loads(line)
        print(json.dumps(await commands[command](*arguments)), flush=True)


async def extension(options, push):
    del options["id"], options["device"]
    shown = await read_notification(push, timeout_ms=25_000, **options)
    print(json.dumps([shown.kind.name, shown.sender, shown.conversation, str(shown.problem or shown.text)]))


given = json.loads(sys.argv[1])
token = given.pop("token")
given |= {"token_source": lambda: token, "state_key": given["state_key"] and bytes.fromhex(given["state_key"])}
asyncio.run(extension(given, sys.argv[2]) if sys.argv[2:] else app(given))
