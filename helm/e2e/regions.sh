# The steps of helm/e2e/run that follow docs/operate/regions-kubernetes.md. They run the commands of that page as they stand, with other
# values for its variables. The two Kubernetes clusters of the page are two namespaces here, and their DNS domains are those of the namespaces.
eu_namespace=$namespace-eu
eu_domain=$eu_namespace.svc.cluster.local

in_eu() { namespace=$eu_namespace "$@"; }
# The shell commands between a heading of the page and the next one.
commands_of() {
  awk -v heading="$1" '/^```/ { is_code = !is_code; is_shell = $0 == "```sh"; next }
    !is_code && /^#+ / { sub(/^#+ /, ""); is_wanted = $0 == heading }
    is_wanted && is_shell { print; found = 1 }
    END { exit !found }' "$here/../../docs/operate/regions-kubernetes.md"
}
# Runs them. A later section gets the variable `folder`, as it does in the reader's shell.
follow() {
  local commands
  commands=$(commands_of "Shell functions" && commands_of "$1") || fail "the page has no commands under \"$1\""
  (cd "$work/page" && KUBECONFIG=$work/page/kubeconfig timeout 20m bash -euo pipefail -c "source variables; $commands"$'\n''echo "folder=${folder:-}" >>variables') >"$work/page/said" 2>&1 ||
    { tail -n 30 "$work/page/said" >&2 && fail "\"$1\" does not work as the page says"; }
}
# What "Before you start" asks of the reader.
before_you_start() {
  local page=$work/page
  mkdir -p "$page"
  ln -sfn "$here/.." "$page/helm"
  kubectl config view --minify --flatten >"$page/kubeconfig"
  for context in "$namespace" "$eu_namespace"; do
    kubectl --kubeconfig "$page/kubeconfig" config set-context "$context" --namespace "$context" \
      $(kubectl config view --minify -o jsonpath='--cluster={.contexts[0].context.cluster} --user={.contexts[0].context.user}') >/dev/null
  done
  cat >"$page/variables" <<SH
main=$namespace eu=$eu_namespace
main_domain=$domain eu_domain=$eu_domain
service_type=ClusterIP
trust_domain=concordat.$namespace
peers='[{"namespaceSelector":{"matchExpressions":[{"key":"kubernetes.io/metadata.name","operator":"In","values":["$namespace","$eu_namespace"]}]}}]'
SH
  names() { grep -oE '(^| )[a-z_]+=' | tr -d ' '; }
  [[ $(commands_of "Before you start" | names) == "$(names <"$page/variables")" ]] || fail "the page has other variables than this test"
  # The defaults, but small. In particular, the timing is lan.
  cat >"$page/common.yaml" <<YAML
image: { repository: "${image%:*}", tag: "${image##*:}" }
tls: { issuer: { name: ca } }
nodes: { resources: { requests: { cpu: 50m, memory: 64Mi } }, topologySpread: { hosts: ScheduleAnyway }, persistence: { size: 1Gi } }
gateways: { replicas: 1, resources: { requests: { cpu: 50m, memory: 64Mi } }, persistence: { size: 1Gi } }
YAML
}
# Begins anew, with a default release and a writer. Both namespaces get an issuer with the same CA.
lan_release() {
  begin_anew
  kubectl create namespace "$eu_namespace" >/dev/null
  cert_manager
  make_ca ca
  for file in tls.crt tls.key; do k get secret ca -o jsonpath="{.data.${file/./\\.}}" | base64 -d >"$work/$file"; done
  in_eu k create secret tls ca --cert "$work/tls.crt" --key "$work/tls.key" >/dev/null
  in_eu k apply -f - >/dev/null <<<'{"apiVersion": "cert-manager.io/v1", "kind": "Issuer", "metadata": {"name": "ca"}, "spec": {"ca": {"secretName": "ca"}}}'
  for client in writer sailor pilot; do
    k apply -f - >/dev/null <<YAML
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: { name: $client }
spec:
  secretName: $client-tls
  privateKey: { algorithm: ECDSA }
  usages: [digital signature, client auth]
  uris: ["spiffe://concordat.$namespace/concordat/client/$client"]
  issuerRef: { name: ca }
YAML
  done
  before_you_start
  h install concordat "$chart" -f "$work/page/common.yaml" --set gateways.replicas=2 --wait --timeout 5m >/dev/null || fail "the first release is not ready"
  writer
}
# The nodes stay the same members, under other addresses.
readdress() {
  local before
  before_you_start
  before=$(node_ids)
  follow "Prepare the first release"
  eventually 60 has_new_addresses
  [[ $(node_ids) == "$before" ]] || fail "nodes were replaced instead of getting new addresses"
  no_commit_failed
}
node_ids() { admin status --output json | sed -n 's/.*"node_id": \([0-9]*\).*/\1/p' | sort -u; }
has_new_addresses() { [[ $(admin status) == *"concordat-node-0.$domain:7200"* && $(admin status) != *.concordat-nodes.* ]]; }

# A group that is created through the new gateway is stored in the new shards only, and a member uses it through the first release.
region() {
  local in_main
  before_you_start
  follow "Add the region"
  in_eu backups_beside_node_0
  in_main=$(groups_stored)
  crew_pod
  european identity sailor
  pilot identity pilot
  european create
  european invite pilot
  pilot join --wait 30
  pilot send "all is well at sea"
  eventually 60 european_has_read "all is well at sea"
  (($(in_eu groups_stored) == 1)) || fail "the group is not in the shards of eu"
  (($(groups_stored) == in_main)) || fail "the group is in the shards of main"
  follow "Check the region"
  in_eu refused_upgrade "cannot move to us/1" --set region=us
  in_eu upgrade --wait-for-jobs --set nodes.bootstrap.waitSeconds=301
  (($(in_eu shards_stored) == 4)) || fail "eu does not have four shards after its job ran again"
  no_commit_failed
}
# Local volumes are bound to the machine of their first pod, and "Make a backup from a surviving disk" mounts this one with that of node 0.
backups_beside_node_0() {
  k apply -f - >/dev/null <<YAML
apiVersion: v1
kind: Pod
metadata: { name: bind }
spec:
  restartPolicy: Never
  nodeSelector: { kubernetes.io/hostname: "$(of_pod concordat-node-0 '{.spec.nodeName}')" }
  containers: [{ name: bind, image: "$image", command: [ls], volumeMounts: [{ name: backups, mountPath: /backups }] }]
  volumes: [{ name: backups, persistentVolumeClaim: { claimName: backups } }]
YAML
  k wait --for=jsonpath='{.status.phase}'=Succeeded pod/bind --timeout=120s >/dev/null || fail "the backup volume is not bound"
  k delete pod bind >/dev/null
}
european() { domain=$eu_domain crew sailor concordat "$@"; }
european_has_read() { [[ $(european history) == *"$1"* ]]; }
refused_upgrade() { [[ $(h upgrade concordat "$chart" --reuse-values "${@:2}" 2>&1) == *"$1"* ]] || fail "an upgrade with ${*:2} is not refused"; }
# The number of groups in each data shard that the nodes of a release store, by a backup.
stored() { admin backup --into /tmp/backups --keep 1 | awk 'NF == 6 && $1 ~ /^[1-9][0-9]*$/ { print $3 }'; }
groups_stored() { stored | awk '{ sum += $1 } END { print sum + 0 }'; }
shards_stored() { stored | wc -l; }

# The region comes back from one of its disks, with a message that its backup lacks. The first release does not notice.
restore_cell() {
  pilot send "after the backup"
  follow "Make a backup from a surviving disk"
  follow "Restore a cell"
  eventually 60 european_has_read "after the backup"
  pilot send "after the restore"
  eventually 60 european_has_read "after the restore"
  no_commit_failed
}
# "Restore main/1". The image cannot copy folders, so the first release gets its copy of the region's directory by a backup.
restore_main() {
  local before values=(concordat "$chart" -f "$work/main.yaml")
  before=$(cluster_id)
  stop_writer
  h get values concordat -o yaml >"$work/main.yaml"
  backups_claim
  upgrade --set-json 'operator={"extraVolumes":[{"name":"b","persistentVolumeClaim":{"claimName":"backups"}}],"extraVolumeMounts":[{"name":"b","mountPath":"/backups"}]}'
  admin backup --to /backups/main >/dev/null
  pilot send "after the backup of main"
  admin --server "concordat-node-0.$eu_domain:7100" backup --to /backups/eu >/dev/null
  h uninstall concordat --wait >/dev/null
  k delete pvc -l app.kubernetes.io/instance=concordat,app.kubernetes.io/component=node >/dev/null
  follow "Make a backup from a surviving disk"
  h install "${values[@]}" --set nodes.replicas=1,nodes.restore.claim=backups,nodes.restore.folder=main --set 'nodes.restore.directoryFrom={eu}' >/dev/null
  k rollout status statefulset/concordat-node --timeout=180s >/dev/null || fail "the restored node is not ready"
  eventually 60 cluster_id
  [[ $(cluster_id) != "$before" ]] || fail "the restored cluster is the first one"
  h upgrade "${values[@]}" --set-string "gateways.settings.cluster_id=$(cluster_id)" --wait --timeout 5m >/dev/null || fail "the upgrade failed"
  sed -i "s/^gateways: {/& settings: { cluster_id: \"$(cluster_id)\" },/" "$work/page/common.yaml"
  follow "Restore a cell"
  eventually 60 european_has_read "after the backup of main"
  pilot send "after the restore of main"
  eventually 60 european_has_read "after the restore of main"
  h test concordat >/dev/null || fail "helm test"
}
# A further site of the cell, whose job asks for fewer shards than there are.
cell_site() {
  in_eu h install second "$chart" -f "$work/page/common.yaml" -f "$work/page/eu.yaml" --wait --wait-for-jobs --timeout 5m \
    --set fullnameOverride=second,site=second,nodes.replicas=1,nodes.bootstrap.dataShards=2,gateways.enabled=false,backups.claim= >/dev/null ||
    fail "the second site is not ready"
  eventually 120 in_eu second_votes
}
second_votes() { admin status | awk '/second-node-0\./ && / second +4 +1 / { found = 1 } END { exit !found }'; }

# The region's groups move to the first release while a member commits in one of them. Nothing waits for the region afterwards.
retire_region() {
  local groups shards committing gone
  european name moving
  european create --kind demls
  groups=$(($(groups_stored) + $(in_eu groups_stored))) shards=$(($(shards_stored) + $(in_eu shards_stored)))
  touch "$work/committing"
  while [[ -e $work/committing ]]; do pilot update >/dev/null && echo ok || echo FAILED; done >"$work/commits" &
  committing=$!
  follow "Retire a region"
  rm "$work/committing"
  wait "$committing"
  [[ $(sort -u "$work/commits") == ok ]] || fail "commits failed during the move"
  echo "$(wc -l <"$work/commits") commits accepted in a group that moved, 0 failed"
  in_eu h uninstall second --ignore-not-found --wait >/dev/null
  in_eu k delete pvc -l app.kubernetes.io/name=concordat >/dev/null
  eventually 60 absent_gateways
  for gone in $(absent_gateways); do admin evict "$gone" --yes >/dev/null; done
  ! absent_gateways || fail "groups still wait for a gateway of the region"

  [[ $(admin status) != *eu/1* ]] || fail "the cell is still listed"
  [[ "$(groups_stored) $(shards_stored)" == "$groups $shards" ]] || fail "main/1 does not have all $groups groups in $shards shards"
  pilot send "after the move"
  [[ $(crew sailor concordat history -g moving) == *"after the move"* ]] || fail "a member from the region does not get the next message"
}
absent_gateways() { admin gateways | awk '$4 == "NO" { print $1; found = 1 } END { exit !found }'; }

# The name is used again, by a region that is then lost with its group. The other groups go on.
retire_lost_region() {
  local lost
  follow "Add the region"
  lost=$(european create 2>&1 | grep -oE '[0-9a-f]{32,}' | sed -n 1p)
  follow "Retire a region that is lost"
  [[ $(admin status) != *eu/1* ]] || fail "the cell is still listed"
  [[ $(crew sailor concordat send -g "$lost" "is anybody there" 2>&1) == *deleted* ]] || fail "the lost group does not count as deleted"
  pilot send "after the loss"
  h test concordat >/dev/null || fail "helm test"
}
