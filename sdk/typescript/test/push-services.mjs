// Mocks of APNs, FCM and Google's token endpoint, which refuse what the documentation of these services says that they refuse.
// `node push-services.mjs FOLDER` takes the folder of `concordat-certs init`. It prints the gateway's flags, and then each request, as lines of JSON.
// A device token that begins with "dead" is unregistered, and one that begins with "bad" belongs to another app. FCM throttles "busy".
import { generateKeyPairSync, randomUUID, verify } from "node:crypto"
import { once } from "node:events"
import { readFileSync, writeFileSync } from "node:fs"
import { createSecureServer } from "node:http2"
import { join } from "node:path"
import { text } from "node:stream/consumers"

const [TEAM, KEY_ID, BUNDLE, PROJECT, EMAIL] = ["TEAM123456", "KEY1234567", "com.example.chat", "example-chat", "push@example-chat.example"]
const PAYLOAD_BYTES = 4096
const path = (name) => join(process.argv[2], name)
const now = () => Date.now() / 1000
const apple = generateKeyPairSync("ec", { namedCurve: "P-256" })
const google = generateKeyPairSync("rsa", { modulusLength: 2048 })
const providerTokens = new WeakMap()
const accessTokens = new Map()

function json(text) {
  try {
    return JSON.parse(text)
  } catch {
    return {}
  }
}

/** The header and the claims of a JWT, or nothing of them if it is not signed with this key. */
function verified(jwt, alg, { publicKey }) {
  const [head = "", claims = "", signature = ""] = jwt.split(".")
  const key = { key: publicKey, dsaEncoding: "ieee-p1363" }
  const all = Object.assign(...[head, claims].map((part) => json(Buffer.from(part, "base64url"))))
  return all.alg === alg && verify("sha256", Buffer.from(`${head}.${claims}`), key, Buffer.from(signature, "base64url")) ? all : {}
}

function apns({ headers, method, url, stream }, body) {
  const [device, jwt = ""] = [/^\/3\/device\/(.*)$/.exec(url)?.[1], /^bearer (.+)$/i.exec(headers.authorization)?.[1]]
  const { kid, iss, iat } = verified(jwt, "ES256", apple)
  const last = providerTokens.get(stream.session) ?? { jwt }
  providerTokens.set(stream.session, { jwt, iat })
  const [, status = 200, reason] =
    [
      [method !== "POST", 405, "MethodNotAllowed"],
      [device === undefined, 404, "BadPath"],
      [!jwt, 403, "MissingProviderToken"],
      [kid !== KEY_ID || iss !== TEAM, 403, "InvalidProviderToken"],
      [!(Math.abs(now() - iat) < 3600), 403, "ExpiredProviderToken"],
      [last.jwt !== jwt && iat - last.iat < 1200, 429, "TooManyProviderTokenUpdates"],
      [headers["apns-topic"] !== BUNDLE, 400, "TopicDisallowed"],
      [headers["apns-push-type"] !== (json(body).aps?.alert ? "alert" : "background"), 400, "InvalidPushType"],
      [![undefined, "1", "5", "10"].includes(headers["apns-priority"]), 400, "BadPriority"],
      [!/^\d{1,10}$/.test(headers["apns-expiration"] ?? "0"), 400, "BadExpirationDate"],
      [headers["apns-collapse-id"]?.length > 64, 400, "BadCollapseId"],
      [!json(body).aps, 400, "PayloadEmpty"],
      [Buffer.byteLength(body) > PAYLOAD_BYTES, 413, "PayloadTooLarge"],
      [!/^(?!bad)([0-9a-f]{2}){32,}$/.test(device), 400, "BadDeviceToken"],
      [/^dead/.test(device), 410, "Unregistered"],
    ].find(([isWrong]) => isWrong) ?? []
  // Without this flag, iOS does not start the app's extension.
  const push = json(body).aps?.["mutable-content"] === 1 ? json(body).concordat : undefined
  return { status, answer: reason && { reason }, device, push }
}

function oauth({ headers }, body) {
  const form = new URLSearchParams(headers["content-type"] === "application/x-www-form-urlencoded" ? body : "")
  const { iss, aud, scope, iat, exp } = verified(form.get("assertion") ?? "", "RS256", google)
  const isGranted =
    form.get("grant_type") === "urn:ietf:params:oauth:grant-type:jwt-bearer" &&
    iss === EMAIL &&
    aud === `${oauthUrl}/token` &&
    scope === "https://www.googleapis.com/auth/firebase.messaging" &&
    iat <= now() &&
    now() < exp &&
    exp - iat <= 3600
  if (!isGranted) return { status: 400, answer: { error: "invalid_grant" } }
  // So short that a test sees renewals.
  const answer = { access_token: randomUUID(), token_type: "Bearer", expires_in: 10 }
  accessTokens.set(`Bearer ${answer.access_token}`, now() + answer.expires_in)
  return { status: 200, answer }
}

function fcm({ headers, method, url }, body) {
  const { token: device, data = {}, android = {}, ...unknown } = json(body).message ?? {}
  const isReserved = (key) => /^(from$|message_type$|gcm|google)/.test(key)
  const [, status = 200, errorCode] =
    [
      [method !== "POST" || url !== `/v1/projects/${PROJECT}/messages:send`, 404, "NOT_FOUND"],
      [!(accessTokens.get(headers.authorization) > now()), 401, "UNAUTHENTICATED"],
      [typeof device !== "string" || Object.keys(unknown).length > 0, 400, "INVALID_ARGUMENT"],
      [Object.entries(data).some(([key, value]) => isReserved(key) || typeof value !== "string"), 400, "INVALID_ARGUMENT"],
      [Buffer.byteLength(Object.entries(data).flat().join("")) > PAYLOAD_BYTES, 400, "INVALID_ARGUMENT"],
      [!/^(normal|high)$/i.test(android.priority ?? "normal"), 400, "INVALID_ARGUMENT"],
      [!(/^(\d+)s$/.exec(android.ttl ?? "0s")?.[1] <= 28 * 86400), 400, "INVALID_ARGUMENT"],
      [/^bad/.test(device), 403, "SENDER_ID_MISMATCH"],
      [/^dead/.test(device), 404, "UNREGISTERED"],
      [/^busy/.test(device), 429, "QUOTA_EXCEEDED"],
    ].find(([isWrong]) => isWrong) ?? []
  const error = { code: status, details: [{ "@type": "type.googleapis.com/google.firebase.fcm.v1.FcmError", errorCode }] }
  return { status, answer: errorCode ? { error } : { name: `projects/${PROJECT}/messages/1` }, device, push: data.concordat }
}

async function serve(service) {
  const [cert, key] = ["pem", "key"].map((ending) => readFileSync(path(`gateway-1.${ending}`)))
  const server = createSecureServer({ cert, key, allowHTTP1: service !== apns }, async (request, response) => {
    const body = await text(request)
    const { status, answer, device, push } = service(request, body)
    if (service !== oauth) console.log(JSON.stringify({ status, device, push, body, headers: request.headers }))
    response.writeHead(status).end(JSON.stringify(answer))
  })
  await once(server.listen(0, "127.0.0.1"), "listening")
  return `https://127.0.0.1:${server.address().port}`
}

const [apnsUrl, fcmUrl, oauthUrl] = await Promise.all([apns, fcm, oauth].map(serve))
const pem = ({ privateKey }) => privateKey.export({ type: "pkcs8", format: "pem" })
const account = { type: "service_account", project_id: PROJECT, client_email: EMAIL, private_key: pem(google), token_uri: `${oauthUrl}/token` }
writeFileSync(path("apns.p8"), pem(apple))
writeFileSync(path("fcm.json"), JSON.stringify(account))
const flags = {
  "--apns-key": path("apns.p8"),
  "--apns-key-id": KEY_ID,
  "--apns-team-id": TEAM,
  "--apns-topic": BUNDLE,
  "--apns-url": apnsUrl,
  "--fcm-key": path("fcm.json"),
  "--fcm-url": fcmUrl,
  "--push-ca": path("ca.pem"),
}
console.log(JSON.stringify(Object.entries(flags).flat()))
process.stdin.resume().on("end", () => process.exit())
