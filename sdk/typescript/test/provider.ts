// An OpenID Connect provider on loopback, and a person who signs in on its pages.
import assert from "node:assert/strict"
import { generateKeyPairSync, randomUUID } from "node:crypto"
import { once } from "node:events"
import { createServer } from "node:http"
import type { AddressInfo } from "node:net"
import Provider from "oidc-provider"

const API = "urn:concordat"

export interface IdentityProvider {
  readonly issuer: string
  /** How many tokens were renewed. */
  readonly renewals: number
  /** Does in a browser what a device asks for. */
  signIn(url: string, person: string): Promise<void>
  stop(): void
}

export async function startProvider(): Promise<IdentityProvider> {
  const server = createServer().listen(0, "127.0.0.1")
  await once(server, "listening")
  const issuer = `http://127.0.0.1:${(server.address() as AddressInfo).port}`
  const key = generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey.export({ format: "jwk" })
  const grant_types = ["urn:ietf:params:oauth:grant-type:device_code", "refresh_token"]
  const provider = new Provider(issuer, {
    clients: [{ client_id: "messenger", token_endpoint_auth_method: "none", grant_types, response_types: [], redirect_uris: [] }],
    jwks: { keys: [key] },
    cookies: { keys: [randomUUID()] },
    findAccount: (_, accountId) => ({ accountId, claims: () => ({ sub: accountId }) }),
    issueRefreshToken: () => true,
    // The first token ends so soon that the app has to renew it.
    ttl: { AccessToken: ({ oidc }) => (oidc.params?.grant_type === "refresh_token" ? 3600 : 30) },
    features: {
      deviceFlow: { enabled: true },
      resourceIndicators: {
        defaultResource: () => API,
        useGrantedResource: () => true,
        getResourceServerInfo: () => ({ scope: "", audience: "concordat", accessTokenFormat: "jwt", jwt: { sign: { alg: "RS256" } } }),
      },
    },
  })
  let renewals = 0
  provider.on("grant.success", ({ oidc }) => {
    if (oidc.params?.grant_type === "refresh_token") renewals++
  })
  server.on("request", provider.callback())
  return {
    issuer,
    get renewals() {
      return renewals
    },
    signIn: (url, person) => signIn(issuer, url, person),
    stop: () => server.close().closeAllConnections(),
  }
}

/** Follows redirects and submits each form, until a page has none. */
async function signIn(issuer: string, start: string, person: string): Promise<void> {
  const cookies = new Map<string, string>()
  let [url, body]: [URL, URLSearchParams | null] = [new URL(start), null]
  for (let pages = 0; pages < 20; pages++) {
    assert.equal(url.origin, issuer)
    const cookie = [...cookies.values()].join("; ")
    const response: Response = await fetch(url, { method: body ? "POST" : "GET", body, headers: { cookie }, redirect: "manual" })
    for (const [pair = ""] of response.headers.getSetCookie().map((line) => line.split(";"))) cookies.set(pair.split("=")[0] ?? "", pair)
    const page = await response.text()
    const next = response.headers.get("location")
    const action = /<form[^>]* action="([^"]+)"/.exec(page)?.[1]
    if (!next && !action) return assert.match(page, /Sign-in Success/)
    url = new URL(next ?? action ?? "", url)
    const hidden = [...page.matchAll(/<input type="hidden" name="([^"]+)" value="([^"]*)"/g)].map(([, name = "", value = ""]) => [name, value])
    body = next ? null : new URLSearchParams([...hidden, ["login", person], ["password", "any"]])
  }
  throw new Error("the provider's pages do not end")
}
