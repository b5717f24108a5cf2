"""Real brokers: what is promised of booting, reading, provisioning and failing, on the RabbitMQ installed here."""

import os
import signal
import socket
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from signal import SIGKILL

import pika
import pytest

from rmqcluster.base.config.settings import Account, Rights, Secret
from rmqcluster.broker.account import MONITOR_USER, monitor_password
from rmqcluster.broker.admin.definitions_comparison import read_live
from rmqcluster.broker.admin.provision import Provisioner
from rmqcluster.broker.conf import limits
from rmqcluster.broker.conf.generated import FOUNDING_VHOST
from rmqcluster.broker.definitions import large_parameters, live
from rmqcluster.broker.definitions.desired import wanted_stamp
from rmqcluster.broker.definitions.reading import load
from rmqcluster.broker.http import ManagementClient
from rmqcluster.cluster.core.model import BrokerPhase, Purpose
from rmqcluster.cluster.core.queues.growth import missing_count
from rmqcluster.cluster.core.records import Boot
from rmqcluster.errors import BrokerRefused, BrokerUnavailable, CommandFailed
from tests.support.broker_rig import REPOSITORY, Rig, rigs
from tests.support.common import PATIENCE_SECONDS, wait_until

pytestmark = pytest.mark.broker

ADMIN = Account("admin", Secret("canary-admin-password"), rights=Rights.ADMINISTRATOR)
WORKER = Account("worker1", Secret("canary-worker-password"), rights=Rights.WORKER)
DEFINITIONS = load(REPOSITORY / "definitions.json")


def ask(rig: Rig, account: Account, path: str) -> object:
    address = f"127.0.0.1:{rig.settings.management_port}"
    return ManagementClient(address, account.name, account.password, seconds=PATIENCE_SECONDS).get(path)


def port_is_open(port: int) -> bool:
    with socket.socket() as one:
        one.settimeout(1)
        return one.connect_ex(("127.0.0.1", port)) == 0


@pytest.mark.ci
def test_blank_boot_then_restart(monkeypatch: pytest.MonkeyPatch) -> None:
    """A blank node boots with one account that can do nothing, its tools know it, and its data outlives a restart.

    It has the operator's settings, and its watermark is a share of its container's memory.
    """
    monkeypatch.setattr(limits, "memory_limit", lambda: 2**30)
    with rigs() as [rig]:
        (rig.settings.paths.config_files / "20-operator.conf").write_text("heartbeat = 33\n")
        (rig.settings.paths.config_files / "10-defaults.conf").write_text("loopback_users.guest = false\n")
        rig.own()
        assert not rig.volume.read().has_data

        rig.start_ready()
        first = rig.api.facts()

        assert rig.process.state().exits == ()
        assert first.view is not None
        assert {rig.settings.node} == first.view.members == first.view.running
        assert (first.stamp, first.view.alarms, first.is_drained) == (None, (), False)
        of_command = rig.ctl.broker_facts(rig.settings.node)
        assert (of_command.view, of_command.stamp) == (first.view, "")
        assert of_command.broker_cluster_id
        assert rig.ctl.facts()["users"] == [MONITOR_USER]
        effective = "[element(2, application:get_env(rabbit, heartbeat)), vm_memory_monitor:get_memory_limit()]"
        assert rig.ctl.eval_json(f"base64:encode(rabbit_json:encode({effective})).") == [33, int(0.6 * 2**30)]
        with pytest.raises(BrokerRefused):
            ask(rig, Account("guest", Secret("guest"), rights=Rights.ADMINISTRATOR), "/api/whoami")
        assert rig.volume.read().has_data

        rig.stop()
        assert rig.process.state().exits == ()
        rig.start_ready(Boot(Purpose.DATA, "c1"))

        assert rig.ctl.broker_facts(rig.settings.node) == of_command
        assert rig.api.facts() == first


def provisioner(rig: Rig, *accounts: Account, connections_max: int | None = None) -> Provisioner:
    settings = replace(rig.settings, accounts=accounts, connections_max=connections_max)
    return Provisioner(settings, DEFINITIONS, rig.ctl)


@pytest.mark.slow
def test_provisioning() -> None:
    """Accounts and topology come in once; a second run changes nothing; a new password is applied; leftovers can go."""
    with rigs() as [rig]:
        rig.start_ready()
        # As the version before made it: with this tag, a policy could delete queues.
        rig.ctl.run("rabbitmqctl", "set_user_tags", MONITOR_USER, "monitoring", "policymaker", deadline_seconds=60)
        first = provisioner(rig, ADMIN, WORKER)
        first.provision("c1")
        monitor = Account(MONITOR_USER, monitor_password(rig.settings.cookie), rights=Rights.ADMINISTRATOR)
        with pytest.raises(BrokerRefused):
            ask(rig, monitor, "/api/global-parameters")
        stamp = rig.ctl.broker_facts(rig.settings.node).stamp
        hashes = password_hashes(rig)

        assert stamp == wanted_stamp(replace(rig.settings, accounts=(ADMIN, WORKER)), DEFINITIONS)
        assert set(hashes) == {"admin", "worker1", MONITOR_USER}
        assert DEFINITIONS is not None
        names = {str(row["name"]) for row in rows(ask(rig, ADMIN, "/api/queues"))}
        assert names == {row["name"] for row in DEFINITIONS["queues"]}
        assert {row["type"] for row in rows(ask(rig, ADMIN, "/api/queues"))} == {"quorum"}
        bindings = rows(ask(rig, ADMIN, "/api/exchanges/%2Ffog/dlx/bindings/source"))
        assert [(row["destination"], row["routing_key"]) for row in bindings] == [("dlq", "#")]
        permission = rows(ask(rig, ADMIN, "/api/users/worker1/permissions"))[0]
        assert (permission["configure"], permission["write"], permission["read"]) == (
            *("^$", r"^(results|metrics)\.topic$", r"^tasks\.(?!direct$)"),
        )
        assert missing_count(first.queues(), frozenset({rig.settings.node})) == 0

        first.provision("c1")
        assert hashes == password_hashes(rig)

        rotated = replace(WORKER, password=Secret("canary-rotated"))
        provisioner(rig, ADMIN, rotated).provision("c1")
        with pytest.raises(BrokerRefused):
            ask(rig, WORKER, "/api/whoami")
        # The management API lets only certain tags in: a worker's password is checked by the broker itself.
        assert (
            rig.ctl.eval_json(
                'R = rabbit_access_control:check_user_pass_login(<<"worker1">>, <<"canary-rotated">>),'
                " base64:encode(rabbit_json:encode(element(1, R)))."
            )
            == "ok"
        )
        assert not [line for line in rig.lines if "canary" in line]
        remove_leftovers(rig)
        split_record(rig)


def password_hashes(rig: Rig) -> dict[str, str]:
    """From RabbitMQ 4.4 on, only the export has them, and `/api/users` does not."""
    return {row["name"]: row["password_hash"] for row in ask(rig, ADMIN, "/api/definitions")["users"]}


def split_record(rig: Rig) -> None:
    """A record in parts reads back the same, changes the checksum, and leaves no part behind once it is whole again."""
    provisioner(rig, ADMIN).provision("c1")
    whole = read_live(rig.ctl)
    checksum = rig.ctl.read_json(live.CHECKSUM)
    assert rig.ctl.read_json(live.CHECKSUM) == checksum
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(large_parameters, "BYTES_MAX", 2000)
        provisioner(rig, ADMIN).provision("c1")
    split = read_live(rig.ctl)

    assert "rmqcluster_part_a0" in split.global_parameters
    assert split.parameter("rmqcluster") == whole.parameter("rmqcluster")
    assert rig.ctl.read_json(live.CHECKSUM) != checksum
    assert provisioner(rig, ADMIN).queues().leftovers == ("queue /fog log", "queue /fog tasks.full")
    provisioner(rig, ADMIN).provision("c2")
    assert read_live(rig.ctl).global_parameters.keys() == whole.global_parameters.keys()


def remove_leftovers(rig: Rig) -> None:
    """What is configured no longer goes, but for a queue with a message; what was made by hand stays."""
    assert DEFINITIONS is not None
    old = {**DEFINITIONS, "queues": [*DEFINITIONS["queues"]], "vhosts": [*DEFINITIONS["vhosts"], {"name": "/old"}]}
    old["queues"] += [{**DEFINITIONS["queues"][0], "name": name} for name in ("tasks.old", "tasks.full")]
    old["queues"].append({**DEFINITIONS["queues"][0], "name": "classic", "arguments": {}})
    old["queues"].append({**DEFINITIONS["queues"][0], "name": "log", "arguments": {"x-queue-type": "stream"}})
    Provisioner(replace(rig.settings, accounts=(ADMIN, WORKER)), old, rig.ctl).provision("c1")
    rig.ctl.run("rabbitmqctl", "add_user", "by-hand", "x", deadline_seconds=60)
    who = pika.PlainCredentials(ADMIN.name, ADMIN.password.value)
    with pika.BlockingConnection(
        pika.ConnectionParameters("127.0.0.1", rig.settings.amqp_port, "/fog", who)
    ) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.basic_publish("", "tasks.full", b"x", mandatory=True)
        channel.basic_publish("", "log", b"x", mandatory=True)
        channel.queue_declare("by.hand", durable=True)
    now = provisioner(rig, ADMIN)
    now.provision("c1")
    assert now.queues().leftovers == (
        *("account worker1", "permissions of admin in /old", f"permissions of {MONITOR_USER} in /old"),
        *("queue /fog classic", "queue /fog log", "queue /fog tasks.full", "queue /fog tasks.old"),
    )

    assert "; kept queue /fog log, queue /fog tasks.full: " in now.prune()
    assert now.queues().leftovers == ("queue /fog log", "queue /fog tasks.full")
    users = {str(row["name"]) for row in rows(ask(rig, ADMIN, "/api/users"))}
    queues = {str(row["name"]) for row in rows(ask(rig, ADMIN, "/api/queues"))}
    assert users == {"admin", "by-hand", MONITOR_USER}
    assert queues == {*(str(row["name"]) for row in DEFINITIONS["queues"]), "by.hand", "log", "tasks.full"}


@pytest.mark.slow
def test_a_worker_has_a_limit_of_connections() -> None:
    """A client with a worker's password cannot use up the connections; an existing limit stays until it is 0."""
    with rigs() as [rig], ExitStack() as stack:

        def connect(account: Account) -> None:
            who = pika.PlainCredentials(account.name, account.password.value)
            where = pika.ConnectionParameters("127.0.0.1", rig.settings.amqp_port, "/fog", who)
            stack.enter_context(pika.BlockingConnection(where))

        rig.start_ready()
        provisioner(rig, ADMIN, WORKER, connections_max=1000).provision("c1")
        provisioner(rig, ADMIN, WORKER, connections_max=2).provision("c1")
        for account in (WORKER, WORKER, ADMIN, ADMIN, ADMIN):
            connect(account)
        with pytest.raises(pika.exceptions.AMQPConnectionError):
            connect(WORKER)

        provisioner(rig, ADMIN, replace(WORKER, rights=Rights.APPLICATION)).provision("c1")  # imports the account
        with pytest.raises(pika.exceptions.AMQPConnectionError):
            connect(WORKER)
        provisioner(rig, ADMIN, WORKER, connections_max=0).provision("c1")
        connect(WORKER)


@pytest.mark.slow
def test_clients_that_name_no_virtual_host_find_the_lasting_one() -> None:
    """Before the commit there is only the founding's; afterwards it is gone, also when a pause restarts RabbitMQ."""
    ask_default = "{ok, V} = application:get_env(rabbit, default_vhost), base64:encode(rabbit_json:encode(V))."
    with rigs() as [rig]:
        rig.start_ready()
        assert rig.ctl.facts()["vhosts"] == [rig.ctl.eval_json(ask_default)] == [FOUNDING_VHOST]
        provisioner(rig, ADMIN).provision("c1")
        assert rig.ctl.eval_json(ask_default) == "/fog"
        rig.ctl.run("rabbitmqctl", "stop_app", deadline_seconds=60)
        rig.ctl.run("rabbitmqctl", "start_app", deadline_seconds=60)
        assert rig.ctl.eval_json(ask_default) == "/fog"
        assert rig.ctl.facts()["vhosts"] == ["/fog"]


def rows(answer: object) -> list[dict[str, object]]:
    assert isinstance(answer, list)
    return answer


@pytest.mark.slow
def test_second_node_joins_while_booting() -> None:
    """A joiner keeps its ports closed until its target answers, then is a member, and queues grow onto it."""
    with rigs(2) as [one, two]:
        # As under a supervisor, the target starts first: from 3.13 on, the older of two lone nodes joins nobody.
        one.start_ready()
        os.kill(one.process.pid, signal.SIGSTOP)
        two.start(Boot(Purpose.JOIN, "c1", target=one.settings.node))
        wait_until(
            lambda: one.settings.node in (two.turn(), two.process.waits_for())[1],
            PATIENCE_SECONDS,
            "the joiner names the member that it waits for",
        )

        assert not port_is_open(two.settings.amqp_port)
        assert not two.volume.read().has_data

        os.kill(one.process.pid, signal.SIGCONT)
        two.until(BrokerPhase.READY)  # before anything is provisioned: 3.10 may refuse a join during that
        view = two.api.facts().view

        assert view is not None
        assert view.members == {one.settings.node, two.settings.node}
        assert view == one.api.peer_view(two.settings.node, f"127.0.0.1:{two.settings.management_port}")
        with pytest.raises(CommandFailed, match="already lists"):
            two.ctl.join(one.settings.node)

        grower = provisioner(one, ADMIN)
        grower.provision("c1")
        one.ctl.run("rabbitmq-queues", "shrink", two.settings.node, deadline_seconds=60)
        assert {len(queue.members) for queue in grower.queues().queues} == {1}
        one.ctl.replicas.grow()
        assert {len(queue.members) for queue in grower.queues().queues} == {2}


@pytest.mark.slow
@pytest.mark.parametrize("host", ["localhost", "127.0.0.1"], ids=["short names", "long names"])
def test_join_by_command(host: str) -> None:
    """A broker that booted alone becomes a member by stop_app, join_cluster, start_app."""
    with rigs(2, host=host) as [one, two]:
        one.start_ready()
        two.start_ready()
        two.ctl.join(one.settings.node)

        assert two.ctl.view().running == {one.settings.node, two.settings.node}


@pytest.mark.ci
@pytest.mark.parametrize(
    ("line", "said"),
    [("no.such.key = 1", "no setting named no.such.key"), ("this is not a line", "syntax error in")],
)
def test_bad_configuration_is_told(line: str, said: str) -> None:
    """A broker that dies of its configuration is reported in its own words, as something only an operator can fix."""
    with rigs() as [rig]:
        (rig.settings.paths.config_files / "50-operator.conf").write_text(line + "\n")
        rig.own()
        rig.start()
        rig.until(BrokerPhase.DOWN)
        [ended] = rig.process.state().exits

        assert said in ended.reason
        assert ended.configuration


@pytest.mark.slow
def test_port_in_use_is_told() -> None:
    """A broker whose AMQP port is taken says so; it may be free the next time, so it is no configuration error."""
    with rigs() as [rig], socket.create_server(("", rig.settings.amqp_port)):
        rig.start()
        rig.until(BrokerPhase.DOWN)
        [ended] = rig.process.state().exits

        assert ended.reason == f"AMQP port {rig.settings.amqp_port} is in use by another process"
        assert not ended.configuration


@pytest.fixture(scope="class")
def rig() -> Iterator[Rig]:
    with rigs() as [one]:
        one.start_ready()
        yield one


@pytest.mark.slow
class TestOnOneBlankBroker:
    """They share its boot; the last one ends it."""

    def test_broker_environment_holds_no_secret(self, rig: Rig) -> None:
        """No secret of the supervisor is in the environment or the arguments of the running broker."""
        environment = rig.environment_of_broker()
        arguments = Path(f"/proc/{rig.process.pid}/cmdline").read_text()

        assert not [name for name, value in environment.items() if "canary" in value or "RIGCOOKIE" in value]
        assert environment["RABBITMQ_NODENAME"] == rig.settings.node
        assert "canary" not in arguments
        generated = rig.volume.state_dir / "conf.d" / "90-rmqcluster.conf"
        assert generated.stat().st_mode & 0o777 == 0o600

    def test_refused_join_says_why_and_leaves_the_broker_running(self, rig: Rig) -> None:
        """A join that fails gives the tool's own words, and the broker's application is up again."""
        with pytest.raises(CommandFailed, match="join_cluster"):
            rig.ctl.join("absent@localhost")

        assert rig.ctl.view().members == {rig.settings.node}

    def test_a_broker_that_does_not_serve_tells_nothing(self, rig: Rig) -> None:
        """Asked for its accounts while it begins to boot, 3.10.8 deadlocks: such a question is refused."""
        assert rig.ctl.broker_facts("").view is not None
        rig.ctl.run("rabbitmqctl", "stop_app", deadline_seconds=30)
        with pytest.raises(BrokerUnavailable, match="badmatch,false"):
            rig.ctl.broker_facts("")
        rig.ctl.run("rabbitmqctl", "start_app", deadline_seconds=60)

    def test_killed_broker_is_noticed(self, rig: Rig) -> None:
        """An end that nobody asked for is on record with its signal."""
        rig.spawner.spawned[-1].signal(SIGKILL)
        rig.until(BrokerPhase.DOWN)

        [ended] = rig.process.state().exits
        assert "SIGKILL" in ended.reason
