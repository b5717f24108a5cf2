"""Two equal virtual hosts get the same traffic, and one is converted or migrated on the way.

Each thing that its application then observes differently must be in the plan, by queue. `DIFFERENTIAL_SEEDS=5-40`
chooses other seeds. On the same brokers, a Celery worker has to finish a backlog that each command has moved.
"""

import json
import os
from collections import Counter
from contextlib import ExitStack, closing, suppress
from urllib.parse import quote

import pytest

from rmqcluster.base.config.settings import Secret
from rmqcluster.broker.account import HASHING_ALGORITHM, password_hash
from rmqcluster.broker.http import ManagementClient
from rmqcluster.broker.version import find_scripts
from rmqcluster.client import Server, Servers
from rmqcluster.cluster.core.versions import is_older
from tests.differential import topologies
from tests.differential.application import Application
from tests.differential.differences import compare, named, unexcused
from tests.differential.topologies import PASSWORD, PLUGINS, USER
from tests.support import celery_shop, stock
from tests.support.clusters.cluster import HOST, Cluster
from tests.support.common import PATIENCE_SECONDS, release_first, wait_until

pytestmark = pytest.mark.broker
FIRST, LAST = map(int, os.environ.get("DIFFERENTIAL_SEEDS", "1-6").split("-"))
SEEDS = range(FIRST, LAST + 1)
ENABLED_PLUGINS = f"[rabbitmq_management,{','.join(PLUGINS)}].\n"
PASSWORD_HASH = password_hash(Secret(PASSWORD))  # on both brokers, or a migration would take it for another account
DEAD_LETTER_SECONDS = 5  # for the last ones to arrive, where the twins are meant to differ


class Broker:
    def __init__(self, send, amqp_port):
        self.send, self._port = send, amqp_port
        send(
            "PUT", f"users/{USER}", {"password_hash": PASSWORD_HASH, "hashing_algorithm": HASHING_ALGORITHM, "tags": ""}
        )

    def servers(self, vhost):
        return Servers([Server(HOST, self._port, USER, PASSWORD, vhost)])

    def url(self, vhost):
        return f"amqp://{USER}:{quote(PASSWORD)}@{HOST}:{self._port}/{vhost}"

    def furnish(self, vhost, topology):
        self.send("PUT", f"vhosts/{vhost}", {})
        self.send("PUT", f"permissions/{vhost}/{USER}", dict.fromkeys(("configure", "write", "read"), ".*"))
        for path, policies in (("policies", topology.policies), ("operator-policies", topology.operator_policies)):
            for name, policy in policies.items():
                self.send("PUT", f"{path}/{vhost}/{name}", policy)
        self.limit(vhost, topology.limits)

    def limit(self, vhost, limits):
        for name, value in limits.items():
            self.send("PUT", f"vhost-limits/{vhost}/{name}", {"value": value})


@pytest.fixture(scope="module")
def version():
    release = find_scripts(os.environ).version
    if is_older(release, "3.13"):
        pytest.skip("conversions and migrations need RabbitMQ 3.13")
    return release


@pytest.fixture(scope="module")
def member(version):
    with closing(Cluster(1)) as cluster:
        (cluster.demo.directory / "enabled_plugins").write_text(ENABLED_PLUGINS)
        cluster.form()
        yield cluster


@pytest.fixture(scope="module")
def ours(member):
    node = member.demo.node(1)
    admin = ManagementClient(f"{HOST}:{node.management_port}", "admin", Secret(member.secret("admin")), None, 60)
    return Broker(lambda method, path, document=None: admin.send(method, f"/api/{path}", document), node.amqp_port)


@pytest.fixture(scope="module")
def source(version):
    with stock.stock_brokers(find_scripts(os.environ), plugins=ENABLED_PLUGINS) as brokers:
        yield brokers


def twins(stack, broker, seed, topology, vhosts):
    applications = []
    for vhost in vhosts:
        broker.furnish(vhost, topology)
        stack.callback(broker.send, "DELETE", f"vhosts/{vhost}")
        application = Application(seed, topology)
        application.connect(broker.servers(vhost))
        with closing(application):
            application.build_backlog()
        applications.append(application)
    return applications


def assert_only_named_differences(applications, servers, plan):
    with ExitStack() as stack:
        for application, addresses in zip(applications, servers, strict=True):
            application.connect(addresses)
            stack.callback(application.close)
            application.go_on()
        control, changed = applications
        with suppress(AssertionError):
            wait_until(lambda: control.sink_sizes() == changed.sink_sizes(), DEAD_LETTER_SECONDS, "equal dead letters")
        for application in applications:
            application.finish()

    assert sum(map(len, control.observed.received.values())) > 200, "the traffic has reached too few queues"
    differences = compare(control.observed, changed.observed, control.topology.bounded_queues)
    print("differences:", dict(Counter(difference.sort for difference in differences)))
    unnamed = [f"{difference.sort}: {difference.detail}" for difference in unexcused(differences, plan)]
    assert not unnamed, "\n".join([*unnamed[:40], "The plan named only:", *map(str, named(plan).items())])


def planned(member, command, words):
    done = member.asked(1, command, "--plan", "--json", *words)
    assert done.stdout, done.stderr
    return json.loads(done.stdout)


def migrate(stack, member, ours, source, vhost):
    """Returns its plan."""
    environment, password = member.environment, {"RMQCLUSTER_SOURCE_PASSWORD": stock.PASSWORD}
    stack.enter_context(pytest.MonkeyPatch.context()).setattr(
        member, "environment", lambda n: environment(n) | password
    )
    words = ["--from", source.url, "--vhost", vhost]
    plan = planned(member, "migrate", words)
    assert not plan["refusals"]
    stack.callback(member.cli, 1, "migrate", "--abort")
    member.ask(1, "migrate", "--yes", *words)
    stack.callback(ours.send, "DELETE", f"vhosts/{vhost}")

    def is_finished():
        done = member.asked(1, "migrate", "--finish")
        print(done.stdout, done.stderr)
        return done.returncode == 0

    wait_until(is_finished, PATIENCE_SECONDS, "all is forwarded")
    return plan


@pytest.mark.proves("H2")
@pytest.mark.parametrize("seed", release_first(SEEDS))
def test_a_conversion_changes_only_what_its_plan_names(member, ours, version, seed):
    """Odd seeds name each queue, which also converts those that lose a feature."""
    topology, (control, changed) = topologies.generate(seed, version), (f"control-{seed}", f"converted-{seed}")
    names = [queue.name for queue in topology.queues]

    def words():
        return ["--vhost", changed, *(["--", *names] if seed % 2 else ["--all"])]

    with ExitStack() as stack:
        applications = twins(stack, ours, seed, topology, (control, changed))
        for _ in range(3):  # an operator does what the refusals say
            plan = planned(member, "convert", words())
            if not plan["refusals"]:
                break
            for refusal in plan["refusals"]:
                if refusal["kind"] == "queue_limit":
                    ours.limit(changed, {"max-queues": 100})
                elif refusal["queue"] in names:
                    names.remove(refusal["queue"])
        assert len(plan["queues"]) >= 4, plan
        member.ask(1, "convert", "--yes", *words())

        assert_only_named_differences(applications, [ours.servers(control), ours.servers(changed)], plan)


@pytest.mark.proves("H2")
@pytest.mark.parametrize("seed", release_first(SEEDS))
def test_a_migration_changes_only_what_its_plan_names(member, ours, source, version, seed):
    topology, (control, changed) = topologies.generate(seed, version), (f"staying-{seed}", f"migrated-{seed}")
    topology.limits["max-queues"] += 1  # the forwarder's lock
    theirs = Broker(source.api, source.amqp[0])
    with ExitStack() as stack:
        applications = twins(stack, theirs, seed, topology, (control, changed))
        plan = migrate(stack, member, ours, source, changed)

        assert_only_named_differences(applications, [theirs.servers(control), ours.servers(changed)], plan)


def celery_vhost(stack, broker, vhost):
    """Its account may use only its own names."""
    broker.send("PUT", f"vhosts/{vhost}", {})
    stack.callback(broker.send, "DELETE", f"vhosts/{vhost}")
    rights = dict.fromkeys(("configure", "write", "read"), celery_shop.NAMES)
    broker.send("PUT", f"permissions/{vhost}/{USER}", rights)
    return broker.url(vhost)


@pytest.mark.slow
def test_celery_retries_a_backlog_that_was_converted(member, ours, tmp_path):
    with ExitStack() as stack:
        url = celery_vhost(stack, ours, "celery-converted")
        celery_shop.submit(url, "classic")

        member.ask(1, "convert", "--all", "--vhost", "celery-converted", "--yes")

        assert celery_shop.work_off(url, "quorum", tmp_path) == celery_shop.ALL_DONE


@pytest.mark.slow
def test_celery_retries_a_backlog_that_was_migrated(member, ours, source, tmp_path):
    with ExitStack() as stack:
        celery_shop.submit(celery_vhost(stack, Broker(source.api, source.amqp[0]), "celery-migrated"), "classic")

        migrate(stack, member, ours, source, "celery-migrated")

        assert celery_shop.work_off(ours.url("celery-migrated"), "quorum", tmp_path) == celery_shop.ALL_DONE


@pytest.mark.slow
@pytest.mark.parametrize("way", ["move", "move --return-exchange", "export and import"])
def test_celery_retries_a_backlog_that_was_parked(member, ours, tmp_path, way):
    vhost = f"celery-{way.replace(' ', '')}"
    with ExitStack() as stack:
        url = celery_vhost(stack, ours, vhost)
        celery_shop.submit(url, "quorum")
        ours.send("POST", "definitions", {"queues": [{"vhost": vhost, "name": "shop.parked", "durable": True}]})

        for queue in celery_shop.QUEUES:
            file = str(tmp_path / queue)
            there, back = [*way.split(), queue, "shop.parked", "--force"], [*way.split(), "shop.parked", queue]
            if way == "export and import":
                there, back = ["export", queue, file, "--remove", "--force"], ["import", queue, file]
            for words in (there, back):
                member.ask(1, "messages", *words, "--vhost", vhost)

        assert celery_shop.work_off(url, "quorum", tmp_path) == celery_shop.ALL_DONE
