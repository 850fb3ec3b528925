"""What the rendered objects have to be, beyond the schemas. Its argument is the folder with the rendered files."""

import json
import pathlib
import re
import sys
import tomllib

import yaml

problems = []
# Releases of gateways alone, with their lease in days.
SITES = {"values-ship": 45, "boat": 365}
# Releases whose nodes are not in main/1: their cell, and the shards that their job adds.
CELLS = {"values-region": ("eu/1", 4), "second-cell": ("main/2", 2), "restored-cell": ("eu/1", None)}
# Releases whose `helm test` uses the public address, and the credentials and CAs that it needs there.
PUBLIC_TESTS = {"all-on": {"token"}, "recovered": {"tls"}, "shore": {"token", "public-ca"}, "browsers": {"token"}}


def check(condition, message):
    if not condition:
        problems.append(message)


def pods(objects):
    for o in objects:
        if o["kind"] in ("StatefulSet", "Deployment", "Job"):
            yield o, o["spec"]["template"]["metadata"]["labels"], o["spec"]["template"]["spec"]
        elif o["kind"] == "CronJob":
            template = o["spec"]["jobTemplate"]["spec"]["template"]
            yield o, template["metadata"]["labels"], template["spec"]
        elif o["kind"] == "Pod":
            yield o, o["metadata"]["labels"], o["spec"]


def named(objects, kind, suffix):
    return [o for o in objects if o["kind"] == kind and o["metadata"]["name"].endswith(suffix)]


for path in sorted(pathlib.Path(sys.argv[1]).glob("*.*.yaml")):
    name, when = path.name.split(".")[:2]
    objects = [o for o in yaml.safe_load_all(path.read_text()) if o]
    at = f"{name} ({when}): "
    is_site = name in SITES

    for owner, _, spec in pods(objects):
        who = at + owner["kind"] + " " + owner["metadata"]["name"]
        check(spec["securityContext"].get("runAsNonRoot") is True, who + " may run as root")
        check(spec.get("automountServiceAccountToken") is False, who + " gets a token of the Kubernetes API")
        check(spec.get("enableServiceLinks") is False, who + " gets variables named CONCORDAT_* from Kubernetes")
        for container in spec["containers"]:
            context = container["securityContext"]
            check(context.get("readOnlyRootFilesystem") is True, who + " can write to its root file system")
            check(context.get("allowPrivilegeEscalation") is False, who + " can gain privileges")
            check(context["capabilities"]["drop"] == ["ALL"], who + " keeps capabilities")
            volumes = {v["name"] for v in spec["volumes"]} | {
                c["metadata"]["name"] for c in owner["spec"].get("volumeClaimTemplates", [])
            }
            for mount in container["volumeMounts"]:
                check(mount["name"] in volumes, who + f" mounts {mount['name']}, which it does not have")
            check(container["resources"]["limits"].get("memory"), who + " has no bound on its memory")

    # Server-side apply, which Helm 4 uses, refuses a variable that occurs twice. The values' one wins, and what it refers to comes before it.
    for owner, _, spec in pods(objects):
        who = at + owner["metadata"]["name"]
        for container in spec["containers"] + spec.get("initContainers", []):
            environment = {}
            for variable in container.get("env", []):
                check(variable["name"] not in environment, who + f" has {variable['name']} twice")
                for used in re.findall(r"\$\((\w+)\)", variable.get("value", "")):
                    check(used in environment, who + f": {variable['name']} refers to {used}, which is not set before it")
                environment[variable["name"]] = variable.get("value")
            if name == "all-on" and owner["kind"] == "StatefulSet":
                expected = "debug" if container["name"] == "node" else "info,openraft=error,h2=off"
                check(environment["CONCORDAT_LOG"] == expected, who + f" logs {environment['CONCORDAT_LOG']}")

    # external-dns reads one annotation before 0.22, and another since.
    for o in named(objects, "Service", ""):
        old, new = (o["metadata"].get("annotations", {}).get(f"external-dns{infix}.kubernetes.io/hostname") for infix in (".alpha", ""))
        check(old == new, at + f"{o['metadata']['name']} has the DNS name {old} or {new}, depending on the version of external-dns")

    # Every service, budget and policy means pods that exist.
    labels = [l for _, l, _ in pods(objects)]
    for o in objects:
        selector = {
            "Service": lambda o: o["spec"].get("selector"),
            "PodDisruptionBudget": lambda o: o["spec"]["selector"]["matchLabels"],
        }.get(o["kind"], lambda o: None)(o)
        if selector:
            wanted = {k: v for k, v in selector.items() if not k.startswith("statefulset.kubernetes.io")}
            check(any(wanted.items() <= l.items() for l in labels), at + f"{o['kind']} {o['metadata']['name']} selects nothing")

    # The secrets that pods mount are those that certificates make.
    made = {o["spec"]["secretName"] for o in objects if o["kind"] == "Certificate"}
    for owner, _, spec in pods(objects):
        for volume in spec["volumes"]:
            secret = volume.get("secret", {}).get("secretName")
            if secret and made and volume["name"] == "tls":
                check(secret in made, at + f"{owner['metadata']['name']} mounts {secret}, which no certificate makes")
    for o in objects:
        if o["kind"] == "Certificate":
            role = o["metadata"]["name"].rsplit("-", 1)[1]
            uris = o["spec"]["uris"]
            check(len(uris) == 1 and f"/concordat/{role}/" in uris[0], at + f"the certificate of {role} stands for {uris}")

    # One job forms the cluster of the first site, whatever renders the chart. The nodes do the rest: nothing depends on an order of hooks.
    bootstraps = [o for o in objects if o["kind"] == "Job" and "-shards-" not in o["metadata"]["name"]]
    check(len(bootstraps) == (0 if name == "site-b" or name in CELLS or is_site else 1), at + f"{len(bootstraps)} jobs")
    for job in bootstraps:
        command = job["spec"]["template"]["spec"]["containers"][0]["command"]
        nodes = named(objects, "StatefulSet", "-node")[0]["spec"]["replicas"]
        check(command.count("--node") == nodes, at + "the bootstrap job does not name every node")
        check("--unless-formed" in command, at + "the bootstrap job can form a cluster twice")
    hooks = [o for o in objects if "helm.sh/hook" in o["metadata"].get("annotations", {})]
    check(all(o["metadata"]["annotations"]["helm.sh/hook"] == "test" for o in hooks), at + "hooks")

    # Any other cell gets its shards from a job that waits for the release's nodes.
    cell, shards = CELLS.get(name, (None, None))
    adding = [spec["containers"][0]["command"] for o, _, spec in pods(objects) if "-shards-" in o["metadata"]["name"]]
    expected = [f"ordering-service admin add-shards --cell {cell} --total {shards} --nodes 3 --wait 300".split()] if shards else []
    check(adding == expected, at + f"shards are added by {adding}")

    # Nodes know their cell and gateways their region. Defaults are left out, because older images refuse the keys.
    region = cell.split("/")[0] if cell else "eu" if name == "boat" else "main"
    for o in named(objects, "ConfigMap", "-node") + named(objects, "ConfigMap", "-gateway"):
        said = {k: v for k, v in tomllib.loads(o["data"]["settings.toml"]).items() if k in ("region", "cell", "update_addresses")}
        if o["metadata"]["name"].endswith("-gateway"):
            expected = {} if region == "main" else {"region": region}
        else:
            expected = {"region": region, "cell": int(cell[-1])} if cell else {"update_addresses": True} if name == "readdressed" else {}
        check(said == expected, at + f"{o['metadata']['name']} says {said}")

    # A restore gets the cluster to join, or the other cells' copies of the directory.
    restores = {
        "restored-cell": ["/backups/monday", "--cluster-id", "0123456789abcdef0123456789abcdef", "--ignore-directory"],
        "restored-main": ["/backups/monday", "--directory-from", "/backups/eu", "--directory-from", "/backups/us west"],
    }
    if name in restores:
        command = named(objects, "StatefulSet", "-node")[0]["spec"]["template"]["spec"]["initContainers"][0]["command"]
        check(command[2].endswith(' "$@"') and command[3:] == restores[name], at + f"the restore is {command}")

    # While addresses change, nodes are reached under the old names and the new ones.
    if name == "readdressed":
        certified = set(named(objects, "Certificate", "-node")[0]["spec"]["dnsNames"])
        check({"*.concordat-nodes.prod.svc.cluster.local", "*.new.example", "*.old.example"} <= certified, at + f"nodes are certified for {certified}")
        records = named(objects, "Service", "-node-2")[0]["metadata"]["annotations"]["external-dns.alpha.kubernetes.io/hostname"]
        check(records == "concordat-node-2.new.example,concordat-node-2.old.example", at + f"node 2 has the records {records}")

    # Nodes and gateways reach the nodes of other releases, and are let in there.
    other = {
        "values-region": {"ipBlock": {"cidr": "198.51.100.0/24"}},
        "second-cell": {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "first"}}},
    }.get(name)
    ways = [("-node", "ingress", "peers"), ("-node", "ingress", "api"), ("-node", "egress", 7200), ("-gateway", "egress", 7100), ("-operator", "egress", 7100)]
    for role, way, port in ways if other else []:
        rules = named(objects, "NetworkPolicy", role)[0]["spec"][way]
        is_open = any({"port": port} in rule["ports"] and other in rule.get("from", rule.get("to", [])) for rule in rules)
        check(is_open, at + f"the {way} of {role} at {port} is closed to other releases")

    # Who gets a token of the Kubernetes API may do with it what it needs, and nothing else.
    asking = {
        o["metadata"]["name"]: spec["serviceAccountName"]
        for o, _, spec in pods(objects) if any("serviceAccountToken" in str(volume) for volume in spec["volumes"])
    }
    allowed = {o["subjects"][0]["name"] for o in objects if o["kind"] == "RoleBinding"}
    check(set(asking.values()) == allowed, at + f"{asking} ask, {allowed} may")
    for role in [o for o in objects if o["kind"] == "Role"]:
        for rule in role["rules"]:
            check(rule.get("resourceNames"), at + f"{role['metadata']['name']} is about objects of others")
            check(set(rule["verbs"]) <= {"get", "delete"} and "secrets" not in rule["resources"], at + f"{rule}")
    for owner in [o for o in objects if o["kind"] == "StatefulSet"]:
        who = at + owner["metadata"]["name"]
        check(owner["spec"]["persistentVolumeClaimRetentionPolicy"] == {"whenDeleted": "Retain", "whenScaled": "Retain"}, who + ": volumes go")
        claims = [claim["metadata"]["name"] for claim in owner["spec"].get("volumeClaimTemplates", [])]
        mounts = owner["spec"]["template"]["spec"]["containers"][0]["volumeMounts"]
        check(claims == ["data"] and {"name": "data", "mountPath": "/data"} in mounts, who + " keeps nothing")
        spread = {c["topologyKey"] for c in owner["spec"]["template"]["spec"]["topologySpreadConstraints"]}
        check(spread == {"topology.kubernetes.io/zone", "kubernetes.io/hostname"}, who + f" is spread over {spread}")
        headless = named(objects, "Service", owner["spec"]["serviceName"])
        check(headless and headless[0]["spec"].get("clusterIP") == "None", who + " has no headless service")
    for node in named(objects, "StatefulSet", "-node"):
        environment = {e["name"]: e.get("value", "") for e in node["spec"]["template"]["spec"]["containers"][0]["env"]}
        joins = environment["CONCORDAT_JOIN"].split(",")
        check("-ordering." in joins[0], at + "new nodes do not ask the others to let them in")
        check(("site-a" in environment["CONCORDAT_JOIN"]) == (name == "site-b"), at + f"nodes join {joins}")
        services = [o for o in named(objects, "Service", "") if "-node-" in o["metadata"]["name"]]
        check(len(services) in (0, node["spec"]["replicas"]), at + f"{len(services)} services of single nodes")
        grace = node["spec"]["template"]["spec"]["terminationGracePeriodSeconds"]
        hold = int(environment.get("CONCORDAT_STOP_HOLD_SECONDS", 0))
        check(grace - hold >= 45, at + f"nodes are given only {grace - hold} s to hand over")
        check((hold > 0) == ("CONCORDAT_STATEFUL_SET" in environment and name != "recovered"), at + f"nodes hold for {hold} s")
        for probe in ("startupProbe", "livenessProbe"):
            given = node["spec"]["template"]["spec"]["containers"][0][probe]["terminationGracePeriodSeconds"]
            check(given == grace - hold, at + f"a node that fails its {probe} is waited for {given} s")

    # Whoever shows a certificate trusts the bundle and the revocation list, if there are any.
    for owner, _, spec in pods(objects):
        who = at + owner["metadata"]["name"]
        for container in spec["containers"] + spec.get("initContainers", []):
            environment = {e["name"]: e.get("value", "") for e in container.get("env", [])}
            mounted = {mount["mountPath"] for mount in container["volumeMounts"]}
            ca, crl = environment.get("CONCORDAT_TLS_CA", environment.get("CONCORDAT_CA")), environment.get("CONCORDAT_TLS_CRL")
            check(not ca or ca.startswith("/ca-bundle/") == (name in ("all-on", "recovered")), who + f" trusts {ca}")
            check("CONCORDAT_TLS_CA" not in environment or bool(crl) == (name == "all-on"), who + f" has the revocation list {crl}")
            check(all(file.rsplit("/", 1)[0] in mounted for file in (ca, crl) if file), who + " does not mount what it trusts")
            if owner["kind"] == "StatefulSet" and ca:
                check(("OTEL_EXPORTER_OTLP_ENDPOINT" in environment) == (name == "all-on"), who + ": traces")
    for backup in [o for o in objects if o["kind"] == "CronJob"]:
        check(backup["spec"]["jobTemplate"]["spec"].get("activeDeadlineSeconds"), at + "a backup may hang for ever")

    # Ingress and routes lead to services that exist, under names that the certificates have.
    ports = {(o["metadata"]["name"], port["port"]) for o in named(objects, "Service", "") for port in o["spec"]["ports"]}
    for o in objects:
        if o["kind"] == "Ingress":
            service = o["spec"]["rules"][0]["http"]["paths"][0]["backend"]["service"]
            check((service["name"], service["port"]["number"]) in ports, at + f"the Ingress leads to {service}")
        if o["kind"].endswith("Route"):
            backend = o["spec"]["rules"][0]["backendRefs"][0]
            check((backend["name"], backend["port"]) in ports, at + f"the route leads to {backend}")
            if "-ordering-" in backend["name"]:
                check(o["kind"] == "TLSRoute", at + "a proxy hides the gateways' certificates from the nodes")
                certified = named(objects, "Certificate", "-node")[0]["spec"]["dnsNames"]
                check(set(o["spec"]["hostnames"]) <= set(certified), at + "the nodes' certificate lacks their outside name")
                continue
            if o["kind"] == "HTTPRoute":
                check(o["spec"]["rules"][0]["timeouts"] == {"request": "0s"}, at + "the route cuts subscriptions")
            policies = named(objects, "BackendTLSPolicy", "")
            check(len(policies) == (o["kind"] != "TLSRoute"), at + f"{len(policies)} policies for TLS to the gateways")
            expected = [p["spec"]["validation"]["hostname"] for p in policies] or o["spec"]["hostnames"]
            certified = named(objects, "Certificate", "-gateway")[0]["spec"]["dnsNames"]
            check(set(expected) <= set(certified), at + f"the gateways' certificate is not for {expected}")

    # `helm test` is there wherever there are gateways and a certificate for it.
    tests = [o for o in objects if o["metadata"].get("annotations", {}).get("helm.sh/hook") == "test"]
    expected = 0 if name in ("nodes-only", "given-secrets", "boat") else 2 if name in PUBLIC_TESTS and name != "browsers" else 1
    check(len(tests) == expected, at + "pods of helm test")
    for pod in named(tests, "Pod", "-test-public"):
        container = pod["spec"]["containers"][0]
        check(("https://chat.example.org" if name == "browsers" else "https://mls.example") in container["command"], at + "helm test does not use the public address")
        mounted = {mount["name"] for mount in container["volumeMounts"]} - {"tmp", "ca-bundle", "crl"}
        check(mounted == PUBLIC_TESTS[name], at + f"the test of the public address mounts {mounted}")
    for pod in named(tests, "Pod", "-test-commit"):
        for policy in named(objects, "NetworkPolicy", "-gateway"):
            peers = policy["spec"]["ingress"][0].get("from")
            selectors = [peer["podSelector"]["matchLabels"] for peer in peers or [] if "podSelector" in peer]
            is_admitted = not peers or any(selector.items() <= pod["metadata"]["labels"].items() for selector in selectors)
            check(is_admitted, at + "the gateways' policy blocks helm test")
    if name == "all-on":
        protocols = [port.get("appProtocol") for o in named(objects, "Service", "concordat") for port in o["spec"]["ports"]]
        check(protocols == ["https"], at + f"the service's protocols are {protocols}")
    for pod in tests:
        command = pod["spec"]["containers"][0]["command"]
        check(command[0] == "mls-client" and "check" in command, at + f"helm test says {command}")

    # The manual's example gives browsers a certificate that they trust, tokens and CORS. Its test trusts what they do.
    if name == "browsers":
        here = pathlib.Path(__file__).parent
        example = (here / "good/browsers.yaml").read_text().split("\n", 2)[2]
        check(example in (here / "../../docs/operate/install.md").read_text(), at + "the manual has another example")
        spec = named(objects, "StatefulSet", "-gateway")[0]["spec"]["template"]["spec"]
        environment = {e["name"]: e["value"] for e in spec["containers"][0]["env"]}
        volumes = {volume["name"]: volume for volume in spec["volumes"]}
        mounted = {mount["mountPath"]: volumes.get(mount["name"]) for mount in spec["containers"][0]["volumeMounts"]}
        for variable, source in {"CLIENT_TLS_CERT": "chat-tls", "CLIENT_TLS_KEY": "chat-tls", "TOKEN_KEYS": "token-keys"}.items():
            check(source in str(mounted[environment[f"CONCORDAT_{variable}"].rsplit("/", 1)[0]]), at + f"{variable} is not from {source}")
        said = tomllib.loads(named(objects, "ConfigMap", "-gateway")[0]["data"]["settings.toml"])
        check(said["allow_origin"] == ["https://app.example.org"], at + f"the settings are {said}")
        check(all(e["name"] != "CONCORDAT_CA" for e in tests[0]["spec"]["containers"][0]["env"]), at + "helm test trusts only the cluster's CA")

    # The autoscaler decides how many gateways there are, or the values do.
    for owner in named(objects, "StatefulSet", "-gateway"):
        scalers = [o for o in objects if o["kind"] == "HorizontalPodAutoscaler"]
        check(("replicas" in owner["spec"]) != bool(scalers), at + "the number of gateways is decided twice, or not")
        for scaler in scalers:
            target = scaler["spec"]["scaleTargetRef"]
            check((target["kind"], target["name"]) == ("StatefulSet", owner["metadata"]["name"]), at + f"{target} is scaled")
            check(scaler["spec"]["behavior"]["scaleDown"]["stabilizationWindowSeconds"] >= 300, at + "gateways go at once")

    # No pod is without a policy, and nodes talk Raft with nodes only.
    policies = [o for o in objects if o["kind"] == "NetworkPolicy"]
    check(bool(policies) == (name != "given-secrets"), at + "network policies")
    for owner, own, _ in pods(objects):
        selected = [p for p in policies if p["spec"]["podSelector"]["matchLabels"].items() <= own.items()]
        check(len(selected) == 1 or not policies, at + f"{owner['metadata']['name']} has {len(selected)} network policies")
        for policy in selected:
            check(set(policy["spec"]["policyTypes"]) == {"Ingress", "Egress"}, at + f"{policy['metadata']['name']} leaves one way open")
    for policy in named(objects, "NetworkPolicy", "-node"):
        for rule in policy["spec"]["ingress"]:
            check(rule.get("from"), at + "nodes are open to everybody")
            for peer in rule["from"]:
                if rule["ports"] == [{"port": "peers"}] and "podSelector" in peer:
                    component = peer["podSelector"]["matchLabels"]["app.kubernetes.io/component"]
                    check(component == "node", at + f"{component} may connect where Raft is spoken")

    # A site has nothing of the cluster but a gateway's certificate, and reaches the nodes through its policy.
    settings = "".join(o["data"]["settings.toml"] for o in objects if o["kind"] == "ConfigMap" and "settings.toml" in o["data"])
    leases = [line for line in settings.splitlines() if "away_days" in line]
    expected = [f"away_days = {SITES[name]}"] if is_site else ["max_away_days = 60"] if name == "shore" else []
    check(leases == expected, at + f"the settings say {leases}")
    if is_site:
        extra = [o["metadata"]["name"] for o in objects if o["kind"] in ("Job", "CronJob", "Deployment", "Role") or "-node" in o["metadata"]["name"]]
        check(not extra and not named(objects, "Certificate", "-operator"), at + f"a site has {extra}, or an operator's certificate")
        gateway = named(objects, "StatefulSet", "-gateway")[0]["spec"]
        container = gateway["template"]["spec"]["containers"][0]
        environment = {e["name"]: e["value"] for e in container["env"]}
        egress = named(objects, "NetworkPolicy", "-gateway")[0]["spec"]["egress"]
        outside = [rule for rule in egress if all("ipBlock" in peer for peer in rule.get("to", []))]
        for address in environment["CONCORDAT_ORDERING"].split(","):
            check(".svc." not in address, at + f"a site looks for a node of its own at {address}")
            check(any({"port": int(address.rsplit(":", 1)[1])} in rule["ports"] for rule in outside), at + f"the policy blocks {address}")
        check(len(environment["CONCORDAT_RELAY"].split(",")) == gateway["replicas"], at + "the gateways of a site are not linked")
        check("exclude=leaders" in container["readinessProbe"]["httpGet"]["path"], at + "a site without its line is out of service")
        issuer = environment["CONCORDAT_TOKEN_KEYS" if name == "values-ship" else "CONCORDAT_OIDC_CA"]
        check(issuer.rsplit("/", 1)[0] in {mount["mountPath"] for mount in container["volumeMounts"]}, at + f"{issuer} is not mounted")

    # Sites reach the API of one node by each name, and never their Raft port.
    exposed = [
        (o["spec"]["selector"]["statefulset.kubernetes.io/pod-name"], port["targetPort"])
        for o in named(objects, "Service", "") if "-ordering-" in o["metadata"]["name"] for port in o["spec"]["ports"]
    ]
    check(exposed == ([("concordat-node-0", "api"), ("concordat-node-1", "api")] if name == "shore" else []), at + f"{exposed} are exposed")
    if name == "shore":
        rules = named(objects, "NetworkPolicy", "-node")[0]["spec"]["ingress"]
        opened = [rule["ports"] for rule in rules if {"ipBlock": {"cidr": "203.0.113.0/24"}} in rule["from"]]
        check(opened == [[{"port": "api"}]], at + f"sites may connect to {opened}")

    alerts = yaml.safe_load((pathlib.Path(__file__).parent.parent / "concordat/alerts/concordat.yaml").read_text())
    monitors = [o for o in objects if o["kind"] == "ServiceMonitor"]
    for monitor in monitors:
        wanted = monitor["spec"]["selector"]["matchExpressions"][0]["values"]
        scraped = [
            o for o in objects if o["kind"] == "Service"
            and o["metadata"]["labels"].get("app.kubernetes.io/component") in wanted
            and any(port["name"] == "admin" for port in o["spec"]["ports"])
        ]
        check(len(scraped) == (1 if is_site else 2), at + f"{len(scraped)} services are scraped")
    check(len(monitors) == (name in ("all-on", "boat")), at + "service monitors")
    for o in objects:
        if o["kind"] == "PrometheusRule" and monitors:
            jobs = {(rule["record"], rule["labels"]["namespace"], rule["labels"]["job"]) for rule in o["spec"]["groups"].pop()["rules"]}
            check(jobs == {("concordat:expected", "prod", service["metadata"]["name"]) for service in scraped}, at + f"{jobs} are expected")
        if o["kind"] == "PrometheusRule" and is_site:
            expected = [group for group in alerts["groups"] if group["name"] != "concordat-ordering"]
            check(o["spec"]["groups"] == expected, at + "a site does not have exactly the alerts of gateways")
        elif o["kind"] == "PrometheusRule":
            expected = json.dumps(alerts["groups"]).replace("> 26 * 3600", "> 170 * 3600").replace('"26h"', '"170h"')
            check(expected.count("170") == 2 and o["spec"]["groups"] == json.loads(expected), at + "the alerts are not those of alerts/concordat.yaml")
        if o["kind"] == "ConfigMap" and o["metadata"]["name"].endswith("-dashboards"):
            check(len(o["data"]) == 6, at + "expected six dashboards")
            for text in o["data"].values():
                check(json.loads(text)["panels"], at + "a dashboard without panels")

for problem in problems:
    print(problem, file=sys.stderr)
sys.exit(bool(problems))
