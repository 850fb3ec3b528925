"""Prints a test for promtool: what the dashboards' status panels show during outages, at a scrape interval of 60 s."""

import json
import pathlib
import re

DASHBOARDS = pathlib.Path(__file__).parent.parent / "concordat/dashboards"
ALIVE, DEAD, DOWN = "1x20", "1x5 stale", "1x5 0x15"


def process(job, up, reports, **metrics):
    """The series of a job's only process. Without `up`, it is no target; without `reports`, it has never answered."""
    series = {"up": up, "concordat_build_info": reports} | {f"concordat_{name}": values for name, values in metrics.items()}
    labels = f'namespace="n",job="{job}",pod="{job}-0"'
    own = {"concordat_raft_has_quorum": ',shard="1"', "concordat_tls_handshakes_total": ',result="shed"'}
    return [{"series": f"{name}{{{labels}{own.get(name, '')}}}", "values": values} for name, values in series.items() if values]


def shows(dashboard, title, by, expected):
    panel = next(panel for panel in json.loads((DASHBOARDS / f"{dashboard}.json").read_text())["panels"] if panel["title"] == title)
    query = re.sub(r"\$[a-z]+", ".*", panel["targets"][0]["expr"].replace("$__rate_interval", "4m"))
    samples = [{"labels": f'{{{by}="{key}"}}', "value": value} for key, value in expected.items()]
    return {"expr": f"round(sum by ({by}) ({query}))", "eval_time": "15m7s", "exp_samples": samples}


def not_responding(count):
    return shows("overview", "Not responding", "job", {}) | {"exp_samples": [{"labels": "{}", "value": count}]}


healthy = process("a-nodes", ALIVE, ALIVE, raft_has_quorum=ALIVE)
tests = {
    "a healthy cluster beside a job of other software": (healthy + process("mesh-gateways", DOWN, None), [not_responding(0)]),
    "a healthy cluster hides neither a dead one, nor one without pods, nor one that has never started": (
        healthy
        + process("dead-nodes", DOWN, DEAD, raft_has_quorum=DEAD)
        + process("gone-nodes", DEAD, DEAD, raft_has_quorum=DEAD)
        + process("new-nodes", "0x20", None),
        [not_responding(3)]
        + [shows(name, "Quorum by shard", "job", {"a-nodes": 1, "dead-nodes": 0, "gone-nodes": 0, "new-nodes": 0}) for name in ("overview", "cluster")],
    ),
    "gateways that are well, cut off, at a disconnected site, dead, and never started": (
        healthy
        + process("well", ALIVE, ALIVE, gateway_groups=ALIVE, gateway_shard_mode=ALIVE, tls_handshakes_total="0+60x20")
        + process("cut", ALIVE, ALIVE, gateway_groups=ALIVE, gateway_shard_mode="1x5 3x15")
        + process("ship", ALIVE, ALIVE, gateway_groups=ALIVE, gateway_shard_mode="1x5 3x15", gateway_line_up=DOWN)
        + process("dead", DOWN, DEAD, gateway_groups=DEAD, gateway_shard_mode=DEAD)
        + process("new-gateways", "0x20", None),
        [
            not_responding(2),
            shows("overview", "Gateways reach a quorum", "job", {"well": 1, "cut": 3, "ship": 4, "dead": 0, "new-gateways": 0}),
            shows("overview", "Failed TLS handshakes", "result", {"shed": 1}),
        ],
    ),
}
print(json.dumps({"tests": [{"name": name, "interval": "1m", "input_series": series, "promql_expr_test": panels} for name, (series, panels) in tests.items()]}))
