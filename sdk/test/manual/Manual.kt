// The scenarios of docs/apps/ in Kotlin. test_manual.py describes them, and has the arguments.
import concordat.*
import java.io.PrintStream
import java.security.SecureRandom
import kotlinx.coroutines.*

const val DEADLINE_MS = 30_000L
val out = PrintStream(System.out, true, "UTF-8")

/** Polls until `look` finds something. */
suspend fun <T : Any> found(look: suspend () -> T?): T {
    val deadline = System.nanoTime() + DEADLINE_MS * 1_000_000
    while (true) {
        look()?.let { return it }
        check(System.nanoTime() < deadline) { "timed out: $look" }
        delay(20)
    }
}

suspend fun until(isDone: suspend () -> Boolean) = found { Unit.takeIf { isDone() } }

/** Runs an endless loop over events until `look` finds something. */
suspend fun <T : Any> listen(look: suspend () -> T?, endless: suspend () -> Unit): T = coroutineScope {
    val job = launch { endless() }
    found(look).also { job.cancel() }
}

suspend fun failure(call: suspend () -> Any): String =
    try {
        call()
        "no error"
    } catch (error: ConcordatException) {
        error.reason.name
    }

suspend fun Client.status(group: Group) = conversations().find { group.id() in it.groupIds }?.status
suspend fun Client.joined(group: Group) = found { if (status(group) == GroupStatus.MEMBER) group(group.id()) else null }
suspend fun Group.arrived(id: String) = found { item(id) }
suspend fun Group.size() = state().members.size
fun TimelinePage.texts() = items.joinToString(" | ") { it.text }
suspend fun Group.texts() = timeline().texts()

fun describe(item: TimelineItem): String {
    val marks = buildList {
        item.quote?.let { add("quotes ${it.text}") }
        if (item.thread != null) add("in a thread")
        if (item.threadReplies > 0u) add("${item.threadReplies} in its thread")
        item.reactions.forEach { add("${it.emoji} ${it.people.joinToString(" ")}") }
        if (item.isEdited) add("edited")
        if (item.isDeleted) add("deleted")
        if (item.isQuiet) add("quiet")
        if (item.expiresAt != null) add("expires")
    }
    return "${item.person}: ${item.text} [${marks.joinToString()}]"
}

/** Ann and Bob, with their handles of one group. */
data class Two(val client: Client, val other: Client, val group: Group, val theirs: Group)

/** The people and clients of one scenario. */
class World(arguments: Array<String>, private val suffix: String) {
    val gateway = arguments[0]
    val unreachable = arguments[1]
    val storeUrl = arguments[2]
    private val signer = listOf(arguments[3], "token", arguments[4])
    val ca = "${arguments[4]}/ca.pem"
    val folder = arguments[5]
    val ann = "ann$suffix"
    val bob = "bob$suffix"
    val eve = "eve$suffix"
    val clients = mutableListOf<Client>()
    private val lines = mutableListOf<String>()

    fun show(text: String) = out.println(text.replace(suffix, "").also(lines::add))

    fun shown(line: String): suspend () -> String? = { lines.find { it == line } }

    fun tokenOf(person: String) = ProcessBuilder(signer + person).start().inputStream.reader().use { it.readText().trim() }

    suspend fun meet(person: String, device: String? = null, at: String = gateway, token: String = tokenOf(person), stateKey: ByteArray? = null) =
        Client.connect(person, "$folder/$person-${device ?: "unnamed"}.state", at, token, ca, device, stateKey).also(clients::add)

    suspend fun pair(device: String? = null): Two {
        val (client, other) = meet(ann, device) to meet(bob)
        val group = client.createWith(listOf(bob), name = "Harbour")
        val theirs = other.joined(group)
        theirs.accept()
        found { theirs.name() }
        return Two(client, other, group, theirs)
    }
}

suspend fun World.signIn() {
    val (state, stateKey) = "$folder/$ann-laptop.state" to ByteArray(32).also(SecureRandom()::nextBytes)
    fun freshToken() = tokenOf(ann)
    // region: connect
    Client.connect(ann, state, device = "laptop", stateKey = stateKey, gateway = gateway, tokenSource = { freshToken() }, ca = ca).use { client ->
        show("signed in as ${client.id()}")
        // endregion
        client.createWith(listOf(), name = "Notes")
    // region: connect
    }
    // endregion
    show("without the key: ${failure { meet(ann, "laptop") }}")
    show("with the key: ${meet(ann, "laptop", stateKey = stateKey).groups().single().name()}")
    show("with a wrong token: ${failure { meet(eve, token = "wrong") }}")
}

suspend fun World.groups() {
    val (client, other, third) = listOf(meet(ann), meet(bob), meet(eve))
    // region: create
    val group = client.createWith(listOf(bob), name = "Harbour")
    // endregion
    other.joined(group).accept()
    // region: change-group
    group.invite(listOf(eve))
    group.remove(listOf(bob))
    group.rename("Lighthouse")
    show("${group.name()}: ${group.state().members.joinToString()}")
    // endregion
    val hers = third.joined(group)
    until { other.status(group) == GroupStatus.REMOVED && hers.name() == "Lighthouse" }
    // region: leave
    group.leave()
    // endregion
    until { client.status(group) == GroupStatus.LEFT }
    // region: leave
    // After the Left event:
    group.forget()
    // endregion
    show("groups after forgetting: ${client.groups().size}")
    // region: kinds
    val crew = client.createWith(listOf(bob), isDemls = true)
    val mesh = client.createDimls(listOf(bob))
    // endregion
    until { other.joinDimls().isNotEmpty() }
    for (one in listOf(crew, mesh)) {
        val there = other.joined(one)
        show("${there.state().kind.name.lowercase()}: ${there.arrived(one.post("hello")).text}")
    }
}

suspend fun World.invitations() {
    val (client, other, third) = listOf(meet(ann), meet(bob), meet(eve))
    val (wanted, unwanted) = other.createWith(listOf(ann)) to third.createWith(listOf(ann))
    until { client.invitations().size == 2 }
    val contacts = setOf(bob)
    // region: answer
    for ((group, inviter) in client.invitations()) {
        // The inviter is a client id, such as `bob;device=phone`.
        if (inviter?.substringBefore(";device=") in contacts) group.accept() else group.decline()
    }
    // endregion
    until { client.invitations().isEmpty() && unwanted.size() == 1 }
    show("accepted the invitation of ${client.joined(wanted).inviter()}")
    // region: block
    client.block(eve)
    show("blocked: ${client.blocked().joinToString()}")
    // endregion
    show("an invitation by a blocked person: ${failure { unwanted.invite(listOf(ann)) }}")
    // region: block
    client.unblock(eve)
    // endregion
    show("after unblocking: ${failure { unwanted.invite(listOf(ann)) }}")
}

suspend fun World.roles() {
    val (client, other) = listOf(meet(ann), meet(bob), meet(eve))
    // region: roles
    val group = client.createWith(listOf(bob, eve), preset = Preset.ADMINS_ONLY)
    // endregion
    val theirs = other.joined(group)
    show("a member removes somebody: ${failure { theirs.remove(listOf(eve)) }}")
    // region: roles
    group.setRole(bob, Role.ADMIN)
    group.setRole(eve, Role.BANNED)
    group.setPreset(Preset.EVERYBODY)
    group.roles()?.let { show("admins: ${it.admins.joinToString()}; banned: ${it.banned.joinToString()}") }
    // endregion
    theirs.sync()
    show("members: ${theirs.state().members.joinToString()}")
    show("inviting a banned person: ${failure { theirs.invite(listOf(eve)) }}")
}

suspend fun World.messages() {
    val (client, _, group, theirs) = pair()
    // region: post
    val lunch = group.post("Lunch at noon?")
    val reply = group.post("Or later", replyTo = lunch)
    group.post("Where?", thread = lunch)
    group.flush() // Optional: waits until all three are sent.
    // endregion
    // region: change-message
    group.react(lunch, "👍")
    group.react(lunch, "🍕")
    group.unreact(lunch, "🍕")
    group.edit(lunch, "Lunch at one?")
    group.deleteMessage(reply)
    // endregion
    // region: expire
    group.post("The door code is 4711", expiresInSeconds = 3600u)
    // endregion
    // region: plain
    group.sendData("any bytes".encodeToByteArray())
    group.sendQuietly("no push notification")
    // endregion
    val brief = group.post("Soon gone", expiresInSeconds = 1u)
    theirs.arrived(group.post("Agreed", replyTo = lunch))
    until { theirs.item(brief) == null }
    theirs.timeline().items.forEach { show(describe(it)) }
    show("editing another's message: ${failure { theirs.edit(lunch, "No lunch") }}")

    suspend fun typing(group: Group) {
        // region: transient
        group.sendTransient("typing")
        // At another member:
        client.events().collect { (_, kind) ->
            if (kind is EventKind.Transient) show("${kind.person} is ${kind.text}")
        }
        // endregion
    }
    listen(shown("bob is typing")) { typing(theirs) }
}

suspend fun World.timeline() {
    val (_, _, group, theirs) = pair()
    val first = theirs.post("one")
    val id = theirs.post("two")
    group.arrived(theirs.post("three", thread = first))
    // region: timeline
    val page = group.timeline(limit = 2u)
    for (item in page.items) show("${item.person}: ${item.text}")
    if (page.hasOlder) {
        val older = group.timeline(before = page.items.first().id)
        show("${older.items.size} older")
    }
    // endregion
    // region: thread
    val replies = group.timeline(thread = first)
    // endregion
    show("thread: ${replies.texts()}")
    val own = group.post("four")
    until { group.item(own)?.delivery == Delivery.SENT }
    theirs.arrived(own)
    show("ann: ${group.texts()}; bob: ${theirs.texts()}")
    group.markRead(first)
    // region: jump
    val middle = group.load(around = id, limit = 3u)
    val newer = group.load(after = id)
    val unread = group.load(firstUnread = true)
    // endregion
    show("around: ${middle.texts()}; has newer: ${middle.hasNewer}; after: ${newer.texts()}")
    show("first unread: ${unread.items.first { it.isUnread }.text}")
    group.rename("Lighthouse")
    group.sendQuietly("a receipt")
    group.remove(listOf(bob))
    // region: timeline-changes
    for (item in group.load(limit = 3u, quiet = false, changes = true).items) {
        show(item.change?.let { "${item.person} ${it.kind.name.lowercase()} ${it.subject}" } ?: "${item.person}: ${item.text}")
    }
    // endregion
}

suspend fun World.search() {
    val (client, _, group, theirs) = pair()
    client.createWith(listOf(), name = "Notes").send("Buy coffee")
    theirs.post("Lunch at the café?")
    val last = theirs.post("The CAFETERIA is closed for lunch")
    group.arrived(last)
    // region: search
    val found = client.search("cafe lunch", limit = 1u)
    for ((groupId, item) in found.hits) show("${client.group(groupId).name()}: ${item.text}")
    if (found.next != null) {
        val more = client.search("cafe lunch", cursor = found.next)
        show("${more.hits.size} more")
    }
    val here = group.search("coffee")
    // endregion
    show("coffee here: ${here.hits.size}; anywhere: ${client.search("coffee").hits.size}")
    theirs.deleteMessage(last)
    until { group.item(last)?.isDeleted == true }
    show("after a deletion: ${client.search("cafeteria").hits.size}")
}

suspend fun World.conversations() {
    val (client, _, group, theirs) = pair("laptop")
    val phone = meet(ann, "phone")
    val onPhone = phone.joined(group)
    theirs.sync()
    theirs.post("Good morning")
    val last = theirs.post("Anybody there?")
    group.arrived(last)
    onPhone.arrived(last)
    // region: conversations
    for (conversation in client.conversations()) {
        show("${conversation.name ?: conversation.peer} (${conversation.unread}): ${conversation.lastMessage?.text.orEmpty()}")
    }
    // endregion
    // region: mark-read
    group.markRead()
    // endregion
    show("unread: ${client.conversations().single().unread}")
    until { phone.conversations().single().unread == 0u }
    show("the phone has followed")
}

suspend fun World.directConversations() {
    val (client, other) = meet(ann) to meet(bob)
    // region: direct
    val chat = client.direct(bob)
    chat.post("Do you have a minute?")
    // endregion
    chat.flush()
    other.joined(chat)
    chat.arrived(other.direct(ann).post("Yes"))
    for (one in listOf(client, other)) show("${one.person()} talks to ${one.conversations().map { it.peer }.joinToString()}")
    show(client.direct(bob).texts())
}

suspend fun World.attachments() {
    val (client, _, group, theirs) = pair()
    val (token, file) = "a token of the store" to ByteArray(200_000) { 7 }
    var percent = 0uL
    fun setProgress(value: ULong) {
        percent = value
    }
    // region: upload
    val store = AttachmentStore(storeUrl, token = token)
    val progress = object : Progress {
        override fun update(done: ULong, total: ULong) = setProgress(100u * done / total)
    }
    val attachment = store.upload(file, "map.png", "image/png", progress)
    val id = group.post("The way to the harbour", attachments = listOf(attachment))
    // endregion
    show("uploaded: $percent%")
    val item = theirs.arrived(id)
    for (attached in item.attachments) {
        val bytes = store.download(attached)
        show("${attached.filename}, ${attached.contentType}, ${bytes.size} bytes")
    }
    show("with another key: ${failure { store.download(attachment.copy(key = ByteArray(16))) }}")

    val preview = ByteArray(900)
    // region: post-files
    val picture = Picture(1600u, 900u, preview, "image/jpeg")
    val posted = group.postFiles("The harbour", listOf(NewFile(file, "harbour.jpg", "image/jpeg", picture)))
    // endregion
    val received = theirs.arrived(posted)
    // region: download
    for ((attached, layout) in received.attachments.zip(received.pictures)) {
        show("${layout?.width} pixels wide")
        val bytes = client.attachmentStore().download(attached)
        show("${attached.filename}, ${bytes.size} bytes")
    }
    // endregion
}

suspend fun World.devices() {
    val (client, other, group, theirs) = pair("laptop")
    val phone = meet(ann, "phone")
    phone.joined(group)
    until { group.size() == 3 && theirs.size() == 3 }
    // region: devices
    for (device in client.devices()) show("${device.name}${if (device.isThis) " (this device)" else ""}")
    client.revokeDevice("phone")
    // endregion
    until { phone.connection() == ConnectionState.SIGNED_OUT && theirs.size() == 2 }
    show("the phone: ${failure { phone.devices() }}")
    // region: sign-out
    client.signOut()
    client.stop()
    // endregion
    until { theirs.size() == 1 }
    other.deleteAccount()
    show("groups of a deleted account: ${other.groups().size}")
}

suspend fun World.history() {
    val (laptop, _, group, theirs) = pair("laptop")
    group.arrived(theirs.post("Before the phone"))
    val phone = meet(ann, "phone")
    val onPhone = phone.joined(group)
    show("messages on the phone: ${onPhone.timeline().items.size}")
    // region: history
    // On the old device:
    val key = ByteArray(32).also(SecureRandom()::nextBytes)
    val archive = laptop.exportHistory(key)
    // On the new device:
    val added = phone.importHistory(archive, key)
    // endregion
    show("imported $added: ${onPhone.texts()}")
    show("imported again: ${phone.importHistory(archive, key)}")
    show("with another key: ${failure { phone.importHistory(archive, ByteArray(32)) }}")
}

suspend fun World.events() {
    val (client, _, _, theirs) = pair()
    theirs.post("Goodbye")
    theirs.flush()
    theirs.remove(listOf(ann))
    listen(shown("removed by bob")) {
        // region: events
        client.events().collect { event ->
            when (val kind = event.kind) {
                is EventKind.Message -> show("${kind.message.person}: ${kind.message.text}")
                is EventKind.Left -> show("removed by ${kind.by}")
                is EventKind.Notice -> show(kind.message)
                is EventKind.Problem -> show(kind.error.message)
                else -> {}
            }
        }
        // endregion
    }
}

suspend fun World.connection() = coroutineScope {
    val (before, _, _, theirs) = pair()
    before.stop()
    val client = meet(ann, at = unreachable)
    until { client.connection() == ConnectionState.OFFLINE }
    val group = client.joined(theirs)
    // region: outbox
    if (client.connection() == ConnectionState.OFFLINE) show("You are offline")
    val id = group.post("Sent when the network is back")
    if (group.item(id)?.delivery == Delivery.SENDING) show("${group.waiting().size} in the outbox")
    // endregion
    val blocking = launch { failure { client.block(eve) } }
    until { client.waitingChanges().isNotEmpty() }
    // region: changes
    for (change in client.waitingChanges()) {
        if (client.cancelChange(change)) show("cancelled: ${change.kind} ${change.subject}")
    }
    // endregion
    client.stop()
    blocking.join()
    val after = meet(ann)
    until { after.connection() == ConnectionState.ONLINE }
    show("${theirs.arrived(id).text}; blocked: ${after.blocked().size}")
}

suspend fun World.verifyKeys() {
    val (client, _, group, theirs) = pair()
    val scanned = theirs.keys().single().safetyNumber
    if (!group.isVerified(bob)) show("$bob is not verified")
    // region: verify
    for (key in group.keys()) {
        if (key.member == bob && key.safetyNumber == scanned) client.setVerified(key)
    }
    if (group.isVerified(bob)) show("$bob is verified")
    // endregion
}

suspend fun World.errors() {
    val (client, _, group, theirs) = pair()
    // region: errors
    try {
        group.invite(listOf("nobody"))
    } catch (error: ConcordatException) {
        when {
            error.reason == ErrorReason.KEY_PACKAGES_EXHAUSTED -> show("This person cannot be invited")
            error is ConcordatException.Unavailable -> show("The invitation is queued")
            else -> show(error.message.orEmpty())
        }
    }
    // endregion
    show("an empty post: ${failure { group.post("") }}")
    show("an unknown message: ${failure { group.react("00".repeat(32), "👍") }}")
    show("forgetting too early: ${failure { group.forget() }}")
    client.stop()
    val offline = meet(ann, at = unreachable)
    val (wanted, unwanted) = offline.joined(theirs).run { post("Still true") to post("Too late") }
    offline.stop()
    theirs.remove(listOf(ann))
    val back = meet(ann)
    found { back.group(theirs.id()).item(unwanted)?.failure }
    theirs.invite(listOf(ann))
    suspend fun resolve(group: Group) {
        group.accept()
        // region: failures
        for (item in group.timeline().items) {
            val failure = item.failure ?: continue
            show("${item.text}: ${failure.reason}")
            if (item.id == wanted) group.retry(item.id) else group.discard(item.id)
        }
        // endregion
        theirs.arrived(wanted)
        show("ann: ${group.texts()}; bob: ${theirs.texts()}")
    }
    resolve(back.joined(theirs))
}

suspend fun World.pushNotifications() {
    val (client, _, _, theirs) = pair()
    theirs.post("Wake up")
    theirs.flush()
    // The public key is the base point of P-256.
    val p256dh = "046b17d1f2e12c4247f8bce6e563a440f277037d812deb33a0f4a13945d898c2964fe342e2fe1a7f9b8ee7eb4a7c0f9e162bce33576b315ececbb6406837bf51f5".hexToByteArray()
    val (endpoint, auth) = "https://push.invalid/ann" to ByteArray(16)
    // region: push
    client.registerWakeup(endpoint, p256dh, auth)
    // When a push message arrives:
    client.sync()
    for ((_, item) in client.takeNotifications()) show("${item.person}: ${item.text}")
    // endregion
    show("taken again: ${client.takeNotifications().size}")
    client.forgetWakeup()
    show("another push service: ${failure { client.registerWakeup("https://other.invalid/", p256dh, auth) }}")
}

suspend fun World.bots() {
    val (client, _, _, theirs) = pair()
    val ping = theirs.post("ping")
    val pong = listen({ theirs.timeline().items.find { it.replyTo == ping } }) {
        // region: bot
        client.events().collect { (group, kind) ->
            if (kind is EventKind.Message && !kind.message.isOwn && kind.message.text == "ping") {
                group?.post("pong", replyTo = kind.message.messageId)
            }
        }
        // endregion
    }
    show(describe(pong))
}

val scenarios = mapOf<String, suspend (World) -> Unit>(
    "sign-in" to World::signIn,
    "groups" to World::groups,
    "invitations" to World::invitations,
    "roles" to World::roles,
    "messages" to World::messages,
    "timeline" to World::timeline,
    "search" to World::search,
    "conversations" to World::conversations,
    "direct-conversations" to World::directConversations,
    "attachments" to World::attachments,
    "devices" to World::devices,
    "history" to World::history,
    "events" to World::events,
    "connection" to World::connection,
    "verify-keys" to World::verifyKeys,
    "errors" to World::errors,
    "push-notifications" to World::pushNotifications,
    "bots" to World::bots,
)

fun main(arguments: Array<String>) = runBlocking {
    val only = arguments.drop(6)
    for ((index, scenario) in scenarios.entries.withIndex()) {
        if (only.isNotEmpty() && scenario.key !in only) continue
        out.println("# ${scenario.key}")
        val world = World(arguments, "-kt$index")
        try {
            scenario.value(world)
        } finally {
            world.clients.forEach(Client::close)
        }
    }
}
