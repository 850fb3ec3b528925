// The member that test_scenarios.py describes, on the package for Kotlin.
import concordat.Client
import concordat.Event
import java.io.File
import kotlinx.coroutines.runBlocking

fun main(args: Array<String>) = runBlocking {
    val token = args.getOrNull(4)?.let { File(it).readText() }
    val client = Client.connect(args[0], args[1], gateway = args[2], token = token, ca = args.getOrNull(3))
    println("ready")
    while (true) {
        val event = client.nextEvent() ?: break
        if (event !is Event.Message || event.message.text.startsWith("again: ")) continue
        val (group, text) = event.group to event.message.text
        if (text == "ping") {
            println("pong")
            continue
        }
        if (text == "renew") repeat(3) { group.update() }
        var number = 0
        while (text == "count") {
            group.send("again: $number")
            println(number)
            if (number++ % 3 == 1) group.update()
        }
        group.send("again: $text")
    }
}
