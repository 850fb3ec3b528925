// What UniFFI cannot generate. build.sh compiles this file with the generated one.
package concordat

import kotlinx.coroutines.flow.Flow
import kotlinx.coroutines.flow.flow

/** All events, until the client stops. The first collector gets those since `connect`, and a later one those since it began. */
fun Client.events(): Flow<ClientEvent> = flow {
    subscribe().use { stream -> while (true) emit(stream.next() ?: break) }
}

/** Why the call has failed. It is more exact than the class. */
val ConcordatException.reason: ErrorReason
    get() = reasonOf(message.orEmpty())

/** Puts plain text into the outbox, and returns its number there at once. */
suspend fun Group.queue(text: String, isQuiet: Boolean = false): ULong = queue(text.encodeToByteArray(), isQuiet)

/** Like `send`, without a push notification. */
suspend fun Group.sendQuietly(text: String): Unit = sendQuietly(text.encodeToByteArray())

/** Sends text to the members who are online now, such as a typing indicator. It is not stored, and may be lost. */
suspend fun Group.sendTransient(text: String): Unit = sendTransient(text.encodeToByteArray())
