"""The commands of the checklist in docs/plan.md, and what the reader is told to look for."""

import re
from pathlib import Path

PAGE = (Path(__file__).parents[2] / "docs/plan.md").read_text().partition("## Production checklist")[2]
COMMANDS = list(dict.fromkeys(re.findall(r"(?m)^\| .+ \| [^`|\n]*`([^`]+)`.* \| .+ \|$", PAGE)))

PUBLISHED_PORTS = """grep '"published"' <(rmqcluster render)"""
WORKERS = "rmqcluster task workers"
# Patterns for the output on a Swarm of one host.
EXPECTED = {
    "docker node ls": ["Ready", "Leader"],
    "rmqcluster status": ["HEALTHY", r"certificates valid \d+ d", "rabbitmq3.*manager1"],
    """docker image inspect -f '{{index .Config.Labels "rmqcluster.base"}}' rmqcluster""": [
        "^(rabbitmq:|rmqcluster/standin-)"
    ],
    "rmqcluster check": ["The configuration is valid"],
    "rmqcluster up --plan": ["up to date"],
    "rmqcluster doctor": ["OK", "no policy discards messages"],
    "rmqcluster top": ["ALARM IN"],
    "rmqcluster finalize --plan": ["feature flags to enable: none"],
    "grep ^RMQCLUSTER_QUORUM_VHOSTS .env": ["=all$"],
    "rmqcluster doctor --connect --account app1": ["a confirmed message went through a quorum queue and came back"],
    "rmqcluster status --fail-on-warning": ["HEALTHY"],
    "rmqcluster health": ["rabbitmq-proxy: 1 of 1 running"],
    WORKERS: ["small", "medium", "large"],
    "ls -l .env": ["^-rw-------"],
    "rmqcluster shell rabbitmq -- rabbitmq-diagnostics listeners": ["port: 5671", "port: 15671"],
    "openssl s_client -connect NAME:5671 -verify_hostname NAME </dev/null": [r"Verify return code: 0 \(ok\)"],
    PUBLISHED_PORTS: ['"published": 15680$', '"published": 5671$'],
    "rmqcluster backup list": [r"^\d{4}-\d\d-\d\dT"],
    "rmqcluster restore --plan --key FILE": ["^Backup of "],
    "rmqcluster notify --test": ["NOTIFY_URL: delivered", "HEARTBEAT_URL: delivered"],
    "rmqcluster restart": [f"rabbitmq{number}: restarted" for number in (1, 2, 3)],
    "rmqcluster drill --seconds 300": ["^lost +0$"],
    "rmqcluster wait --whole --timeout 600": [],
}
UNEXPECTED = {
    "rmqcluster restore --plan --key FILE": ["refused"],
    "rmqcluster status": ["one copy only", "WARN.*(certificate|CA)"],
    "rmqcluster check": ["warning:"],
    "rmqcluster doctor": ["^WARN"],
    "rmqcluster status --fail-on-warning": ["not checked"],
    "rmqcluster shell rabbitmq -- rabbitmq-diagnostics listeners": ["port: 1?5672"],
}
