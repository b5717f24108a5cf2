"""Applications' mistakes on a real cluster: each is named with its culprit, notified once, and ends with its cause."""

import json
import os
import subprocess
import time
from collections import Counter
from contextlib import ExitStack

import pytest

from rmqcluster.broker.version import find_scripts
from rmqcluster.cluster.core.versions import is_older
from rmqcluster.deploy.demo import node
from rmqcluster.deploy.demo.state import HOST
from rmqcluster.supervisor.notify.conditions import LOOK_SECONDS
from rmqcluster.supervisor.notify.outbox import DELIVERED
from tests.support import workload_rig as rig
from tests.support.clusters.cluster import Cluster
from tests.support.common import never, wait_until
from tests.support.receivers import Webhook

pytestmark = pytest.mark.timeout(1500)
PATIENCE = 0.1
THRESHOLD_SECONDS = {
    "backlog": 900,
    "unacknowledged": 900,
    "redelivery": 180,
    "dropped": 0,
    "connections": 900,
    "link": 120,
    "refused": 180,
}
LATE_SECONDS = 120
PLUGINS = "[rabbitmq_management,rabbitmq_shovel,rabbitmq_federation].\n"
NO_STATISTICS = "management_agent.disable_metrics_collector = true\nmanagement.rates_mode = none\n"
MIB = 1024**2


@pytest.fixture
def webhook():
    with Webhook() as receiver:
        yield receiver


def form(cluster, webhook, conf="", patience=PATIENCE, **variables):
    """Returns the variables with which its members are started."""
    (cluster.demo.directory / "enabled_plugins").write_text(PLUGINS)
    for member in cluster.demo.nodes:
        node.prepare(cluster.demo, member, cluster.owner)
        (cluster.demo.node_directory(member.number) / "conf.d" / "60-test.conf").write_text(conf)
    variables |= {"RMQCLUSTER_NOTIFY_URL": webhook.url, "RMQCLUSTER_WARNING_PATIENCE": str(patience)}
    cluster.redis_start()
    cluster.start(extra=variables)
    cluster.await_members()
    await_checked(cluster)
    return variables


def await_checked(cluster):
    wait_until(lambda: (cluster.status(1) or {}).get("unchecked") == [], 120, "everything is checked")


def topic(warning):
    return warning["kind"], warning["subject"]["name"]


def told(webhook, event="warning_began"):
    return [post["warning"] for post in webhook.posts if post["event"] == event]


def await_told(webhook, topics, seconds, event="warning_began"):
    def missing():
        return set(topics) - set(map(topic, told(webhook, event)))

    try:
        wait_until(lambda: not missing(), seconds, event)
    except AssertionError as error:
        raise AssertionError(f"{error}: {missing()}") from None
    return {topic(warning): warning for warning in told(webhook, event)}


def assert_told_once(webhook, topics):
    for event in ("warning_began", "warning_ended"):
        assert Counter(map(topic, told(webhook, event))) == Counter(set(topics)), event


def lease_holder(cluster):
    with cluster.redis() as client:
        holder = json.loads(client.get("rabbitmq:monitor:lease"))["node"]
    return next(number for number in cluster.numbers if cluster.name(number) == holder)


def follow_remedy(apps, warning):
    """Imports its rows, except the one that would only silence it."""
    for row in (json.loads(step["row"]) for step in warning["remedy"] if step["row"]):
        if "value" not in row:
            apps.api("POST", "definitions", {"policies" if "pattern" in row else "queues": [row]})


def test_the_meters_read_this_version_of_rabbitmq(formed):
    if is_older(find_scripts(formed.environment(1)).version, "3.13"):
        pytest.skip("warnings need RabbitMQ 3.13")
    formed.heal()
    await_checked(formed)
    with formed.redis() as client:
        report = json.loads(client.get("rabbitmq:monitor:workload"))
    assert [member["node"] for member in report["members"]] == [formed.name(number) for number in formed.numbers]


# Its applications have to keep their pace. Beside another cluster, the fleet can take the 90 s of a leak to connect.
@pytest.mark.alone
@pytest.mark.parametrize(
    ("series", "conf"),
    [
        pytest.param(None, "", marks=pytest.mark.slow, id="default"),
        pytest.param("4.1", NO_STATISTICS, marks=pytest.mark.slow, id="4.1-without-statistics"),
        pytest.param("3.13", "", marks=pytest.mark.slow, id="3.13"),
    ],
)
def test_mistakes_are_named_among_normal_work_and_outlast_the_lease_holder(make_cluster, webhook, series, conf):
    cluster = make_cluster(series=series)
    variables = form(cluster, webhook, conf)
    holder = lease_holder(cluster)
    other = holder % 3 + 1
    with rig.Applications(cluster.demo, other, "calm") as normal, rig.Applications(cluster.demo, other) as apps:
        rig.work_normally(normal, 60 * PATIENCE)
        began = time.time()
        culprits = rig.make_mistakes(apps)
        rig.link(apps, "canary-that-is-wrong")
        topics = {*culprits, ("link", "to-partner"), ("link", "partner"), ("refused", "courier")}
        warnings = await_told(webhook, topics, 900 * PATIENCE + LATE_SECONDS)
        status = cluster.cli(other, "status")
        print(status.stdout, cluster.cli(other, "top").stdout)

        for key, account in culprits.items():
            client = warnings[key]["clients"][0]
            assert (client["account"], client["address"]) == (account, HOST), key
            assert client["connection"] == f"{account}-1" or account == "pool", key
        for (kind, name), warning in warnings.items():
            print(f"{kind} {name}: after {warning['since'] - began:.0f} s")
            assert warning["since"] - began < THRESHOLD_SECONDS[kind] * PATIENCE + LATE_SECONDS
        assert f"{len(topics)} warnings" in status.stdout.splitlines()[0]
        assert "canary" not in json.dumps(webhook.posts) + status.stdout
        assert "newsletter" not in json.dumps([cluster.status(other), cluster.history("warning")])
        assert len(cluster.history("warning")) == len(topics)

        # A member that takes over repeats each notification whose receipt it has not read.
        wait_until(lambda: len(cluster.history(DELIVERED)) >= len(webhook.posts), 30, "all receipts")
        never(lambda: len(told(webhook)) > len(topics), 2 * LOOK_SECONDS, "a warning is notified twice")
        cluster.kill(holder)
        wait_until(lambda: cluster.row(holder, by=other)["running"] is False, 60, "the loss is noticed")
        with cluster.redis() as client:
            client.flushall()
        cluster.start(holder, extra=variables)
        cluster.await_members()
        await_checked(cluster)
        never(lambda: told(webhook, "warning_ended"), 45, "a warning ends while its cause goes on")
        assert {row["id"] for row in cluster.status(holder)["warnings"]} == {row["id"] for row in warnings.values()}

        remedied = [("backlog", "mail"), ("redelivery", "payments"), ("dropped", "webhooks")]
        for key in remedied:
            follow_remedy(apps, warnings[key])
        apps.start("undertaker", rig.consumes, "webhooks.dead")
        apps.api(
            "POST",
            "definitions",
            {"global_parameters": [json.loads(warnings["dropped", "events"]["remedy"][-2]["row"])]},
        )
        apps.stop("checkout", "reporter", "resizer", "importer", "leaker", "script", "pool", "misspeller")
        rig.link(apps, rig.PASSWORD)
        await_told(webhook, topics, LATE_SECONDS, "warning_ended")
        with apps.connect("payer") as connection:
            assert connection.channel().basic_get("payments.dead")[2] == b"poison"
        assert all(normal.rounds.values())
    assert_told_once(webhook, topics)


@pytest.mark.slow
def test_refused_applications_are_named_with_the_reason_and_the_remedy(make_cluster, webhook):
    cluster = make_cluster(1, {"RMQCLUSTER_TRANSIENT_QUEUES": "false"})
    permit = "deprecated_features.permit"
    form(cluster, webhook, f"{permit}.global_qos = true\n{permit}.transient_nonexcl_queues = false\n")
    with rig.Applications(cluster.demo) as apps:
        expected = rig.get_refused(apps)
        topics = [("refused", name) for name in expected]
        warnings = await_told(webhook, topics, LATE_SECONDS)
        status = cluster.cli(1, "status").stdout
        print(status)
        for name, phrases in expected.items():
            shown = json.dumps(warnings["refused", name], ensure_ascii=False)
            assert [phrase for phrase in (*phrases, HOST) if phrase not in shown] == [], shown
        with cluster.redis() as client:
            assert "canary" not in client.get("rabbitmq:monitor:workload") + json.dumps(webhook.posts) + status
        assert "stranger" not in json.dumps([cluster.status(1), cluster.history("warning")])
        assert cluster.logged(1, "caused a channel exception access_refused")
    await_told(webhook, topics, LATE_SECONDS, "warning_ended")
    assert_told_once(webhook, topics)


@pytest.mark.slow
def test_descriptors_processes_and_memory_run_short(make_cluster, webhook):
    cluster = make_cluster()
    limits = {"ERL_MAX_PORTS": "1024", "RABBITMQ_MAX_OPEN_FILES": "1024", "RABBITMQ_MAX_NUMBER_OF_PROCESSES": "8192"}
    # The write-ahead log is what fills the memory below. Ours would be flushed long before the alarm.
    memory_settings = f"vm_memory_high_watermark.absolute = 600MB\nraft.wal_max_size_bytes = {512 * MIB}\n"
    form(cluster, webhook, memory_settings, 1, **limits)
    descriptors, processes, memory = (
        ("resources", "file descriptors"),
        ("resources", "Erlang processes"),
        ("alarm", "memory"),
    )
    with rig.Applications(cluster.demo, 2) as apps:
        apps.start("devices", rig.opens_connections, lambda: apps.connect("devices"), 840)
        apps.start("gateway", rig.opens_channels, 100, 600)
        warnings = await_told(webhook, [descriptors, processes], 30 + LATE_SECONDS)
        for warning in warnings.values():
            assert (warning["member"], warning["clients"][0]["account"]) == (cluster.name(2), "devices")
        assert cluster.cli(1, "status").returncode == 0
        assert cluster.cli(1, "status", "--fail-on-warning").returncode == 1
        apps.stop("devices", "gateway")

        apps.declare("scans")
        apps.start("scanner", rig.publishes, "scans", 10, body=bytes(80_000))
        warning = await_told(webhook, [memory], 150 + LATE_SECONDS)[memory]
        print(cluster.cli(1, "status").stdout)
        assert (warning["queues"][0]["name"], warning["clients"][0]["account"]) == ("scans", "scanner")
        assert not cluster.api(1, "/api/health/checks/alarms")[1].get("alarms")
        apps.stop("scanner")
        await_told(webhook, [descriptors, processes, memory], 120 + LATE_SECONDS, "warning_ended")
    assert_told_once(webhook, [descriptors, processes, memory])


@pytest.fixture
def small_volume(request):
    """A cluster whose first member has a volume of so many MiB."""
    if os.geteuid() != 0:
        pytest.skip("mounting a small volume needs root")
    with ExitStack() as stack:
        cluster = Cluster(series="4.2")
        stack.callback(cluster.close)
        node.prepare(cluster.demo, cluster.demo.node(1), cluster.owner)
        options = f"size={request.param}m,uid={cluster.owner.uid},gid={cluster.owner.gid},mode=755"
        subprocess.run(["mount", "-t", "tmpfs", "-o", options, "none", cluster.mnesia(1)], check=True)
        stack.callback(subprocess.run, ["umount", "--lazy", cluster.mnesia(1)], check=True)
        stack.callback(cluster.kill)
        yield cluster


@pytest.mark.parametrize(
    ("small_volume", "rate", "is_pinned"),
    [
        pytest.param(2600, 24, True, marks=pytest.mark.slow, id="one-unacknowledged-message"),
        pytest.param(1150, 6, False, marks=pytest.mark.slow, id="backlog"),
    ],
    indirect=["small_volume"],
)
def test_a_disk_alarm_is_forecast_with_the_default_thresholds(small_volume, webhook, rate, is_pinned):
    cluster, disk = small_volume, ("alarm", "disk")
    form(cluster, webhook, "disk_free_limit.absolute = 700MB\n", 1)
    with rig.Applications(cluster.demo, 2) as apps:
        apps.declare("archive")  # the queue with most bytes in its messages, at first
        apps.start("archivist", rig.publishes, "archive", 20, body=bytes(MIB), until=time.monotonic() + 5)
        apps.declare("frames", messages=1)
        if is_pinned:
            apps.start("forgetful", rig.never_acknowledges, "frames", 1)
            wait_until(lambda: apps.rounds["forgetful"] > 1, 30, "it holds the first message")
            apps.start("viewer", rig.consumes, "frames")
        apps.start("camera", rig.publishes, "frames", rate, body=bytes(100_000))

        warning = await_told(webhook, [disk], 150 + LATE_SECONDS)[disk]
        with cluster.redis() as client:
            report = json.loads(client.get("rabbitmq:monitor:workload"))
        print(cluster.cli(1, "status").stdout)
        wait_until(lambda: cluster.logged(1, "disk resource limit alarm set"), 900, "the alarm")
        truth, forecast = time.time() - report["at"], report["members"][0]["disk"]["alarm_seconds"]
        print(f"forecast {forecast:.0f} s, alarm after {truth:.0f} s")

        assert (warning["member"], warning["queues"][0]["name"]) == (cluster.name(1), "frames")
        assert warning["clients"][0]["account"] == ("forgetful" if is_pinned else "camera")
        assert truth >= 300
        assert abs(forecast - truth) <= truth / 3
        apps.stop("camera", *(["forgetful"] if is_pinned else []))
        if not is_pinned:
            subprocess.run(["mount", "-o", "remount,size=4g", cluster.mnesia(1)], check=True)
        await_told(webhook, [disk], 120 + LATE_SECONDS, "warning_ended")
    assert_told_once(webhook, [disk])
