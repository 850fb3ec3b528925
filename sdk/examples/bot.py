"""A bot that counts words. Start `make dev`, run this file, and write to "counter" from the page or with `mls-client`."""

import asyncio
import contextlib
import sys

from concordat import Client, ConcordatError, EventKind, Group, MessageInfo

NAME = "counter"


async def answer(group: Group, message: MessageInfo) -> None:
    # A bot that answered replies could talk to another bot for ever.
    item = await group.item(message.message_id)
    if item and not item.reply_to:
        await group.mark_read(item.id)
        await group.react(item.id, "👀")
        await group.post(f"{len(item.text.split())} words", reply_to=item.id)


async def main(state: str = f"{NAME}.state") -> None:
    async with await Client.connect(NAME, state) as client:
        print(f"{NAME} is online", flush=True)
        async for event in client.events():
            try:
                match event.kind:
                    case EventKind.JOINED():
                        await event.group.accept()
                    case EventKind.MESSAGE(message=message) if not message.is_own and not message.is_quiet:
                        await answer(event.group, message)
                    case EventKind.PROBLEM(error=error):
                        print(error.message, file=sys.stderr)
            except ConcordatError as error:
                # The message may have been deleted, or the bot removed.
                print(error, file=sys.stderr)


with contextlib.suppress(KeyboardInterrupt):
    asyncio.run(main(*sys.argv[1:]))
