# The step of helm/e2e/run that reaches the release through a real Gateway controller. TRAEFIK_IMAGE is its image.

# docs/operate/install.md, "Ingress". `helm test` passes through each route that the manual recommends, and fails through a dead one.
routes() {
  local public=public.$domain
  traefik
  route() {
    upgrade --set-json "gateways.route={\"enabled\":true,\"kind\":\"$1\",\"parentRefs\":[{\"name\":\"$2\"}],\"hostnames\":[\"$public\"]}" "${@:3}"
  }
  # Traefik takes a few seconds to apply a change.
  passes() { h test concordat --filter name=concordat-test-public; }

  route TLSRoute missing --set "gateways.publicTest.url=https://$public:9443"
  if h test concordat >/dev/null 2>&1; then fail "helm test passes through a route that no Gateway serves"; fi
  [[ $(of_pod concordat-test-public '{.status.phase}') == Failed ]] || fail "helm test has failed before it reached the public address"
  route TLSRoute public
  eventually 90 passes

  k create configmap ca --from-file=ca.crt="$work/certs/ca.pem" >/dev/null
  k create configmap token-keys --from-file="$work/certs/tokens.pem" >/dev/null
  k create secret generic check-token --from-literal=token="$("$programs/concordat-certs" token "$work/certs" concordat-check)" >/dev/null
  route HTTPRoute public --set "gateways.route.backendTLS.caConfigMap=ca,gateways.tokenKeys.configMap=token-keys" \
    --set "gateways.publicTest.url=https://$public:8443,gateways.publicTest.token.secret=check-token,gateways.publicTest.ca.configMap=ca"
  eventually 90 passes

  upgrade --set gateways.route.enabled=false,gateways.publicTest.url=
  kubectl delete gatewayclass,clusterrole,clusterrolebinding "$namespace-traefik" >/dev/null
  k delete pod traefik --wait=false >/dev/null
}

# Installs the Gateway API where the cluster lacks it, and Traefik with its default settings behind the service `public`.
traefik() {
  if ! kubectl get crd tlsroutes.gateway.networking.k8s.io >/dev/null 2>&1; then
    kubectl apply --server-side -f "$tools/../gateway-api/" >/dev/null
    kubectl wait --for=condition=Established crd --all >/dev/null
  fi
  k create secret tls public --cert "$work/certs/gateway-concordat.pem" --key "$work/certs/gateway-concordat.key" >/dev/null
  k apply -f - >/dev/null <<YAML
{ apiVersion: v1, kind: ServiceAccount, metadata: { name: traefik } }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: { name: $namespace-traefik }
rules:
  - { apiGroups: [""], resources: [namespaces, services, secrets, configmaps], verbs: [get, list, watch] }
  - { apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch] }
  - { apiGroups: [gateway.networking.k8s.io], resources: ["*"], verbs: [get, list, watch, update] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: { name: $namespace-traefik }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: $namespace-traefik }
subjects: [{ kind: ServiceAccount, name: traefik, namespace: $namespace }]
---
apiVersion: v1
kind: Pod
metadata: { name: traefik, labels: { app: traefik } }
spec:
  serviceAccountName: traefik
  terminationGracePeriodSeconds: 1
  containers:
    - name: traefik
      image: ${TRAEFIK_IMAGE:-traefik:v3.7.1}
      command: [traefik, --global.checknewversion=false, --providers.kubernetesgateway, "--entrypoints.https.address=:8443", "--entrypoints.tls.address=:9443"]
      readinessProbe: { tcpSocket: { port: 8443 }, periodSeconds: 1 }
---
apiVersion: v1
kind: Service
metadata: { name: public }
spec:
  selector: { app: traefik }
  ports: [{ name: https, port: 8443 }, { name: tls, port: 9443 }]
---
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: { name: $namespace-traefik }
spec: { controllerName: traefik.io/gateway-controller }
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: { name: public }
spec:
  gatewayClassName: $namespace-traefik
  listeners:
    - { name: https, port: 8443, protocol: HTTPS, tls: { certificateRefs: [{ name: public }] } }
    - { name: tls, port: 9443, protocol: TLS, tls: { mode: Passthrough } }
YAML
  k wait --for=condition=Ready pod/traefik --timeout=3m >/dev/null || fail "Traefik does not start"
}
