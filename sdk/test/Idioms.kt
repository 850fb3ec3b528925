// The Kotlin package behaves as Kotlin programmers expect. test_idioms.py runs this.
import concordat.*
import kotlinx.coroutines.flow.first
import kotlinx.coroutines.runBlocking

fun main(args: Array<String>) = runBlocking {
    Client.connect("kim", args[0]).use { kim ->
        val unknown = runCatching { kim.createWith(emptyList(), region = "mars") }.exceptionOrNull()
        check((unknown as ConcordatException).reason == ErrorReason.MALFORMED)
        val group = kim.createWith(emptyList(), region = "main")
        check(setOf(group, kim.groups().single()).size == 1)
        group.queue("text")
        kim.events().first { it.kind is EventKind.Message }
        check(setOf(group.messages(), group.messages()).size == 1)
        check(setOf(group.timeline(), group.timeline()).size == 1)
        check(group.load() == group.timeline())
        check(group.search("TEX") == kim.search("text") && kim.search("text").hits.single().groupId == group.id())
        val error = runCatching { group.edit("00".repeat(32), "text") }.exceptionOrNull()
        check((error as ConcordatException).reason == ErrorReason.UNKNOWN_MESSAGE)
    }
    Client.connect("kim", args[0]).use { println(it.groups().single().messages().single().text) }
}
