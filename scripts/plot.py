#!/usr/bin/env python3
"""Draws the README's plot from the first table of figures in docs/benchmarks.md: scripts/plot.py > docs/images/throughput.svg"""

import re
from pathlib import Path

SYSTEMS = {
    "concordat": ("Concordat, at the nodes", "#0550ae"),
    "concordat-gateway": ("Concordat, via a gateway", "#218bff"),
    "jetstream": ("NATS JetStream", "#bc4c00"),
    "etcd": ("etcd", "#57606a"),
}
LEFT, RIGHT, TOP, BOTTOM, MOST = 70, 560, 50, 270, 50_000

page = (Path(__file__).resolve().parents[1] / "docs/benchmarks.md").read_text()
table = re.search(r"^\| in flight \| system .*?\n\n", page, re.M | re.S)[0]
rows = re.findall(r"^\| (\d+) \| (\S+) \| (\d+) \((\d+) to (\d+)\)", table, re.M)
levels = sorted({int(row[0]) for row in rows})


def x(level):
    return round(LEFT + 20 + (RIGHT - LEFT - 30) * levels.index(int(level)) / (len(levels) - 1))


def y(rate):
    return round(BOTTOM - (BOTTOM - TOP) * int(rate) / MOST)


print('<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 780 325" width="780" font-family="system-ui, sans-serif" font-size="13" fill="#1f2328">')
print('<rect width="780" height="325" rx="8" fill="#fff"/>')
print('<text x="16" y="26" font-weight="600" font-size="14">Durable appends per second (1 KiB each, three replicas on two cores)</text>')
for rate in range(0, MOST + 1, 10_000):
    print(f'<path d="M{LEFT} {y(rate)}H{RIGHT}" stroke="#d8dee4"/><text x="{LEFT - 8}" y="{y(rate) + 4}" text-anchor="end">{rate:,}</text>')
for level in levels:
    print(f'<text x="{x(level)}" y="{BOTTOM + 20}" text-anchor="middle">{level}</text>')
print(f'<text x="{(LEFT + RIGHT) // 2}" y="{BOTTOM + 42}" text-anchor="middle">appends in flight; median and range of five rounds</text>')
for system, (label, colour) in SYSTEMS.items():
    own = [row for row in rows if row[1] == system]
    points = " ".join(f"{x(level)},{y(median)}" for level, _, median, _, _ in own)
    print(f'<polyline points="{points}" fill="none" stroke="{colour}" stroke-width="2.5"/>')
    for level, _, median, least, most in own:
        print(f'<path d="M{x(level)} {y(least)}V{y(most)}" stroke="{colour}"/><circle cx="{x(level)}" cy="{y(median)}" r="3.5" fill="{colour}"/>')
    print(f'<text x="{RIGHT + 6}" y="{y(own[-1][2]) + 4}" fill="{colour}" font-weight="600">{label}</text>')
print("</svg>")
