// test_android.py runs these tests, and phone_app.py describes their settings.
package messenger

import android.app.Notification
import android.app.NotificationManager
import android.net.ConnectivityManager
import concordat.*
import java.io.File
import java.io.IOException
import kotlinx.coroutines.*
import kotlinx.coroutines.flow.*
import org.junit.Assert.*
import org.junit.Test
import org.junit.runner.RunWith
import org.robolectric.RobolectricTestRunner
import org.robolectric.RuntimeEnvironment
import org.robolectric.Shadows.shadowOf
import org.robolectric.annotation.Config

@RunWith(RobolectricTestRunner::class)
@Config(sdk = [34], manifest = Config.NONE)
class MessengerTest {
    private val context = RuntimeEnvironment.getApplication()

    private fun setting(name: String) = System.getenv("PHONE_$name")!!

    private fun account(token: TokenSource) = Account(context, setting("GATEWAY"), ByteArray(32) { 7 }, setting("CA"), token)

    private suspend fun until(isDone: suspend () -> Boolean) = withTimeout(30_000) { while (!isDone()) delay(20) }

    @Test
    fun anAppInTheBackgroundShowsAPushAndThenHasTheMessageOnce() = runBlocking {
        val account = account { setting("TOKEN_ann") }
        val ann = account.connect("ann", "phone")
        val bob = Client.connect("bob", "${setting("FOLDER")}/bob.state", setting("GATEWAY"), setting("TOKEN_bob"), setting("CA"))
        val texts = async { ann.events().mapNotNull { (it.kind as? EventKind.Message)?.message?.text }.take(2).toList() }
        val isVisible = MutableStateFlow(true)
        val following = launch { context.follow(ann, isVisible) }
        val theirs = bob.group(ann.createWith(listOf("bob"), name = "Harbour").id())
        until { bob.invitations().isNotEmpty() }
        theirs.accept()
        ann.registerPush(PushService.FCM, setting("DEVICE_TOKEN"))
        isVisible.value = false
        until { ann.isPaused() }
        // This waits for the pause that has begun.
        ann.pause()

        theirs.post("Lunch?")
        theirs.flush()
        val push = File(setting("PUSH")).also { until(it::exists) }.readText()
        context.showPush(account, mapOf("concordat" to push))
        val shown = shadowOf(context.getSystemService(NotificationManager::class.java)).allNotifications.single().extras
        val fields = listOf(Notification.EXTRA_TITLE, Notification.EXTRA_SUB_TEXT, Notification.EXTRA_TEXT)
        assertEquals(listOf("bob", "Harbour", "Lunch?"), fields.map(shown::getString))
        assertEquals(PushKind.UNKNOWN, account { throw IOException("sign-in is down") }.read(push).kind)

        isVisible.value = true
        until { !ann.isPaused() }
        val networks = context.getSystemService(ConnectivityManager::class.java)
        shadowOf(networks).networkCallbacks.single().onAvailable(networks.activeNetwork)
        theirs.post("At one")
        assertEquals(listOf("Lunch?", "At one"), withTimeout(30_000) { texts.await() })
        following.cancelAndJoin()
        listOf(ann, bob).forEach(Client::close)
    }

    @Test
    fun mutingHasAnEnd() = runBlocking {
        account { setting("TOKEN_cy") }.connect("cy", "phone").use { client ->
            val group = client.create()
            group.mute(3600u)
            assertEquals(System.currentTimeMillis() + 3_600_000.0, group.mutedUntil()!!.toDouble(), 120_000.0)
            group.unmute()
            assertNull(group.mutedUntil())
        }
    }
}
