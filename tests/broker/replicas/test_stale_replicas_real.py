"""Three real brokers: the first is away while its queues are deleted and declared again."""

import os
import re
import signal
import threading
import time
from contextlib import contextmanager
from dataclasses import replace
from functools import partial

import pytest

from rmqcluster.broker.erlang import as_json, json_answer
from rmqcluster.broker.erlang.modules import Modules
from rmqcluster.broker.node import boot_step
from rmqcluster.cluster.core.model import BrokerPhase, Policy, Purpose
from rmqcluster.cluster.core.queues import part_faults
from rmqcluster.cluster.core.records import Boot
from tests.broker.replicas.upkeep_rig import USER, channel
from tests.support.broker_rig import rigs
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.redeclared import NEW, OLD, SYNC_NAMES, assert_holds, declare, fill, publish, redeclare

pytestmark = [pytest.mark.broker, pytest.mark.slow, pytest.mark.xdist_group("stale"), pytest.mark.timeout(900)]

RESTART = Boot(Purpose.DATA, "c1")
GRACE_SECONDS = Policy().grace_seconds
IS_BACK = "rabbit_boot_state:get() =:= ready andalso length(rabbit_nodes:list_running()) =:= 3"
[COPIER] = Modules("rmqcluster_code").names  # a broker needs this module to ask the others
RELOAD_COPIER = f"""code:load_binary({COPIER}, "", element(2, persistent_term:get({{rmqcluster_code, {COPIER}}})))"""


@contextmanager
def output_read(brokers):
    """A broker whose output nobody reads would stand still while the test waits for a client."""
    lock = threading.Lock()
    done = threading.Event()

    def locked(listen):
        with lock:
            listen()

    def read():
        while not done.wait(0.1):
            for rig in brokers:
                locked(rig.process.on_readable)

    for rig in brokers:
        rig.listen = partial(locked, rig.listen)
    reader = threading.Thread(target=read)
    reader.start()
    try:
        yield
    finally:
        done.set()
        reader.join()


@pytest.fixture(scope="module")
def brokers():
    with rigs(3) as [first, *others], output_read([first, *others]):
        for rig in (first, *others):
            (rig.base / "enabled_plugins").write_text("[].\n")
        first.start_ready()  # a joiner that is older than a lone founder would boot alone
        for joiner in others:
            joiner.start_ready(Boot(Purpose.JOIN, "c1", target=first.settings.node))
        await_true(first, IS_BACK)
        evaluate(first, USER.rstrip("."))
        yield [first, *others]


@pytest.fixture(autouse=True)
def _no_queues_left(brokers):
    yield
    with channel(brokers[1]) as on:
        for queue in brokers[1].ctl.replicas.queues().queues:
            on.queue_delete(queue.name)


def evaluate(rig, code):
    expression = json_answer(f'iolist_to_binary(io_lib:format("~0p", [begin {code} end]))')
    return rig.ctl.read_json(expression, deadline_seconds=PATIENCE_SECONDS)


def await_true(rig, code):
    wait_until(lambda: evaluate(rig, code) == "true", PATIENCE_SECONDS, code)


def ra_name(rig, queue):
    record = f'element(2, rabbit_amqqueue:lookup(rabbit_misc:r(<<"/fog">>, queue, <<"{queue}">>)))'
    return evaluate(rig, f"element(1, amqqueue:get_pid({record}))")


def directory(rig, queue):
    uid = evaluate(rig, f"ra_directory:uid_of(quorum_queues, {ra_name(rig, queue)})").strip('<">')
    return rig.volume.data_dir / "quorum" / rig.settings.node / uid


def archived(rig):
    return {kept.name for kept in rig.volume.data_dir.glob("kept-replicas/*") if (kept / "config").exists()}


def kill(rig):
    evaluate(rig, SYNC_NAMES)
    rig.process.kill()
    rig.until(BrokerPhase.DOWN)


def start_together(*brokers):
    """After a power cut, none of them boots without a majority."""
    for rig in brokers:
        rig.start(RESTART)
    for rig in brokers:
        rig.until(BrokerPhase.READY)


def take_snapshots(on, queue, holders):
    """Empty the queue until these replicas have dropped the beginning of their logs."""
    directories = [directory(rig, queue) for rig in holders]

    def has_snapshots():
        publish(on, queue, NEW[:2])
        for rig in holders:  # Ra takes a snapshot as soon as that frees a segment
            evaluate(rig, "ra_log_wal:force_roll_over(ra_log_wal)")
        on.queue_purge(queue)
        return all(any(replica.glob("snapshots/*/snapshot.dat")) for replica in directories)

    wait_until(has_snapshots, PATIENCE_SECONDS, f"{queue} has snapshots")


def await_caught_up(rig, count):
    def is_whole():
        return all(len(queue.caught_up) == count for queue in rig.ctl.replicas.queues().queues)

    wait_until(is_whole, PATIENCE_SECONDS, f"each queue has {count} replicas")


def await_marks(queue, holders):
    paths = [directory(rig, queue) / "rmqcluster-marks" for rig in holders]
    wait_until(lambda: all(path.exists() for path in paths), PATIENCE_SECONDS, f"the marks of {queue} are recorded")


def await_retired(rig, replicas):
    wait_until(lambda: archived(rig) >= replicas, PATIENCE_SECONDS, f"{replicas} are archived")


def held(rig):
    """Return the member and the queue of each replica that the lease holder would see as held."""
    return {(part.node, part.name) for part in rig.ctl.replicas.queues().down_parts if part.has_diverged}


def assert_no_vote(rig, queue, peer):
    """The member has no replica of the queue, and the queue does not count it."""
    server = ra_name(peer, queue)
    assert evaluate(rig, f"ra_directory:uid_of(quorum_queues, {server})") == "undefined"
    members = evaluate(peer, f"{{ok, Members, _}} = ra:members({{{server}, node()}}, 30000), Members")
    assert peer.settings.node in members
    assert rig.settings.node not in members


def add_missing_replicas(*brokers):
    """Do what the lease holder does. A queue refuses a change of its members while another is under way."""

    def are_added():
        for rig in brokers:
            evaluate(rig, 'rabbit_quorum_queue:grow(node(), <<".*">>, <<".*">>, all)')
        return all(len(queue.members) == 3 for queue in brokers[0].ctl.replicas.queues().queues)

    wait_until(are_added, PATIENCE_SECONDS, "each queue lists three replicas")
    await_caught_up(brokers[0], 3)


def assert_all_deliver(readers, queue, bodies, kind="quorum"):
    for rig in readers:
        with channel(rig) as on:
            assert_holds(on, queue, bodies, kind)


@contextmanager
def cut_off(rig, others):
    """The broker runs on, but no link to it can be made."""
    peers = f"Peer <- lists:map(fun erlang:binary_to_atom/1, {as_json([other.settings.node for other in others])})"
    evaluate(rig, f"[{{erlang:set_cookie(Peer, wrong), disconnect_node(Peer)}} || {peers}]")
    try:
        yield
    finally:
        evaluate(rig, f"[{{erlang:set_cookie(Peer, erlang:get_cookie()), net_adm:ping(Peer)}} || {peers}]")
    await_true(rig, IS_BACK)


@contextmanager
def frozen(rig, others):
    """The broker stands still, and the others give it up."""
    pid = int(evaluate(rig, "list_to_integer(os:getpid())"))
    os.kill(pid, signal.SIGSTOP)
    try:
        time.sleep(GRACE_SECONDS)
        for other in others:
            evaluate(other, f"disconnect_node('{rig.settings.node}')")
        yield
    finally:
        os.kill(pid, signal.SIGCONT)
    await_true(rig, IS_BACK)


@pytest.mark.proves("S8")
@pytest.mark.parametrize("absence", [cut_off, frozen])
def test_a_member_that_ran_on_replaces_them_before_they_speak(brokers, absence):
    away, *others = brokers
    if absence is frozen and evaluate(away, "rabbit_khepri:is_enabled()") == "false":
        pytest.skip("Mnesia stays split after a freeze, until a supervisor restarts the broker")
    with channel(away) as on:
        for queue in ("cut", "later", "untouched"):
            fill(on, queue, OLD)
    stale = archived(away) | {directory(away, "cut").name}
    orphan = ra_name(away, "later")
    with absence(away, others), channel(others[0]) as on:
        redeclare(on, "cut")
        on.queue_delete("later")
    await_true(away, f"whereis({orphan}) =:= undefined")
    with channel(others[0]) as on:
        fill(on, "later", NEW)

    await_retired(away, stale)
    assert_no_vote(away, "cut", others[0])
    add_missing_replicas(away)
    assert directory(away, "untouched").name not in archived(away)
    for queue, bodies in (("cut", NEW), ("later", NEW), ("untouched", OLD)):
        assert_all_deliver(brokers, queue, bodies)


@pytest.mark.proves("S8")
def test_a_member_that_was_dead_starts_only_the_replicas_of_living_queues(brokers):
    away, *others = brokers
    with channel(away) as on:
        for queue in ("short", "long", "both", "behind"):
            declare(on, queue)
            await_marks(queue, [away])
            if queue != "short":
                take_snapshots(on, queue, [away])
            publish(on, queue, OLD)
        fill(on, "stream", OLD, "stream")
    stale = archived(away) | {directory(away, queue).name for queue in ("short", "long", "both")}
    kill(away)
    with channel(others[0]) as on:
        for queue in ("short", "long", "both"):
            redeclare(on, queue)
        take_snapshots(on, "both", others)
        publish(on, "both", NEW)
        redeclare(on, "stream", "stream")
        publish(on, "behind", NEW)
        fill(on, "missed", NEW)

    away.start_ready(RESTART)

    for queue in ("short", "long", "both"):
        assert_no_vote(away, queue, others[0])
        assert_all_deliver([away], queue, NEW)
    add_missing_replicas(away)
    for queue in ("short", "long", "both", "missed"):
        assert_all_deliver(brokers, queue, NEW)
    assert_all_deliver(brokers, "stream", NEW, "stream")
    assert_all_deliver(brokers, "behind", OLD + NEW)
    assert archived(away) == stale


def test_a_replica_that_has_diverged_is_named_and_rebuilt(brokers):
    away, *others = brokers
    with channel(away) as on:
        fill(on, "diverged", OLD)
    old = directory(away, "diverged")
    server = ra_name(away, "diverged")
    evaluate(away, f"code:delete({COPIER})")
    with cut_off(away, others), channel(others[0]) as on:
        redeclare(on, "diverged")
    await_true(away, f"element(1, ra:members({{local, {{{server}, node()}}}}, 500)) =:= ok")
    assert directory(away, "diverged") == old
    evaluate(away, f"element(1, {RELOAD_COPIER})")
    evaluate(away, "rmqcluster_stale ! {nodeup, node()}")

    def to_rebuild():
        report = others[0].ctl.replicas.queues()
        parts = tuple(replace(part, lasting=True) for part in report.down_parts)
        return parts if part_faults.diverged_to_rebuild(replace(report, down_parts=parts)) else None

    [part] = wait_until(to_rebuild, PATIENCE_SECONDS, "the replica may be rebuilt")
    assert (part.node, part.name, part.has_diverged) == (away.settings.node, "diverged", True)
    others[0].ctl.repairs.rebuild_replica(part)

    await_caught_up(away, 3)
    assert old.name in archived(away)
    assert_all_deliver(brokers, "diverged", NEW)


@pytest.mark.proves("S8", "R6")
def test_after_a_power_cut_a_stale_replica_waits_for_a_majority_or_the_operator(brokers):
    """The virtual host is deleted and added again."""
    away, witness, last = brokers
    queues = ("waits", "kept")
    with channel(away) as on:
        for queue in queues:
            fill(on, queue, OLD)
    old = [directory(away, queue) for queue in queues]
    kept_by_others = archived(witness) | archived(last)
    has_ids = evaluate(away, "rabbit_feature_flags:is_enabled(track_qq_members_uids)") == "true"
    kill(away)
    evaluate(witness, 'ok = rabbit_vhost:delete(<<"/fog">>, <<"t">>)')
    evaluate(witness, 'rabbit_auth_backend_internal:delete_user(<<"tester">>, <<"t">>), ' + USER.rstrip("."))
    with channel(witness) as on:
        for queue in queues:
            fill(on, queue, NEW)
    kill(last)
    kill(witness)

    start_together(away, witness)

    if not has_ids:  # with them, RabbitMQ itself discards the old replicas
        assert held(witness) == {(rig.settings.node, queue) for rig in (away, witness) for queue in queues}
        assert [directory(away, queue) for queue in queues] == old
        assert evaluate(away, f"whereis({ra_name(away, 'waits')})") == "undefined"
        assert evaluate(witness, 'rmqcluster_stale:keep(<<"/fog">>, <<"kept">>)') == "ok"
        await_retired(away, {old[1].name})
    assert_all_deliver([away, witness], "kept", NEW)
    last.start_ready(RESTART)
    if not has_ids:
        await_retired(away, {old[0].name})
        assert_no_vote(away, "waits", witness)
    assert_all_deliver([away, witness], "waits", NEW)
    add_missing_replicas(away, last)
    for queue in queues:
        assert_all_deliver(brokers, queue, NEW)
    assert archived(witness) | archived(last) == kept_by_others
    assert not held(witness)


def backdate(replica, seconds):
    """Leave in its `config` what a broker writes whose clock is that late."""
    config = replica / "config"
    text, count = re.subn(r"(?<=created => )\d+", lambda stamp: str(int(stamp[0]) - 1000 * seconds), config.read_text())
    assert count == 1
    config.write_text(text)


@pytest.mark.proves("S8")
def test_a_replica_that_was_made_by_a_late_clock_keeps_its_messages(brokers):
    first, behind, late = brokers
    kept = [archived(rig) for rig in brokers]
    kill(late)
    with channel(first) as on:
        fill(on, "late", OLD[:1])
    late.start_ready(RESTART)
    await_caught_up(first, 3)
    await_marks("late", brokers)
    replica = directory(late, "late")
    kill(behind)
    with channel(first) as on:
        take_snapshots(on, "late", [first, late])
        publish(on, "late", NEW)
    kill(late)
    kill(first)
    backdate(replica, 300)

    start_together(behind, late)

    assert [archived(rig) for rig in brokers] == kept
    assert_all_deliver([behind, late], "late", NEW)
    first.start_ready(RESTART)
    await_caught_up(first, 3)
    assert_all_deliver(brokers, "late", NEW)


@pytest.mark.proves("S8")
def test_replicas_without_marks_are_told_apart_by_their_logs(brokers, monkeypatch):
    """Only the member that returns has the boot step, as during an update. This test leaves the others without it."""
    away, *others = brokers
    with monkeypatch.context() as patch:
        patch.setattr(boot_step, "write", lambda *_: [])
        for rig in brokers:
            kill(rig)
        start_together(*brokers)
    await_true(away, IS_BACK)
    with channel(away) as on:
        for queue in ("short", "long", "both", "behind"):
            declare(on, queue)
            if queue != "short":
                take_snapshots(on, queue, [away])
            publish(on, queue, OLD)
    stale = {directory(away, queue).name for queue in ("short", "long")}
    good = directory(away, "behind")
    kill(away)
    with channel(others[0]) as on:
        for queue in ("short", "long", "both"):
            redeclare(on, queue)
        take_snapshots(on, "both", others)
        publish(on, "both", NEW)
        publish(on, "behind", NEW)

    away.start_ready(RESTART)

    assert archived(away) >= stale
    assert directory(away, "behind") == good
    await_marks("behind", [away])
    add_missing_replicas(away)
    for queue in ("short", "long", "both"):
        assert_all_deliver(brokers, queue, NEW)
    assert_all_deliver(brokers, "behind", OLD + NEW)
