"""Members start with another RabbitMQ than their disks and peers have."""

import json

import pytest

from tests.support.clusters.cluster import drain, publish_confirmed
from tests.support.common import PATIENCE_SECONDS, never, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]


def restart(cluster, number, series, *, wiped=False, recorded=True):
    cluster.terminate(number)
    cluster.exit_code(number)
    if not recorded:  # as earlier releases wrote it
        marker = cluster.marker(number)
        del marker["version"]
        (cluster.mnesia(number) / "rmqcluster" / cluster.name(number) / "marker.json").write_text(json.dumps(marker))
    if wiped:
        cluster.wipe_disk(number)
    cluster.use_series(series, number)
    cluster.start(number)


def await_held(cluster, number, words):
    wait_until(lambda: words in str(cluster.row(number).get("held")), PATIENCE_SECONDS, f"it is held: {words}")
    assert not cluster.has_broker(number)


def await_messages(cluster, number, expected):
    cluster.await_members(seconds=3 * PATIENCE_SECONDS)
    with cluster.channel(number) as channel:
        assert drain(channel, "tasks.normal") == expected


def test_an_older_series_neither_opens_the_disk_nor_replaces_the_member(make_cluster):
    cluster = make_cluster(3, series="4.2")
    cluster.form()
    publish_confirmed(cluster, 1, [b"kept"])
    restart(cluster, 3, "4.1", recorded=False)
    await_held(cluster, 3, "no downgrade")
    restart(cluster, 3, "4.1", wiped=True)
    await_held(cluster, 3, "too old for that cluster")
    assert "too old" in cluster.cli(1, "replace", cluster.name(3), "--yes").stderr
    never(lambda: cluster.name(3) not in cluster.member_names(1), 15, "it was forgotten")
    restart(cluster, 3, "4.2")

    await_messages(cluster, 3, [b"kept"])


def test_a_supported_upgrade_starts_with_data_and_with_a_blank_disk(make_cluster):
    cluster = make_cluster(3, series="3.13")
    cluster.form()
    publish_confirmed(cluster, 1, [b"kept"])
    restart(cluster, 3, "4.2", wiped=True)
    cluster.await_members(seconds=3 * PATIENCE_SECONDS)
    wait_until(lambda: not cluster.status(1)["operation"], PATIENCE_SECONDS, "its replicas have grown")
    restart(cluster, 2, "4.2", recorded=False)
    await_messages(cluster, 2, [b"kept"])
    restart(cluster, 2, "3.13")

    await_held(cluster, 2, "no downgrade")


@pytest.mark.release
def test_a_skipped_series_never_starts_among_running_members(make_cluster):
    """A stand-in plays 4.3, which conda-forge does not have: only its version is read."""
    cluster = make_cluster(3, series="4.1")
    cluster.form()
    newer = cluster.demo.directory / "rabbitmq_server-4.3.6" / "sbin" / "rabbitmq-server"
    newer.parent.mkdir(parents=True)
    newer.write_text("#!/bin/sh\necho the newer broker ran\n")
    newer.chmod(0o755)
    newer.with_name("rabbitmq-env").touch()
    cluster.kill(3)
    cluster.start(3, extra={"RMQCLUSTER_RABBITMQ_DIR": str(newer.parents[1])})
    await_held(cluster, 3, "4.1 -> 4.2 -> 4.3")
    wait_until(lambda: "4.1 -> 4.2 -> 4.3" in cluster.cli(1, "status").stdout, PATIENCE_SECONDS, "status has the path")
    publish_confirmed(cluster, 1, [b"kept"])
    restart(cluster, 3, "4.1")

    await_messages(cluster, 3, [b"kept"])
    assert not cluster.logged(3, "the newer broker ran")
