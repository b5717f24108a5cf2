"""A formed cluster: what it is, what is in it, and how it outlives crashes. The tests share one, in this order."""

import io
import json
import tarfile
from pathlib import Path

import pika
import pytest

from rmqcluster.base.config.settings import Account, Rights, Secret
from rmqcluster.cli.main import run
from rmqcluster.client.round_trip import ClientFailed, RoundTrip
from rmqcluster.cluster.status.format import short_name
from rmqcluster.deploy.demo.layout import shipped
from tests.support.clusters.cluster import TTL_SECONDS, Cluster, drain, get_message, publish_confirmed
from tests.support.common import PATIENCE_SECONDS, wait_until

QUEUES = {one["name"] for one in json.loads(shipped("definitions.json"))["queues"]}


@pytest.fixture(autouse=True)
def whole(formed: Cluster) -> None:
    """Every test begins with three members."""
    formed.heal()


def test_one_identity_everywhere(formed: Cluster) -> None:
    """Nodes started together are one cluster: one id on all disks, in all reports and in all brokers."""
    formed.assert_one()
    assert {(formed.marker(number) or {})["stage"] for number in formed.numbers} == {"member"}


def test_redis_says_who_is_there(formed: Cluster) -> None:
    """The keys that people read name all members, one of them as master, and a heartbeat for each that ends."""
    names = {formed.name(number) for number in formed.numbers}
    found = formed.redis_dump()
    assert found["members"] == names
    assert found["heartbeats"] == names
    assert found["master"] in names
    with formed.redis() as client:
        left = client.ttl(f"rabbitmq:node:{formed.name(1)}:heartbeat")
    assert 0 <= left <= TTL_SECONDS


def test_accounts(formed: Cluster) -> None:
    """The accounts of the settings are there with their tags and permissions; guest is not."""
    users = {user["name"]: user for user in formed.api(2, "/api/users")[1]}
    assert set(users) == {*("admin", "scheduler", "worker1", "worker2", "worker3", "app1", "rmqcluster-monitor")}
    assert users["admin"]["tags"] == ["administrator", "rmqcluster"]
    assert users["worker1"]["tags"] == ["worker", "rmqcluster"]
    permissions = {one["user"]: one for one in formed.api(3, "/api/permissions")[1] if one["vhost"] == "/fog"}
    worker = permissions["worker2"]
    assert (worker["configure"], worker["write"], worker["read"]) == (
        "^$",
        r"^(results|metrics)\.topic$",
        r"^tasks\.(?!direct$)",
    )
    assert formed.api(1, "/api/whoami", "guest", "guest")[0] == 401
    with pytest.raises(pika.exceptions.AMQPConnectionError), formed.channel(1, "guest", "guest"):
        pass


def test_a_worker_may_do_its_work_and_nothing_else(formed: Cluster) -> None:
    """A worker publishes results, reads tasks and may empty their queues; it neither declares nor publishes tasks."""
    password = formed.secret("worker")
    with formed.channel(1, "worker1", password) as channel:
        channel.basic_publish("results.topic", "results.success.job", b"done", mandatory=True)
        assert channel.basic_get("tasks.normal", auto_ack=True)[0] is None
        channel.queue_purge("tasks.normal")
        with pytest.raises(pika.exceptions.ChannelClosedByBroker, match="ACCESS_REFUSED"):
            channel.queue_declare("tasks.mine", durable=True)
    refused = pytest.raises(pika.exceptions.ChannelClosedByBroker, match="ACCESS_REFUSED")
    with formed.channel(1, "worker1", password) as channel, refused:
        channel.basic_publish("tasks.direct", "normal", b"job", mandatory=True)
    with formed.channel(2) as channel:
        channel.queue_purge("results.success")


def test_topology(formed: Cluster) -> None:
    """Exchanges, quorum queues with a replica on each member, and bindings are as defined."""
    exchanges = {one["name"]: one["type"] for one in formed.api(1, "/api/exchanges/%2Ffog")[1]}
    wanted = {"tasks.direct": "direct", "results.topic": "topic", "metrics.topic": "topic", "dlx": "topic"}
    assert exchanges.items() >= (wanted | {"system.fanout": "fanout"}).items()
    queues = {one["name"]: one for one in formed.api(1, "/api/queues/%2Ffog")[1]}
    assert set(queues) == QUEUES
    names = {formed.name(number) for number in formed.numbers}
    assert all(set(one["members"]) == names for one in queues.values())
    arguments = queues["tasks.normal"]["arguments"]
    assert arguments["x-max-length"] == 10_000
    assert arguments["x-overflow"] == "reject-publish"
    assert arguments["x-delivery-limit"] == 3
    assert arguments["x-dead-letter-routing-key"] == "tasks.normal.failed"
    bindings = {
        (one["source"], one["routing_key"], one["destination"])
        for one in formed.api(1, "/api/bindings/%2Ffog")[1]
        if one["source"]
    }
    assert ("dlx", "#", "dlq") in bindings
    assert ("tasks.direct", "high_priority", "tasks.high_priority") in bindings


def test_a_rejected_task_ends_in_the_dead_letter_queue(formed: Cluster) -> None:
    """A task that is rejected is found in `dlq`, with the name of its queue as routing key."""
    with formed.channel(1) as channel:
        channel.basic_publish("tasks.direct", "low_priority", b"bad", mandatory=True)
        got = wait_until(lambda: get_message(channel, "tasks.low_priority"), PATIENCE_SECONDS, "the task arrives")
        channel.basic_reject(got[0].delivery_tag, requeue=False)
        dead = wait_until(lambda: get_message(channel, "dlq"), PATIENCE_SECONDS, "the rejected task is in dlq")
        assert dead[0].routing_key == "tasks.low_priority.failed"
        channel.basic_ack(dead[0].delivery_tag)


@pytest.mark.proves("L2")
def test_b7_a_crashed_broker_is_restarted_in_place(formed: Cluster) -> None:
    """kill -9 of a broker is noticed and booted again by the same supervisor, without a reset."""
    number = 1
    supervisor, broker = formed.supervisor_pid(number), formed.broker_pid(number)
    marker = formed.marker(number)
    formed.kill_broker(number)
    wait_until(lambda: formed.logged(number, "the broker exited"), PATIENCE_SECONDS, "the crash is told")
    wait_until(
        lambda: formed.has_broker(number) and formed.broker_pid(number) != broker,
        PATIENCE_SECONDS,
        "a new broker boots",
    )
    formed.await_members()
    assert formed.supervisor_pid(number) == supervisor
    assert (formed.marker(number) or {})["cluster_id"] == (marker or {})["cluster_id"]


@pytest.mark.slow
def test_e8_confirmed_messages_survive_the_loss_of_the_master(formed: Cluster) -> None:
    """It is killed while messages are confirmed elsewhere: none is lost, labels move, and it comes back."""
    lost = formed.redis_dump()["master"]
    number = next(number for number in formed.numbers if formed.name(number) == lost)
    other = number % 3 + 1
    bodies = [f"{number} {when} {i}".encode() for when in ("before", "during") for i in range(5)]
    publish_confirmed(formed, number, bodies[:5])
    formed.kill(number)
    publish_confirmed(formed, other, bodies[5:])
    wait_until(
        lambda: lost not in formed.redis_dump()["members"] and formed.redis_dump()["master"] not in (lost, None),
        TTL_SECONDS + 5,
        "the labels move away from the lost node",
    )
    wait_until(
        lambda: (row := formed.row(number, by=other)) and (row["registered"], row["running"]) == (False, False),
        5,
        "the others report it lost",
    )

    formed.start(number)
    formed.await_members()
    with formed.channel(number) as channel:
        assert sorted(drain(channel, "tasks.normal")) == sorted(bodies)


@pytest.mark.slow
def test_a9_a_fast_restart_is_not_a_twin(formed: Cluster) -> None:
    """Killed and started again within the TTL, a node takes its own name back and is a member again."""
    before = formed.broker_pid(2)
    formed.kill(2)
    formed.start(2)
    wait_until(lambda: formed.has_broker(2), PATIENCE_SECONDS, "its broker runs again")
    formed.await_members()
    assert formed.broker_pid(2) != before
    assert not formed.logged(2, "another instance sends heartbeats")


@pytest.mark.slow
def test_a_changed_password_is_applied_on_the_next_start(formed: Cluster) -> None:
    """A new password in the settings of all members is the one that works after they were started again."""
    old, told = formed.secret("worker"), len(formed.history("provision"))
    formed.demo.secret_file("worker").write_text("another-password-1\n")
    formed.terminate()
    assert [formed.exit_code(number) for number in formed.numbers] == [0, 0, 0]
    formed.start()
    formed.await_members()
    wait_until(lambda: _may_enter(formed, "another-password-1"), PATIENCE_SECONDS, "the new password works")
    assert not _may_enter(formed, old)
    wait_until(lambda: len(formed.history("provision")) > told, PATIENCE_SECONDS, "all of it is provisioned")


@pytest.mark.slow
def test_the_same_content_is_not_provisioned_again(formed: Cluster) -> None:
    """A restart with unchanged settings writes nothing into the brokers: password hashes stay the same."""
    before = {user["name"]: user["password_hash"] for user in formed.api(1, "/api/users")[1]}
    formed.terminate(1)
    assert formed.exit_code(1) == 0
    formed.start(1)
    formed.await_members()
    assert {user["name"]: user["password_hash"] for user in formed.api(1, "/api/users")[1]} == before


def test_no_secret_shows(formed: Cluster) -> None:
    """Neither command lines, nor the brokers' environment, nor logs, nor Redis hold a password or the cookie."""
    secrets = [formed.secret(name) for name in ("cookie", "redis", "admin", "worker")]
    with formed.redis() as client:
        keys = [key for key in client.scan_iter("*") if client.type(key) in ("string", "hash", "set")]
        held = [client.get(key) for key in keys if client.type(key) == "string"]
        held += [str(client.hgetall(key)) for key in keys if client.type(key) == "hash"]
    shown = formed.process_text() + "\n".join(str(value) for value in held)
    shown += "\n".join("\n".join(formed.log(number, 5000)) for number in formed.numbers)
    assert f"RABBITMQ_NODENAME={formed.name(1)}" in shown
    assert not [secret for secret in secrets if secret in shown]


def _may_enter(cluster: Cluster, password: str) -> bool:
    try:
        with cluster.channel(1, "worker1", password):
            return True
    except pika.exceptions.ProbableAuthenticationError:
        return False


def test_doctor_proves_that_a_client_can_work(formed: Cluster) -> None:
    """A confirmed message goes there and back and leaves nothing; what an account cannot do is said with its fix."""
    queues = {queue["name"] for queue in formed.api(1, "/api/queues")[1]}
    said = formed.cli(1, "doctor", "--connect").stdout
    assert "connection limits: no account has one" in said
    assert "OK       client: admin at 127.0.0.1:" in said
    assert "came back" in said
    report = formed.cli(2, "doctor", "--connect", "--account", "app1", "--json").stdout
    assert "virtual host app1: a confirmed message went through a quorum queue and came back" in report
    said = formed.cli(2, "doctor", "--connect", "--account", "worker1").stdout
    assert "could not declare a quorum queue: the broker refused it" in said
    assert "a worker's may not declare" in said
    said = formed.cli(3, "doctor", "--connect", "--at", "127.0.0.1:1").stdout
    assert "could not connect: no broker answers there" in said
    port = formed.demo.node(1).amqp_port
    with pytest.raises(ClientFailed, match="could not connect: the broker does not accept this name and password"):
        RoundTrip("127.0.0.1", port, "/fog", Account("admin", Secret("wrong"), Rights.ADMINISTRATOR)).check()
    with pytest.raises(ClientFailed, match=r"could not connect: .* no rights in this virtual host"):
        RoundTrip(
            "127.0.0.1", port, "/none", Account("admin", Secret(formed.secret("admin")), Rights.ADMINISTRATOR)
        ).check()
    assert {queue["name"] for queue in formed.api(1, "/api/queues")[1]} == queues


@pytest.mark.slow
def test_queues_are_shown_with_what_is_wrong(formed: Cluster) -> None:
    """Each is listed by any running broker; while a member is away, those with a replica there say so."""
    name = formed.name(3)

    def found(*options: str) -> dict[str, str]:
        said = formed.cli(1, "queues", "--json", *options).stdout
        return {one["name"]: one["problem"] for one in json.loads(said)}

    assert found().keys() >= QUEUES
    formed.kill(3)
    away = f"no replica runs on {short_name(name)}"
    wait_until(lambda: found("--problems").get("dlq") == away, PATIENCE_SECONDS, f"{away!r} is said")
    assert away in formed.cli(2, "queues").stdout


@pytest.mark.ci
def test_a_bundle_shows_everything_but_secrets(formed: Cluster, tmp_path: Path) -> None:
    """Each part has its answer, and none of the cluster's secrets is in any."""
    file = tmp_path / "found.tar.gz"
    assert formed.cli(1, "bundle", str(file)).returncode == 0
    with tarfile.open(file) as archive:
        found = {one.name: (archive.extractfile(one) or io.BytesIO()).read().decode() for one in archive}
    assert json.loads(found["rmqcluster/status.json"])["verdict"]
    assert "tasks.normal" in found["rmqcluster/queues.txt"]
    assert formed.name(1) in found["rmqcluster/settings.txt"]
    secrets = [one.read_text().strip() for one in formed.demo.secret_file("admin").parent.iterdir()]
    assert len(secrets) > 3
    assert not [one for one in secrets if any(one in text for text in found.values())]
    assert "cannot be written" in formed.cli(1, "bundle", str(file)).stderr


def test_the_logs_of_all_members_are_read_as_one(
    formed: Cluster, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Supervisors and brokers, in the order of time; only those of one member if it is named."""
    monkeypatch.setenv("DEMO_DIR", str(formed.demo.directory))
    found = []
    for chosen in ((), ("--member", "2")):
        assert run(["--demo", "logs", "--since", "2h", "--json", *chosen]) == 0
        found.append(json.loads(capsys.readouterr().out))
    times = [line["at"] for line in found[0]]

    assert times == sorted(times)
    assert {(line["member"], line["level"]) for line in found[0]} >= {
        (formed.name(number), level) for number in formed.numbers for level in (None, "info")
    }
    assert {line["member"] for line in found[1]} == {formed.name(2)}


def test_an_application_has_its_own_queues_and_the_bus(formed: Cluster) -> None:
    """It declares, binds and removes what bears its name, hears the fanout, and reaches nothing else."""
    password = formed.secret("application")
    with formed.channel(1, "app1", password) as channel:
        channel.queue_declare("bus.app1.here", exclusive=True)
        channel.queue_bind("bus.app1.here", "system.fanout")
        channel.basic_publish("system.fanout", "", b"hello", mandatory=True)
        assert (
            wait_until(lambda: get_message(channel, "bus.app1.here"), PATIENCE_SECONDS, "the greeting arrives")[2]
            == b"hello"
        )
        channel.queue_declare("app1.orders", durable=True, arguments={"x-queue-type": "quorum"})
        channel.queue_delete("app1.orders")
    refused = pytest.raises(pika.exceptions.ChannelClosedByBroker, match="ACCESS_REFUSED")
    for forbidden in ("app2.orders", "tasks.mine", "bus.app2.here"):
        with formed.channel(1, "app1", password) as channel, refused:
            channel.queue_declare(forbidden, exclusive=True)
    with formed.channel(1, "app1", password) as channel, refused:
        channel.basic_get("tasks.normal")
    with formed.channel(1, "app1", password) as channel, refused:
        channel.basic_publish("", "tasks.normal", b"job", mandatory=True)


def test_the_scheduler_answers_a_worker_directly(formed: Cluster) -> None:
    """It hands a task out, reads its result, and answers to the worker alone, on another member's broker."""
    worker, scheduler = formed.secret("worker"), formed.secret("scheduler")
    with formed.channel(1, "worker1", worker) as mine, formed.channel(2, "scheduler", scheduler) as theirs:
        theirs.basic_publish("tasks.direct", "normal", b"job", mandatory=True)
        assert wait_until(lambda: get_message(mine, "tasks.normal"), PATIENCE_SECONDS, "the task arrives")[2] == b"job"
        heard: list[bytes] = []
        mine.basic_consume("amq.rabbitmq.reply-to", lambda *one: heard.append(one[3]), auto_ack=True)
        answer_to = pika.BasicProperties(reply_to="amq.rabbitmq.reply-to")
        mine.basic_publish("results.topic", "results.success.job", b"done", answer_to, mandatory=True)
        got = wait_until(lambda: get_message(theirs, "results.success"), PATIENCE_SECONDS, "the result arrives")
        theirs.basic_publish("", got[1].reply_to, b"thanks")
        wait_until(lambda: (mine.connection.process_data_events(0), heard)[1], PATIENCE_SECONDS, "the answer arrives")
        assert heard == [b"thanks"]
        mine.basic_ack(0, multiple=True)
        theirs.basic_ack(0, multiple=True)
