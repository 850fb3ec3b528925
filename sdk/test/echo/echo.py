"""The member that test_scenarios.py describes, on the package for Python."""

import asyncio
import itertools
import sys
from pathlib import Path

from concordat import Client


async def main(name: str, state: str, gateway: str, ca: str | None = None, token: str | None = None) -> None:
    client = await Client.connect(name, state, gateway=gateway, ca=ca, token=token and Path(token).read_text())
    print("ready", flush=True)
    while event := await client.next_event():
        if not event.is_message() or event.message.text.startswith("again: "):
            continue
        group, text = event.group, event.message.text
        if text == "ping":
            print("pong", flush=True)
            continue
        for _ in range(3 if text == "renew" else 0):
            await group.update()
        for number in itertools.count() if text == "count" else ():
            await group.send(f"again: {number}")
            print(number, flush=True)
            if number % 3 == 1:
                await group.update()
        await group.send(f"again: {text}")


asyncio.run(main(*sys.argv[1:]))
