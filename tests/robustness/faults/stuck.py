"""A part of a running broker is down: a vhost, a replica or a listener. The validator sees that no broker restarts."""

import re
import shlex
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import pika

from rmqcluster.base.retry import Retry
from rmqcluster.broker.erlang import as_json
from rmqcluster.client import Servers
from rmqcluster.client.federation import look_at
from rmqcluster.client.topology import through_any
from rmqcluster.cluster.core import repairs
from rmqcluster.cluster.core.remarks import Code
from tests.robustness.scene import Scene
from tests.support.common import PATIENCE_SECONDS, wait_until

BODIES = [b"message %d of a stuck part" % number for number in range(50)]
GIVE_UP_SECONDS = 300.0
GARBLED_NAME = "msg_store_persistent/garbled.rdq"  # RabbitMQ itself copes with a damaged `recovery.dets` or `.config`
AMQP_LISTENER = "hd([{acceptor, Ip, Port} || {_, _, amqp, _, Ip, Port, _} <- rabbit_networking:node_listeners(node())])"
# Again and again, until the supervisor of the process gives up.
KILL = "[begin catch exit(%s, kill), timer:sleep(%d) end || _ <- lists:seq(1, 30)]"
# For five minutes after its boot, a broker starts vhosts by itself.
NO_RECONCILIATION = "erpc:multicall([node() | nodes()], rabbit_vhosts, disable_reconciliation, [])"


def b30_a_vhost_is_down(scene: Scene) -> None:
    node = scene.any_but()
    with _vhost(scene, node, "down") as member:
        _publish(member, "classic", "classic")
        _crash_vhost(scene, node, member)
        with _repaired(scene, "done"):
            _await_status(scene, "clients are REFUSED")
        _consume(member, "classic")


def b30_the_files_of_a_vhost_are_damaged(scene: Scene) -> None:
    """The tries are bounded even though the lease moves, and the command in the status works."""
    holder = scene.lease_holder()
    node = scene.any_but(holder)
    with _vhost(scene, node, "damaged") as member:
        _publish(member, "classic", "classic")
        _publish(member, "quorum", "quorum")
        directory = _directory(scene, node, f"rabbit_vhost:msg_store_dir_path({as_json(member.listed[0].vhost)})")
        (directory / GARBLED_NAME).write_bytes(b"damaged")
        _crash_vhost(scene, node, member)
        wait_until(lambda: _outcomes(scene), PATIENCE_SECONDS, "the monitor tries a repair")
        scene.kill(holder)
        wait_until(lambda: scene.lease_holder() != holder, PATIENCE_SECONDS, "the lease moves")
        assert "clients OK" not in _await_status(scene, "clients are REFUSED")
        scene.driver.start(holder)

        status = _await_status(scene, "last resort")
        assert _outcomes(scene) == ["failed"] * repairs.TRIES_MAX
        scene.driver.rabbitmqctl(node, *shlex.split(re.search(rf"rabbitmqctl -n {node} (eval '.*?')", status)[1]))
        [kept] = directory.parent.glob(f"{directory.name}.kept-*")
        assert (kept / GARBLED_NAME).read_bytes() == b"damaged"
        _consume(member, "quorum")
        _publish(member, "classic", "classic")
        _consume(member, "classic")


def b31_a_replica_is_stopped(scene: Scene) -> None:
    server = _flushed_queue(scene, "stopped", node := scene.any_but())
    _evaluate(scene, node, f"ok = ra:stop_server(quorum_queues, {server})")
    with _repaired(scene, "done"):
        scene.goes_on()
    _consume_from(scene, node, server, "stopped")


def b31_most_replicas_are_killed(scene: Scene) -> None:
    nodes = scene.others(scene.any_but())
    server = _flushed_queue(scene, "killed", nodes[0])
    scene.ask("pause")  # so that one inspection finds both
    for node in nodes:
        _evaluate(scene, node, KILL % (f"whereis(element(1, {server}))", 50))
    scene.ask("resume")
    with _repaired(scene, "done"):
        scene.goes_on()
    _consume_from(scene, nodes[0], server, "killed")


def b32_a_replicas_segment_is_damaged(scene: Scene) -> None:
    _assert_rebuilt(scene, "flipped", "*.segment", lambda content: content.replace(BODIES[9], BODIES[8]))


def b32_a_replicas_segment_has_lost_its_entries(scene: Scene) -> None:
    """Only the header is left, so Ra starts the replica with a shorter log."""
    _assert_rebuilt(scene, "shortened", "*.segment", lambda content: content[:8].ljust(len(content), b"\0"))


def b32_a_replicas_config_is_zeroed(scene: Scene) -> None:
    _assert_rebuilt(scene, "zeroed", "config", lambda content: bytes(len(content)))


def b32_most_replicas_cannot_start(scene: Scene) -> None:
    """None is rebuilt, and the command in the status works once the cause is gone."""
    nodes = scene.others(scene.any_but())
    server = _flushed_queue(scene, "common", nodes[0])
    files = [_replica_directory(scene, node, server) / "config" for node in nodes]
    contents = [file.read_bytes() for file in files]
    for node, file in zip(nodes, files, strict=True):
        file.write_bytes(b"damaged")
        _evaluate(scene, node, f"ok = ra:stop_server(quorum_queues, {server})")

    assert "common cause" in _await_status(scene, repairs.START_REPLICAS)
    assert set(_outcomes(scene)) == {"failed"}
    for node, file, content in zip(nodes, files, contents, strict=True):
        file.write_bytes(content)
        scene.driver.rabbitmqctl(node, "eval", repairs.START_REPLICAS)
    _consume_from(scene, nodes[0], server, "common")


def b33_a_listener_dies(scene: Scene) -> None:
    member = _member(scene, node := scene.any_but())
    listener = f"ranch_server:get_listener_sup({AMQP_LISTENER})"
    _evaluate(scene, node, KILL % (listener, 100))
    assert look_at(member)[0].trouble
    with _repaired(scene, "done"):
        _await_status(scene, "clients are REFUSED")
    assert not look_at(member)[0].trouble


def b33_the_shovels_stop_on_every_member(scene: Scene) -> None:
    """They end as they do when Khepri is silent after a network cut. Each shovel then runs again, and only once."""
    stop = "[rabbit_shovel_dyn_worker_sup_sup, shutdown, 30000]"
    _evaluate(scene, node := scene.any_but(), f"[rpc:call(N, gen_server, stop, {stop}) || N <- [node() | nodes()]]")
    source = 'element(2, rabbit_amqqueue:lookup(rabbit_misc:r(<<"shop">>, queue, <<"shovel.in">>)))'

    def await_shovels(count: int) -> None:
        consumers = f"length(rabbit_amqqueue:consumers({source}))"
        wait_until(lambda: _evaluate(scene, node, consumers) == str(count), PATIENCE_SECONDS, f"{count} shovels run")

    with _repaired(scene, "done"):
        await_shovels(0)
    await_shovels(1)
    assert _evaluate(scene, node, "length(mirrored_supervisor:which_children(rabbit_shovel_dyn_worker_sup_sup))") == "1"


def b33_parts_are_stopped_on_purpose(scene: Scene) -> None:
    """A drained member has no fault, and a suspended listener is only reported."""
    drained = scene.any_but()
    suspended = scene.any_but(drained)
    scene.ask("drain", drained, "--yes")
    _evaluate(scene, suspended, f"ok = ranch:suspend_listener({AMQP_LISTENER})")
    assert "clients OK" not in _await_status(scene, "resume_listeners")
    time.sleep(2 * repairs.RETRY_SECONDS)  # in which nothing must happen
    assert not _outcomes(scene)
    scene.driver.rabbitmqctl(suspended, "resume_listeners")
    scene.ask("revive", drained)


def _assert_rebuilt(scene: Scene, queue: str, pattern: str, damage: Callable[[bytes], bytes]) -> None:
    server = _flushed_queue(scene, queue, node := scene.any_but())
    directory = _replica_directory(scene, node, server)
    [file] = wait_until(lambda: list(directory.glob(pattern)), PATIENCE_SECONDS, "the file is written")
    _evaluate(scene, node, f"ok = ra:stop_server(quorum_queues, {server})")
    file.write_bytes(damaged := damage(file.read_bytes()))
    with _repaired(scene, "failed", "done"):
        scene.goes_on()
    kept = scene.driver.data_directory(node) / node / "kept-replicas" / directory.name
    assert (kept / file.name).read_bytes() == damaged
    assert _replica_directory(scene, node, server) != directory
    _consume_from(scene, node, server, queue)


@contextmanager
def _repaired(scene: Scene, *outcomes: str) -> Iterator[None]:
    began = time.monotonic()
    yield
    wait_until(lambda: "done" in _outcomes(scene), PATIENCE_SECONDS, "a repair succeeds")
    print(f"repaired after {time.monotonic() - began:.0f} s")
    assert _outcomes(scene) == list(outcomes)


def _outcomes(scene: Scene) -> list[str]:
    return [event["kind"] for event in scene.seen.events(scene.began) if event["code"] == Code.REPAIR]


def _await_status(scene: Scene, words: str) -> str:
    status = ""

    def is_missing() -> bool:
        nonlocal status
        status = " ".join(scene.driver.run("status").stdout.split())
        return words not in status

    assert not Retry(GIVE_UP_SECONDS, 2.0).until_gone(is_missing), f"never {words!r} in: {status}"
    print(status)
    assert "DEGRADED" in status
    return status


@contextmanager
def _vhost(scene: Scene, node: str, name: str) -> Iterator[Servers]:
    vhost, member = f'{name} "it\'s" ü', _member(scene, node)
    names = f"[VHost, User] = {as_json([vhost, member.listed[0].user])}"
    permit = 'All = <<".*">>, rabbit_auth_backend_internal:set_permissions(User, VHost, All, All, All, User)'
    _evaluate(scene, node, f"{names}, rabbit_vhost:add(VHost, User), {permit}")
    yield member.with_servers([replace(member.listed[0], vhost=vhost)])
    _evaluate(scene, node, f"{names}, ok = rabbit_vhost:delete(VHost, User)")


def _crash_vhost(scene: Scene, node: str, member: Servers) -> None:
    """Kill its store until RabbitMQ gives up. A kill during the recovery could leave the vhost hanging instead."""
    vhost = as_json(member.listed[0].vhost)
    has_recovered = f"rabbit_vhost_sup_sup:is_vhost_alive({vhost})"
    store = f"{has_recovered} andalso rabbit_vhost_msg_store:vhost_store_pid({vhost}, msg_store_persistent)"
    crash = f"{NO_RECONCILIATION}, {KILL % (store, 200)}, element(1, rabbit_vhost_sup_sup:get_vhost_sup({vhost}))"
    wait_until(lambda: _evaluate(scene, node, crash) == "error", PATIENCE_SECONDS, "RabbitMQ gives up")
    assert look_at(member)[0].trouble


def _flushed_queue(scene: Scene, queue: str, node: str) -> str:
    """Fill a quorum queue whose messages `node` has in a segment. Returns the expression for a broker's own replica."""
    servers = scene.driver.servers()
    _publish(servers, queue, "quorum")
    _evaluate(scene, node, "ra_log_wal:force_roll_over(ra_log_wal)")
    resource = f"rabbit_misc:r({as_json(servers.listed[0].vhost)}, queue, {as_json(queue)})"
    return f"{{element(1, amqqueue:get_pid(element(2, rabbit_amqqueue:lookup({resource})))), node()}}"


def _replica_directory(scene: Scene, node: str, server: str) -> Path:
    uid = f"ra_directory:uid_of(quorum_queues, element(1, {server}))"
    return _directory(scene, node, f"ra_env:server_data_dir(quorum_queues, {uid})")


def _directory(scene: Scene, node: str, expression: str) -> Path:
    return Path(_evaluate(scene, node, f"unicode:characters_to_list({expression})").strip('"'))


def _consume_from(scene: Scene, node: str, server: str, queue: str) -> None:
    """Make the replica on `node` the leader, so that the messages come from its log."""
    lead = f"Me = {server}, catch ra:transfer_leadership(Me, Me), catch element(3, ra:members(Me)) =:= Me"
    wait_until(lambda: _evaluate(scene, node, lead) == "true", PATIENCE_SECONDS, "the replica leads")
    _consume(_member(scene, node), queue)


def _publish(servers: Servers, queue: str, kind: str) -> None:
    def publish(channel) -> None:
        arguments = {"x-queue-type": kind, "x-queue-leader-locator": "client-local"}
        channel.queue_declare(queue, durable=True, arguments=arguments)
        channel.confirm_delivery()
        for body in BODIES:
            channel.basic_publish("", queue, body, pika.BasicProperties(delivery_mode=2))

    through_any(servers, publish, "the messages were not published")


def _consume(servers: Servers, queue: str) -> None:
    def consume(channel) -> None:
        assert [channel.basic_get(queue)[2] for _ in BODIES] == BODIES
        channel.queue_delete(queue)

    through_any(servers, consume, "the messages were not read")


def _member(scene: Scene, node: str) -> Servers:
    servers = scene.driver.servers()
    return servers.with_servers([servers.listed[scene.nodes.index(node)]])


def _evaluate(scene: Scene, node: str, expression: str) -> str:
    return scene.driver.rabbitmqctl(node, "eval", f"{expression}.").strip()
