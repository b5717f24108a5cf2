"""Bindings keep their types, and a full queue here costs no message, with real brokers on both sides."""

import json
import os
import struct
from contextlib import closing

import pytest

from rmqcluster.broker.version import find_scripts
from rmqcluster.operate.transfer.binding import bind
from rmqcluster.operate.transfer.content import RawMessage, join_field, join_properties
from rmqcluster.operate.transfer.link import RawLink, TransferFailed
from rmqcluster.operate.transfer.mover import Mover
from tests.support import migration_rig as rig
from tests.support import stock
from tests.support.clusters.demo_site import DemoSite
from tests.support.clusters.typed_demo import typed_demo
from tests.support.common import wait_until
from tests.support.conversion_rig import SECONDS, await_line
from tests.support.migration_rig import PASSWORD, USER, VHOST

pytestmark = [pytest.mark.slow, pytest.mark.broker, pytest.mark.timeout(1500)]
VALUES = [
    *((b"V", b""), (b"S", b"undefined"), (b"S", b"caf\xe9"), (b"x", b"\0\xff" * 50), (b"x", b"text"), (b"t", b"\1")),
    *(
        (tag, (7).to_bytes(size))
        for tag, size in zip(b"b B s u I i l T".split(), (1, 1, 2, 2, 4, 4, 8, 8), strict=True)
    ),
    *((b"f", struct.pack(">f", 0.1)), (b"d", struct.pack(">d", 2.0)), (b"D", struct.pack(">BI", 2, 1990))),
    (b"A", join_field(None, b"V", b"") + join_field(None, b"s", b"\xff\xfe")),
    (b"F", join_field(b"z", b"I", b"\0\0\0\1") + join_field(b"a", b"F", b"")),
]


def typed_bindings(api):
    return sorted(row["properties_key"] for row in api("GET", f"exchanges/{VHOST}/amq.match/bindings/source"))


def test_what_applications_observe_is_kept():
    with stock.stock_brokers(find_scripts(os.environ)) as source, typed_demo(1, quorum_vhosts="") as demo:
        demo.environment["RMQCLUSTER_SOURCE_PASSWORD"] = stock.PASSWORD
        site, old = DemoSite(demo), source.servers(VHOST, USER, PASSWORD)
        rig.furnish(source)
        source.api("DELETE", f"permissions/{VHOST}/{stock.USER}")
        ends = {"source": "amq.match", "destination": "left", "destination_type": "queue", "routing_key": ""}
        bind(old, [ends | {"table": join_field(b"h", *value).hex()} for value in VALUES])
        site.migrate("--from", source.url, "--vhost", VHOST, "--yes")
        new = rig.as_user(site.addresses())

        assert typed_bindings(site.home.api) == typed_bindings(source.api)
        assert len(set(typed_bindings(source.api))) == len(VALUES)
        with closing(RawLink(new, "test")) as link, Mover(new) as mover:
            headers = join_properties({"headers": join_field(b"h", b"S", b"anything")})
            link.publish(link.open_channel(), b"amq.match", RawMessage(b"", b"", headers, b"0"))
            link.flush()
            wait_until(lambda: mover.count("left") == 1, SECONDS, "the message for the void argument")

        full = {"pattern": "^replicated$", "priority": 9, "definition": {"max-length": 5, "overflow": "reject-publish"}}
        site.home.api("PUT", f"policies/{VHOST}/full", full)
        wait_until(lambda: site.home.api("GET", f"queues/{VHOST}/replicated").get("policy"), SECONDS, "the policy")
        with pytest.raises(TransferFailed, match="is full"):
            rig.fill(new, "replicated", 3000)  # it takes the whole of a batch that it has begun
        with Mover(new) as mover:
            before = mover.count("replicated")
        rig.fill(old, "replicated", 50)
        wait_until(lambda: "is full" in site.status(), SECONDS, "the refusal")
        with demo.running("--demo", "rotate", "cookie", "--yes") as (rotation, output):
            await_line(rotation, output, "restarted")
            site.home.api("DELETE", f"policies/{VHOST}/full")  # it ends only when the cluster is healthy
            assert rotation.wait(SECONDS) == 0
        with Mover(new) as mover:
            wait_until(lambda: mover.count("replicated") >= before + 50, SECONDS, "the rest")
        wait_until(lambda: not source.api("GET", f"queues/{VHOST}/replicated")["messages"], SECONDS, "the statistics")

        assert json.loads(site.migrate("--finish", "--json"))["outcome"] == "finished"
        with Mover(new) as mover:
            forwarded = [int(message.body) for message in mover.browse("replicated")][before:]
        assert forwarded == list(range(50))
