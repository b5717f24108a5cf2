"""Stock brokers move into a demo of three members, while the command and a member are killed."""

import json
import re

import pytest

from rmqcluster.operate.transfer.mover import Mover
from tests.support import migration_rig as rig
from tests.support import stock
from tests.support.clusters.demo_site import DemoSite
from tests.support.clusters.typed_demo import lived_in_demo, typed_demo
from tests.support.common import rabbitmq_of, wait_until
from tests.support.conversion_rig import SECONDS
from tests.support.migration_rig import PASSWORD, USER, VHOST

pytestmark = [pytest.mark.slow, pytest.mark.broker, pytest.mark.timeout(1500)]
NO_STATISTICS = ["management_agent.disable_metrics_collector = true"]


def site_of(demo):
    demo.environment["RMQCLUSTER_SOURCE_PASSWORD"] = stock.PASSWORD
    return DemoSite(demo)


@pytest.mark.parametrize(("series", "size"), [("3.10", 2), ("3.13", 1)])
def test_a_broker_moves_in_under_traffic(series, size):
    """The single node moves into a vhost that is in use here."""
    target = lived_in_demo if size == 1 else typed_demo
    with stock.stock_brokers(rabbitmq_of(series), size) as source, target(3) as demo:
        rig.moves_in(site_of(demo), source, backlog=100_000)

        logs = [*demo.directory.glob("node*/log/*.log"), *demo.top.glob("*.out")]
        assert not [log for log in logs if re.search(f"{stock.PASSWORD}|Traceback", log.read_text(errors="replace"))]


def test_a_source_without_statistics_dies_and_returns_and_the_migration_is_aborted():
    with (
        stock.stock_brokers(rabbitmq_of("3.10"), settings=NO_STATISTICS) as source,
        typed_demo(1, quorum_vhosts="") as demo,
    ):
        site, old = site_of(demo), source.servers(VHOST, USER, PASSWORD)
        rig.furnish(source)
        bounded = {"pattern": "^right$", "priority": 5, "definition": {"max-length": 10}}
        source.api("PUT", f"policies/{VHOST}/bounded", bounded)
        rig.fill(old, "right", 10)
        site.migrate(
            "--from", source.url, "--amqp", f"amqp://{source.host}:{source.amqp[0]}", "--vhost", VHOST, "--yes"
        )
        new = rig.as_user(site.addresses())

        source.stop(0)
        wait_until(lambda: "link DOWN" in site.status(), SECONDS, "the link in the status")
        assert "gave no answer" in site.migrate(code=69)
        source.start(0)
        site.await_healthy()
        rig.fill(old, "right", 5)
        rig.fill(old, "left", 5)
        with Mover(new) as mover:
            wait_until(lambda: mover.count("left") == 5, SECONDS, "forwarding after the outage")
        refused = json.loads(site.migrate("--finish", "--json", code=1))
        assert [reason.partition(":")[0] for reason in refused["blockers"]] == [f"{VHOST} right"]

        aborted = {row["name"]: row for row in json.loads(site.migrate("--abort", "--json"))["queues"]}

        assert (aborted["right"]["ready"], aborted["right"]["forwarded"]) == (5, 10)
        assert (rig.take(old, "right"), rig.take(new, "right")) == ((list(range(5)), 0), (list(range(10)), 0))
        rig.assert_nothing_is_left(site.home.api)
        rig.assert_nothing_is_left(source.api)
