// The app of docs/apps/android.md. The tests run all of it but `stateKey`, because Robolectric has no Keystore.
package messenger

import android.app.Notification
import android.app.NotificationChannel
import android.app.NotificationManager
import android.content.Context
import android.net.ConnectivityManager
import android.net.Network
import android.security.keystore.KeyGenParameterSpec
import android.security.keystore.KeyProperties
import concordat.*
import java.io.File
import java.security.KeyStore
import javax.crypto.KeyGenerator
import javax.crypto.Mac
import kotlinx.coroutines.*
import kotlinx.coroutines.flow.Flow

// region: android-key
@Synchronized
fun stateKey(): ByteArray {
    val stored = KeyStore.getInstance("AndroidKeyStore").apply { load(null) }.getKey("concordat", null)
    val key = stored ?: KeyGenerator.getInstance("HmacSHA256", "AndroidKeyStore").run {
        init(KeyGenParameterSpec.Builder("concordat", KeyProperties.PURPOSE_SIGN).build())
        generateKey()
    }
    return Mac.getInstance("HmacSHA256").apply { init(key) }.doFinal("state key".encodeToByteArray())
}
// endregion

// region: android-account
class Account(context: Context, val gateway: String, val stateKey: ByteArray, val ca: String? = null, val token: TokenSource) {
    val state: String = File(context.noBackupFilesDir, "concordat.state").path

    suspend fun connect(person: String, device: String) =
        Client.connect(person, state, gateway, ca = ca, device = device, stateKey = stateKey, tokenSource = token)

    suspend fun read(push: String) = readNotification(push, state, gateway, ca = ca, stateKey = stateKey, tokenSource = token)
}
// endregion

// region: android-background
suspend fun Context.follow(client: Client, isVisible: Flow<Boolean>) = coroutineScope {
    val networks = getSystemService(ConnectivityManager::class.java)
    val callback = object : ConnectivityManager.NetworkCallback() {
        override fun onAvailable(network: Network) {
            launch { client.networkChanged() }
        }
    }
    networks.registerDefaultNetworkCallback(callback)
    try {
        isVisible.collect {
            try {
                if (it) client.resume() else client.pause()
            } catch (error: ConcordatException) {
                android.util.Log.w("chat", "The client stays paused", error)
            }
        }
    } finally {
        networks.unregisterNetworkCallback(callback)
    }
}
// endregion

// region: android-push
fun Context.showPush(account: Account, data: Map<String, String>) {
    val shown = runBlocking { account.read(data["concordat"].orEmpty()) }
    if (shown.kind == PushKind.NOTHING) return
    val notification = Notification.Builder(this, "messages")
        .setSmallIcon(android.R.drawable.sym_action_chat)
        .setContentTitle(shown.sender)
        .setSubText(shown.conversation)
        .setContentText(shown.text)
    val manager = getSystemService(NotificationManager::class.java)
    manager.createNotificationChannel(NotificationChannel("messages", "Messages", NotificationManager.IMPORTANCE_HIGH))
    manager.notify(shown.groupId, 0, notification.build())
}
// endregion
