# The example of docs/operate/install.md#browsers.
tls: { issuer: { name: ca } }
gateways:
  route: { enabled: true, kind: TLSRoute, parentRefs: [{ name: public }], hostnames: [chat.example.org] }
  publicCertificate: { secret: chat-tls }
  tokenKeys: { configMap: token-keys }
  settings: { allow_origin: ["https://app.example.org"] }
  publicTest: { url: "https://chat.example.org", token: { secret: check-token } }
