"""Status of real members, where their announcements and counters alone would mislead."""

import json
import re

import pytest

from rmqcluster.cluster.core.upkeep import INSPECT_SECONDS_MAX
from rmqcluster.errors import ExitCode
from tests.support.common import PATIENCE_SECONDS, never, wait_until

QUEUE = 'amqqueue:get_pid(element(2, rabbit_amqqueue:lookup(rabbit_misc:r(<<"/fog">>, queue, <<"stuck">>))))'
FOLLOWERS = f"""
{{ok, Members, Leader}} = ra:members({QUEUE}),
persistent_term:put(followers, Members -- [Leader]),
[sys:suspend(One) || One <- Members -- [Leader]]."""
RESUME_FOLLOWERS = "[sys:resume(One) || One <- persistent_term:get(followers)]."
LOGS = "[sys:%s({ra_log_wal, Node}) || Node <- nodes()]."


@pytest.mark.proves("L6")
@pytest.mark.slow
@pytest.mark.parametrize(
    ("block", "release", "writes"),
    [(FOLLOWERS, RESUME_FOLLOWERS, False), (LOGS % "suspend", LOGS % "resume", True)],
    ids=["idle followers hang", "replicas answer and write nothing"],
)
def test_a_queue_that_confirms_nothing_is_not_healthy(formed, block, release, writes):
    """It has a leader, all replicas run, and all have applied what the leader has."""

    def shown(part):
        return str((formed.status(1) or {}).get(part))

    seconds = PATIENCE_SECONDS + 2 * INSPECT_SECONDS_MAX
    formed.heal()
    with formed.channel(1) as channel:
        channel.queue_declare("stuck", durable=True, arguments={"x-queue-type": "quorum"})
        channel.basic_publish("", "stuck", b"confirmed")
    formed.ask(1, "rebalance", "--yes")  # so that none begins while the queue hangs
    formed.ctl(1, "eval", block)
    try:
        if writes:
            formed.ctl(1, "eval", f"catch ra:process_command({QUEUE}, rabbit_fifo:make_purge(), 500).")
        wait_until(lambda: "STUCK, nothing is confirmed" in shown("reasons"), seconds, "the queue is reported")
        assert shown("verdict") == "degraded"
        wait_until(lambda: "restart rmq" in shown("do"), seconds, "a restart is advised")
    finally:
        formed.ctl(1, "eval", release)
    wait_until(lambda: shown("verdict") == "healthy", seconds, "it clears")
    with formed.channel(1) as channel:
        channel.queue_delete("stuck")


@pytest.mark.proves("L6")
@pytest.mark.release
def test_next_holds_during_a_pause_and_after_it(formed):
    """The master dies in a pause: status promises no new one, and none is named until the pause has expired."""
    formed.heal()
    lost = wait_until(lambda: formed.redis_dump()["master"], PATIENCE_SECONDS, "a master is named")
    [master] = [number for number in formed.numbers if formed.name(number) == lost]
    other = master % 3 + 1

    def is_replaced():
        has_moved = formed.redis_dump()["master"] not in (lost, None)
        assert not (has_moved and json.loads(formed.cli(other, "status", "--json").stdout)["paused"])
        return has_moved

    formed.ask(other, "pause", "--for", "30s")
    formed.kill(master)
    wait_until(lambda: lost not in formed.redis_dump()["heartbeats"], PATIENCE_SECONDS, "its heartbeat ends")
    promised = json.loads(formed.cli(other, "status", "--json").stdout)["next"]

    assert "no automatic action until the pause expires; heartbeats continue" in promised
    assert [step for step in promised if "the monitor" in step] == []
    wait_until(is_replaced, PATIENCE_SECONDS, "another master is named")
    formed.heal()


def test_a_start_that_is_refused_before_any_boot_is_shown(cluster):
    """The supervisor is gone by then, and has never announced itself."""
    cluster.redis_start()
    broken = cluster.write_secret("broken.config", "{")
    cluster.start(1, extra={"RABBITMQ_ADVANCED_CONFIG_FILE": str(broken)})

    assert cluster.exit_code(1, PATIENCE_SECONDS) == ExitCode.CONFIGURATION
    assert re.search(rf"^{cluster.name(1)} FAILED .*broken\.config", cluster.cli(1, "status").stdout, re.MULTILINE)


@pytest.mark.proves("L6")
@pytest.mark.slow
def test_a_member_that_a_playbook_has_drained_is_named_and_left_so(formed):
    def shown(part):
        return str((formed.status(1) or {}).get(part))

    def await_drained():
        formed.ctl(2, "drain", tool="rabbitmq-upgrade")
        wait_until(lambda: f"{formed.name(2)} DRAINED" in shown("reasons"), PATIENCE_SECONDS, "the drain is named")

    def await_healthy():
        wait_until(lambda: shown("verdict") == "healthy", PATIENCE_SECONDS + INSPECT_SECONDS_MAX, "it is healthy")

    formed.heal()
    await_drained()
    wait_until(lambda: "2 of 3 members serve" in formed.cli(1, "status").stdout, PATIENCE_SECONDS, "two serve")
    assert f"revive {formed.name(2)}" in shown("do")
    never(lambda: formed.amqp_is_open(2), 15, "the drain was undone")
    formed.ask(1, "revive", formed.name(2), "--yes")
    assert formed.amqp_is_open(2)
    await_healthy()

    await_drained()
    formed.ctl(2, "revive", tool="rabbitmq-upgrade")
    await_healthy()
