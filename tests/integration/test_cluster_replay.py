"""The replay log of three real members, against what their clients have done and seen."""

import os
import random
import re
import shutil
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import pika
import pytest

from rmqcluster.cluster.core.versions import REPLAY_LOG
from rmqcluster.deploy.demo import node
from rmqcluster.errors import ExitCode
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.replay_ledger import Program
from tests.support.replay_rig import MARK, Phases, await_checkpoints, files_of, peeked, roll_logs, taken
from tests.support.storage_servers import small_disk

pytestmark = [pytest.mark.broker, pytest.mark.timeout(1500)]

MIB = 2**20
CONSUMED = ("acknowledged", "rejected")
FIRST_SEED, SEEDS = int(os.environ.get("FROM", "0")), int(os.environ.get("SEEDS", "10"))
MOVE_LEADERS = """[ra:transfer_leadership(Leader, hd(Members -- [Leader]))
    || Queue <- rabbit_amqqueue:list(<<"untyped">>), {ok, Members, Leader} <- [ra:members(amqqueue:get_pid(Queue))]]."""
HAVE_LEADERS = """lists:all(fun(Queue) -> element(1, ra:members(amqqueue:get_pid(Queue), 1000)) =:= ok end,
    rabbit_amqqueue:list(<<"untyped">>))."""
QUORUM = {"x-queue-type": "quorum"}


@pytest.fixture
def shop(adapting_site):
    await_checkpoints(adapting_site.cluster, 1, 2, 3)
    return adapting_site


def publish(channel, queue, bodies, **properties):
    channel.queue_declare(queue, durable=True, arguments=QUORUM)
    channel.tx_select()
    for start in range(0, len(bodies), 1000):
        for body in bodies[start : start + 1000]:
            channel.basic_publish("", queue, body, pika.BasicProperties(**properties))
        channel.tx_commit()
    return bodies


def bodies_in(shop, queue):
    with shop.connection() as connection:
        return [body for _, body in taken(connection.channel(), queue)]


def consumed(shop, queue, bodies):
    with shop.connection() as connection:
        publish(connection.channel(), queue, bodies)
    assert bodies_in(shop, queue) == bodies
    return bodies


def numbered(count, size_bytes=0):
    return [b"%d " % number + bytes(size_bytes) for number in range(count)]


def assert_fates(cluster, number, program, phases):
    messages, notes = peeked(cluster, number, program.name, "--consumed", *phases.options(0, len(phases.borders) - 2))
    found = [(each["body"].encode(), (each["reason"], phases.of(each["time"]))) for each in messages]
    assert (dict(found), len(found)) == (program.fates, len(program.fates)), notes
    assert "does not show" not in notes


@pytest.mark.ci
def test_what_was_consumed_is_replayed_once_with_its_properties_and_a_mark(shop):
    cluster, phases = shop.cluster, Phases()
    with shop.connection() as connection:
        channel = connection.channel()
        early = publish(channel, "orders", [b"early"])
        assert bodies_in(shop, "orders") == early
        bodies = publish(channel, "orders", numbered(30), message_id="id", priority=3, headers={"kind": "order"})
        phases.end()
        assert bodies_in(shop, "orders") == bodies
        phases.end()
        consumed(shop, "orders", [b"late"])
        words = ("replay", "orders", *phases.options(1, 1), "--yes")

        assert "done: 30 messages" in cluster.ask(2, *words)

        replayed = taken(connection.channel(), "orders")
    assert [body for _, body in replayed] == bodies
    assert {(each.message_id, each.priority, *sorted(each.headers)) for each, _ in replayed} == {
        ("id", 3, "kind", MARK)
    }
    assert "have been replayed" in cluster.cli(3, *words).stderr


@pytest.mark.slow
def test_seeded_programs_through_rolled_logs_elections_a_kill_and_a_lost_disk(shop):
    cluster, rng = shop.cluster, random.Random(FIRST_SEED)
    programs, phases = [Program(seed) for seed in range(FIRST_SEED, FIRST_SEED + SEEDS)], Phases()

    def kill(number):
        cluster.kill(number)
        wait_until(lambda: "true" in cluster.ctl(1, "eval", HAVE_LEADERS), PATIENCE_SECONDS, "all queues have leaders")

    def lose_a_disk():
        kill(3)
        cluster.wipe_disk(3)
        cluster.start(3)

    def play(program):
        with shop.connection() as connection:
            program.play(connection, len(phases.borders) - 1)

    def move_leaders():
        cluster.ctl(1, "eval", MOVE_LEADERS)

    faults = [lambda: roll_logs(cluster), move_leaders, lambda: kill(2), lambda: cluster.start(2)]
    faults += [lambda: (cluster.await_members(), roll_logs(cluster)), lose_a_disk, cluster.await_members]
    with ThreadPoolExecutor(5) as pool:
        for fault in faults:
            list(pool.map(play, programs))
            phases.end()
            fault()

    for program in programs:
        assert_fates(cluster, rng.choice((1, 2, 3)), program, phases)
        first = rng.randrange(len(faults))
        last = rng.randrange(first, len(faults))
        wanted = program.left(CONSUMED, range(first, last + 1))
        done = cluster.cli(1, "replay", program.name, *phases.options(first, last), "--into", "again", "--yes")
        assert (done.returncode == 0) == bool(wanted), done.stderr
        assert not wanted or bodies_in(shop, "again") == wanted
        if purges := [loss for loss in program.losses if program.fates[loss[0]][0] == "purged"]:
            said = cluster.ask(2, "restore", "--queue", program.name, "--into", "undone", "--yes")
            undone = bodies_in(shop, "undone")
            assert undone in program.losses, said
            assert len(undone) >= max(map(len, purges)), said


@pytest.mark.slow
def test_a_killed_replay_goes_on_although_its_files_have_expired_and_its_messages_were_consumed(shop):
    cluster, bodies = shop.cluster, consumed(shop, "many", numbered(30_000, 500))
    words = ("replay", "many", "--since", "1h", "--yes")
    argv = [sys.executable, "-m", "rmqcluster", *words]
    with shop.connection() as connection, subprocess.Popen(argv, env=cluster.environment(1)) as command:
        channel = connection.channel()
        wait_until(
            lambda: channel.queue_declare("many", passive=True).method.message_count, PATIENCE_SECONDS, "a batch"
        )
        command.kill()
    time.sleep(2)
    first = bodies_in(shop, "many")
    with shop.connection() as connection:
        publish(connection.channel(), "many", [b"new"])
    roll_logs(cluster)
    for number in cluster.numbers:
        for path in files_of(cluster, number, "0*"):
            path.unlink()

    assert "half restored" in cluster.cli(2, "replay", "many", "--since", "2h", "--yes").stderr
    assert "continue" in cluster.ask(2, *words)
    assert 0 < len(first) < len(bodies)
    assert bodies_in(shop, "many") == [b"new", *bodies[len(first) :]]
    assert [files_of(cluster, number, "held-*") for number in cluster.numbers] == [[]] * 3


@pytest.mark.slow
def test_damage_on_one_member_is_made_up_for_and_damage_on_all_is_named(shop):
    cluster, phases = shop.cluster, Phases()
    bodies = consumed(shop, "damaged", [b"body number %d." % number for number in range(300)])
    phases.end()
    roll_logs(cluster)

    def spoil(number, body):
        (path,) = (path for path in files_of(cluster, number, "*.wal") if body in path.read_bytes())
        wait_until(lambda: path.stat().st_nlink == 1, PATIENCE_SECONDS, "RabbitMQ has deleted its name")
        with path.open("r+b") as file:
            file.seek(file.read().index(body))
            file.write(b"B")

    for number in cluster.numbers:
        spoil(number, bodies[50 * number])
    messages, notes = peeked(cluster, 1, "damaged", "--consumed", *phases.options(0, 0))
    assert ([each["body"].encode() for each in messages], "does not show" in notes) == (bodies, False)

    for number in (2, 3):
        spoil(number, bodies[50])
    messages, notes = peeked(cluster, 1, "damaged", "--consumed", *phases.options(0, 0))
    assert {each["body"].encode() for each in messages} <= {*bodies} - {bodies[50]}
    assert "the replay log does not show what has left damaged from" in notes or "out of reach are 1 more" in notes


@pytest.mark.slow
def test_messages_that_have_waited_or_were_held_for_long_are_found_although_a_rebuilt_member_has_a_few_entries(shop):
    cluster = shop.cluster
    with shop.connection() as connection:
        bodies = publish(connection.channel(), "waited", numbered(3000))
        for _ in range(2):
            roll_logs(cluster)
            bodies += publish(connection.channel(), "waited", numbered(20_000, 2000))
    time.sleep(5)
    phases = Phases()
    with shop.connection() as connection:
        holder = connection.channel()
        held, _, _ = holder.basic_get("waited")
        assert bodies_in(shop, "waited") == bodies[1:]
        phases.end()
        for _ in range(3):
            connection.sleep(3)
            consumed(shop, "waited", numbered(10_000))
            roll_logs(cluster)
        holder.basic_ack(held.delivery_tag)
    cluster.kill(3)
    cluster.wipe_disk(3)
    cluster.start(3)
    cluster.await_members()
    await_checkpoints(cluster, 3)
    time.sleep(10)

    said = cluster.ask(1, "replay", "waited", *phases.options(0, 0), "--plan")

    assert (f"has {len(bodies):,} messages" in said, "note:" in said) == (True, False), said


@pytest.mark.slow
def test_restores_and_replays_know_what_the_others_have_brought_back(shop):
    cluster, losses = shop.cluster, [numbered(200), [b"soon"] * 30]
    undo, replay = ("restore", "--queue", "near", "--yes"), ("replay", "near", "--reason", "purged", "--yes")

    def lose(bodies):
        with shop.connection() as connection:
            publish(connection.channel(), "near", bodies)
            connection.channel().queue_purge("near")

    for bodies in losses:
        lose(bodies)
    assert "with 30 messages. For those, type this command again" in cluster.ask(1, *undo)
    cluster.ask(1, *undo)
    assert bodies_in(shop, "near") == losses[0] + losses[1]
    assert "restored before" in cluster.cli(1, *undo).stderr
    assert "replayed or restored to near before" in cluster.cli(1, *replay, "--since", "1h").stderr

    phases = Phases()
    lose([b"last"])
    phases.end()
    cluster.ask(1, *replay, *phases.options(0, 0))
    assert "restored before" in cluster.cli(1, *undo).stderr
    cluster.ask(1, *undo, "--add")
    assert bodies_in(shop, "near") == [b"last"] * 2
    assert "does not show" in cluster.cli(1, *replay, "--since", "3h", "--until", "2h").stderr


@pytest.mark.slow
def test_the_time_of_a_loss_chooses_that_one_and_undoes_it_exactly_once(shop):
    cluster = shop.cluster
    with shop.connection() as connection:
        channel = connection.channel()
        publish(channel, "timed", numbered(200))
        channel.queue_purge("timed")
        connection.sleep(1)
        publish(channel, "timed", [b"small"])
    cluster.ask(1, "purge", "timed", "--yes", "--no-point")
    (at,) = re.findall(r"purged .*at (\S+ \S+) UTC, with 1 ", cluster.ask(1, "restore", "--queue", "timed", "--plan"))
    undo = ("restore", "--queue", "timed", "--at", f"{at}Z", "--yes")

    assert "Just those messages come back" in cluster.ask(1, *undo)

    assert bodies_in(shop, "timed") == [b"small"]
    assert "restored before" in cluster.cli(1, *undo).stderr


@pytest.mark.slow
def test_a_replay_that_lacks_what_a_stopped_member_may_have_waits_for_that_or_for_consent(shop):
    cluster, phases = shop.cluster, Phases()
    early = consumed(shop, "halves", numbered(20))
    phases.end()
    roll_logs(cluster)
    for number in (1, 2):
        wait_until(
            lambda at=number: files_of(cluster, at, "*.wal")[-2].stat().st_nlink == 1, PATIENCE_SECONDS, "a roll"
        )
        for path in [*files_of(cluster, number, "*.wal")[:-1], *files_of(cluster, number, "*.checkpoints")]:
            path.unlink()
    await_checkpoints(cluster, 1, 2)
    phases.end()
    late = consumed(shop, "halves", [b"late"])
    phases.end()
    cluster.kill(3)
    words = ("replay", "halves", "--yes", "--into", "whole")

    refused = cluster.cli(1, *words, *phases.options(0, 2))
    assert (refused.returncode, "--partial" in refused.stderr) == (ExitCode.DEGRADED, True), refused.stdout
    cluster.ask(1, *words, *phases.options(0, 2), "--partial")
    cluster.start(3)
    cluster.await_members()
    wait_until(lambda: cluster.cli(1, *words, *phases.options(0, 0)).returncode == 0, PATIENCE_SECONDS, "the rest")

    assert bodies_in(shop, "whole") == late + early


@pytest.mark.slow
def test_a_message_that_a_channel_has_sent_twice_is_found_once(shop):
    send = """
        {ok, Queue} = rabbit_amqqueue:lookup(rabbit_misc:r(<<"untyped">>, queue, <<"twice">>)),
        Message = rabbit_basic:message(rabbit_misc:r(<<"untyped">>, exchange, <<>>), <<"twice">>, [], <<"once">>),
        {ok, _, Leader} = ra:members(amqqueue:get_pid(Queue)),
        [ra:pipeline_command(Leader, rabbit_fifo:make_enqueue(self(), Number, mc:prepare(store, Message)), Number)
            || Number <- [1, 1, 3]],
        timer:sleep(500).
    """
    with shop.connection() as connection:
        publish(connection.channel(), "twice", [])
    shop.cluster.ctl(1, "eval", send)

    assert bodies_in(shop, "twice") == [b"once"]
    assert [each["body"] for each in peeked(shop.cluster, 1, "twice", "--consumed")[0]] == ["once"]


@pytest.mark.slow
def test_one_command_tells_what_became_of_a_message_also_after_its_queue_is_deleted(shop):
    cluster = shop.cluster
    with shop.connection() as connection:
        channel = connection.channel()
        for number in range(4):
            publish(channel, "sought", [b"%d" % number], message_id=f"id-{number}", headers={"order": 4710 + number})
        connection.channel().basic_get("sought", auto_ack=True)

        def fates(*words):
            return [(each["body"], each["reason"]) for each in peeked(cluster, 2, "sought", *words)[0]]

        assert fates("--message-id", "id-0") == [("0", "acknowledged")]
        assert fates("--header", "order=4711", "--routing-key", "sought") == [("1", "waiting")]
        assert fates("--routing-key", "other") == []
        channel.queue_delete("sought")
        assert fates("--header", "order=4713") == [("3", "deleted")]

    refused = cluster.cli(1, "replay", "sought", "--since", "1h", "--reason", "deleted", "--yes")
    assert (refused.returncode, "--into sought" in refused.stderr) == (ExitCode.DEGRADED, True)
    cluster.ask(1, "replay", "sought", "--since", "1h", "--reason", "deleted", "--into", "sought", "--yes")
    assert bodies_in(shop, "sought") == [b"1", b"2", b"3"]


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "advice"), [("stream", "x-stream-offset"), ("classic", "convert --plan")])
def test_another_type_of_queue_gets_advice(shop, kind, advice):
    shop.channel().queue_declare(kind, durable=True, arguments={"x-queue-type": kind})

    assert advice in shop.cluster.cli(1, "replay", kind, "--since", "1h").stderr


@pytest.mark.slow
def test_erasing_leaves_no_consumed_message_in_the_replay_log_which_then_goes_on(shop):
    cluster = shop.cluster
    consumed(shop, "private", [b"a secret to forget"])

    assert "erased" in cluster.ask(1, "replay", "--erase", "--yes")

    files = [path for number in cluster.numbers for path in files_of(cluster, number)]
    assert not any(b"a secret to forget" in path.read_bytes() for path in files)
    await_checkpoints(cluster, 1, 2, 3)
    consumed(shop, "private", [b"later"])
    messages, notes = peeked(cluster, 2, "private", "--consumed")
    assert ([each["body"] for each in messages], "does not show" in notes) == (["later"], True)


@pytest.mark.slow
def test_a_flood_of_ten_times_its_room_raises_no_alarm_and_a_disk_that_fills_loses_it_first(make_cluster):
    if os.geteuid() != 0:
        pytest.skip("mounting a small volume needs root")
    cluster, room_bytes = make_cluster(1), 100 * MIB
    node.prepare(cluster.demo, cluster.demo.node(1), cluster.owner)
    settings = f"disk_free_limit.absolute = {2 * room_bytes}\nraft.wal_max_size_bytes = {32 * MIB}\n"
    with (cluster.demo.directory / "rabbitmq.conf").open("a") as file:
        file.write(settings)
    cluster.mnesia(1).rmdir()
    with small_disk(cluster.mnesia(1), 10 * room_bytes):
        os.chown(cluster.mnesia(1), cluster.owner.uid, cluster.owner.gid)
        cluster.mnesia(1).chmod(0o755)
        cluster.form()

        def kept_bytes():
            return sum(path.stat().st_size for path in files_of(cluster, 1, "*.wal") if path.stat().st_nlink == 1)

        with cluster.channel(1) as channel:
            if not REPLAY_LOG.works_on(cluster.row(1)["version"]):
                pytest.skip("this needs RabbitMQ 4.3")
            channel.queue_declare("flood", durable=True, arguments=QUORUM)
            for _ in range(10 * room_bytes // MIB):
                channel.basic_publish("", "flood", bytes(MIB))
                channel.basic_get("flood", auto_ack=True)
        wait_until(lambda: room_bytes / 2 < kept_bytes() <= room_bytes, PATIENCE_SECONDS, "it fills its room")

        with (cluster.mnesia(1) / "other").open("wb", buffering=0) as other:
            while shutil.disk_usage(cluster.mnesia(1)).free > 2.5 * room_bytes:
                other.write(bytes(10 * MIB))
                time.sleep(0.2)
        assert (kept_bytes(), cluster.logged(1, "resource limit alarm set")) == (0, False)
        wait_until(lambda: "its disk has no room" in cluster.cli(1, "status").stdout, PATIENCE_SECONDS, "it is named")
        cluster.kill()
