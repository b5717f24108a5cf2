"""A whole migration under traffic, with kills: the same into a demo and into a Swarm.

A site has what `conversion_rig` asks for, and `migrate(*words)`, `migrating(*words)` (as `running`), `status()` and
`forwarding_member()`. SAMPLES names a directory of further definitions files for the source.
"""

import json
import os
import sys
from pathlib import Path
from urllib.parse import quote

from rmqcluster.client import Server, Servers
from rmqcluster.operate.transfer.content import RawMessage, join_properties
from rmqcluster.operate.transfer.mover import Mover
from tests.support import stock
from tests.support.common import wait_until
from tests.support.conversion_rig import SECONDS, await_line
from tests.support.ordinary_clients import OrdinaryClients

VHOST, USER, PASSWORD = "shop", "grace", "her old password"  # a lived-in cluster has that vhost too
MIRRORED = {"ha-mode": "all", "ha-sync-mode": "automatic"}
PERSISTENT = join_properties({"delivery_mode": b"\2"})
BULK = "bulk"


def lines_run(function):
    """A measure of its work that no load on the machine changes."""
    count, before = 0, sys.gettrace()

    def trace(*_):
        nonlocal count
        count += 1
        return trace

    sys.settrace(trace)
    try:
        function()
    finally:
        sys.settrace(before)
    return count


def furnish(source):
    """Mirrored where RabbitMQ can, with a fanout, an internal exchange, a stream and a shovel."""
    source.api("PUT", f"vhosts/{VHOST}", {"description": "the old shop"})
    source.api("PUT", f"users/{USER}", {"password": PASSWORD, "tags": ""})
    source.admit(VHOST, USER)
    mirrored = MIRRORED if source.api("GET", "overview")["rabbitmq_version"] < "4" else {"queue-mode": "lazy"}
    kinds = {BULK: {}, "left": {}, "right": {}, "urgent": {"x-max-priority": 99}, "log": {"x-queue-type": "stream"}}
    kinds["replicated"] = {"x-queue-type": "quorum"}
    policies = {"ha-all": (".*", 0, {}), "sides": ("^(left|right)$", 1, {"dead-letter-exchange": "amq.fanout"})}
    rows = {
        "policies": [
            {"name": name, "pattern": pattern, "priority": priority, "definition": mirrored | keys}
            for name, (pattern, priority, keys) in policies.items()
        ],
        "queues": [{"name": name, "durable": True, "auto_delete": False, "arguments": kinds[name]} for name in kinds],
        "exchanges": [
            {"name": name, "type": "fanout", "durable": True, "auto_delete": False, "internal": name == "hall"}
            for name in ("entrance", "hall")
        ],
        "bindings": [
            {"source": start, "destination": end, "destination_type": kind, "routing_key": ""}
            for start, end, kind in [
                ("entrance", "hall", "exchange"),
                ("hall", "left", "queue"),
                ("hall", "right", "queue"),
            ]
        ],
    }
    source.api("POST", "definitions", {name: [{**row, "vhost": VHOST} for row in rows[name]] for name in rows})


def add_samples(source):
    """Each of their queues gets a message. Returns those that keep it."""
    filled = []
    for file in sorted(Path(os.environ["SAMPLES"]).glob("*.json")) if "SAMPLES" in os.environ else ():
        sample = json.loads(file.read_text())
        for row in sample.get("parameters", ()):  # so that no shovel leaves this machine
            row["value"] |= dict.fromkeys(("src-uri", "dest-uri"), f"amqp:///{quote(row['vhost'], '')}")
        users = {row["name"] for row in sample["users"]}
        sample["permissions"] = [row for row in sample["permissions"] if row["user"] in users]
        sample["users"] = [{key: row[key] for key in ("name", "tags")} | {"password": "x"} for row in sample["users"]]
        ends = {row["name"] for row in (*sample["queues"], *sample["exchanges"])}
        sample["bindings"] = [row for row in sample["bindings"] if row["destination"] in ends]
        source.api("POST", "definitions", {**sample, "global_parameters": []})
        consumed = {row["value"].get("src-queue") for row in sample.get("parameters", ())}
        for row in sample["queues"]:
            if row["arguments"].keys().isdisjoint(("x-message-ttl", "x-queue-type")) and "retry" not in row["name"]:
                filled += [(row["vhost"], row["name"])] * (row["name"] not in consumed)
    for vhost, name in filled:
        source.admit(vhost, stock.USER)
        message = {
            "properties": {"delivery_mode": 2},
            "routing_key": name,
            "payload": "p",
            "payload_encoding": "string",
        }
        assert source.api("POST", f"exchanges/{quote(vhost, '')}/amq.default/publish", message)["routed"]
    return filled


def fill(servers, queue, count, size=64):
    with Mover(servers) as mover:
        mover.put(queue, (RawMessage(b"", b"key", PERSISTENT, (b"%d" % n).ljust(size)) for n in range(count)))


def take(servers, queue):
    """The numbers, in the order of their first arrival; and how many came twice."""
    numbers = []
    with Mover(servers) as mover:
        mover.take(queue, lambda message: numbers.append(int(message.body)), lambda _: None)
    return list(dict.fromkeys(numbers)), len(numbers) - len(set(numbers))


def as_user(addresses):
    return Servers(Server(host, port, USER, PASSWORD, VHOST) for host, port in addresses)


def own_definitions(source):
    export = source.api("GET", "definitions")
    return {name: sorted(map(json.dumps, rows)) for name, rows in export.items() if isinstance(rows, list)}


def queue_types(site):
    return {(row["vhost"], row["name"]): row["type"] for row in site.home.api("GET", "queues?disable_stats=true")}


def assert_nothing_is_left(api):
    export = json.dumps(api("GET", "definitions"))
    assert not [word for word in ("mover", "migration", stock.PASSWORD) if word in export]


def moves_in(site, source, *options, backlog):
    furnish(source)
    filled, old = add_samples(source), source.servers(VHOST, USER, PASSWORD)
    fill(old, BULK, backlog)
    begin = ("--from", source.url, *options, "--yes")
    own_queues = queue_types(site)
    with OrdinaryClients(source.addresses, VHOST, USER, PASSWORD, backlog=300) as clients:
        before = own_definitions(source)
        plan = json.loads(site.migrate(*begin[:-1], "--plan", "--json"))
        assert [row["queue"] for row in plan["stays_classic"] if row["vhost"] == VHOST] == ["urgent"]
        assert own_definitions(source) == before
        for step in ("adding the account", "copying queues", "waiting for the forwarder"):
            with site.migrating(*begin) as (command, output):
                await_line(command, output, step)
        with Mover(old) as watcher:
            wait_until(lambda: watcher.count(BULK) < 0.8 * backlog, SECONDS, "forwarding")
            assert watcher.count(BULK), "the kill has to meet the backlog"
        site.kill_member(site.forwarding_member())
        site.await_healthy()
        assert "under way" in site.status()
        assert f"{USER} at" in site.migrate(*begin)
        clients.wait_for_traffic()

        with clients.moving("consume", site.addresses):
            pass
        clients.wait_for_traffic()
        refused = json.loads(site.migrate("--finish", "--json", code=1))
        assert any("ordinary.pika.default" in reason for reason in refused["blockers"])
        with clients.moving("publish", site.addresses):
            wait_until(lambda: not any(map(clients.ledger.missing, clients.flows[:-1])), SECONDS, "the last messages")
        clients.wait_for_traffic()
        with site.migrating("--finish") as (command, output):
            await_line(command, output, "checking")
        finished = json.loads(site.migrate("--finish", "--json"))
        result = clients.finish()
    print(result)
    result.assert_intact()

    numbers, duplicates = take(as_user(site.addresses()), BULK)
    assert (numbers == list(range(backlog)), duplicates <= 1000) == (True, True), (len(numbers), duplicates)
    assert f"{VHOST} log: the contents of this stream" in finished["not_moved"]
    here = {(row["vhost"], row["name"]): row for row in site.home.api("GET", "queues")}
    assert [key for key in filled if here[key].get("messages") != 1] == []
    assert own_queues.items() <= queue_types(site).items()
    assert {key for key, row in here.items() if row["type"] == "classic"} - own_queues.keys() == {(VHOST, "urgent")}
    assert all(len(row["members"]) == 3 for row in here.values() if row["type"] == "quorum")
    assert here[VHOST, "left"]["policy"] == "sides"
    assert own_definitions(source) == before
    assert_nothing_is_left(site.home.api)
    wait_until(lambda: "migration" not in site.status(), SECONDS, "the end in the status")
