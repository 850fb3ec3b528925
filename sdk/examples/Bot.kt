// A bot that reverses text. Start `make dev`, run this file, and write to "mirror" from the page or with `mls-client`.
import concordat.*
import kotlinx.coroutines.runBlocking

const val NAME = "mirror"

suspend fun answer(group: Group, message: MessageInfo) {
    val item = group.item(message.messageId ?: return) ?: return
    // A bot that answered replies could talk to another bot for ever.
    if (item.isOwn || item.isQuiet || item.replyTo != null || item.text.isEmpty()) return
    group.markRead(item.id)
    group.react(item.id, "👀")
    group.post(item.text.reversed(), replyTo = item.id)
}

suspend fun handle(event: ClientEvent) {
    val group = event.group
    when (val kind = event.kind) {
        is EventKind.Joined -> group?.accept()
        is EventKind.Message -> answer(group ?: return, kind.message)
        is EventKind.Problem -> System.err.println(kind.error.message)
        else -> {}
    }
}

fun main(args: Array<String>) = runBlocking {
    Client.connect(NAME, args.getOrElse(0) { "$NAME.state" }).use { client ->
        println("$NAME is online")
        client.events().collect { event ->
            try {
                handle(event)
            } catch (error: ConcordatException) {
                // The message may have been deleted, or the bot removed.
                System.err.println(error.message)
            }
        }
    }
}
