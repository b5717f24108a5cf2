"""An edit of a member's placement, on a Swarm in memory whose volumes are reduced to their marks."""

# ruff: noqa: F811 - fixtures

import itertools
from dataclasses import replace

import pytest

from rmqcluster.base.process.programs import Completed
from rmqcluster.deploy.relocation import transfer
from rmqcluster.deploy.relocation.copies import DataCopy, Role
from rmqcluster.deploy.relocation.transfer import MoveAction
from rmqcluster.deploy.swarm.compose import by_hand
from rmqcluster.deploy.swarm.engine import containers, specs
from rmqcluster.deploy.swarm.project.preflight import fulfils
from rmqcluster.errors import CommandFailed, OperationRefused
from tests.deploy.swarm.deploy.rollout_rig import operator, swarm  # noqa: F401 - fixtures
from tests.deploy.swarm.stack_fakes import node

OLD = {"RABBITMQ2_PLACEMENT": "node.hostname == manager2"}
NEW = {"RABBITMQ2_PLACEMENT": "node.hostname == manager4"}
VOLUME = {"Type": "volume", "Source": "fog_rabbitmq2_data", "Target": "/var/lib/rabbitmq"}
MOVED = ["copy manager2 -> manager4", "drain rabbit@rabbitmq2", "scale 0", "hand over", "deploy rabbitmq2"]


class Killed(BaseException):
    """Stands for SIGKILL: nothing handles it."""


class Volumes:
    """The member's volume on each host, with the jobs that act on it. `at_handover` may raise."""

    def __init__(self, swarm):
        self.swarm = swarm
        self.roles = {"manager2": Role.UNMARKED}
        self.mount = VOLUME
        self.numbers = itertools.count()
        self.at_handover = lambda: None

    def update(self, new, plain_update):
        plain_update(new)
        if new.name == "rabbitmq2":
            spec = {**new.spec, "TaskTemplate": {"ContainerSpec": {"Mounts": [self.mount]}}}
            self.swarm.there[new.name] = replace(self.swarm.there[new.name], spec=spec)
            host = next((host for host in self.swarm.hosts if fulfils(host, new.constraints)), self.swarm.hosts[1])
            tasks = self.swarm.running[new.name]
            tasks[0] = replace(tasks[0], node_id=host.id, id=f"task {next(self.numbers)}")

    def scale(self, _engine, _service, replicas):
        self.swarm.changes.append(f"scale {replicas}")
        service = self.swarm.there["rabbitmq2"]
        self.swarm.running["rabbitmq2"] = []
        self.swarm.there["rabbitmq2"] = replace(service, replicas=replicas)
        if replicas:
            self.swarm.update(self.swarm.there["rabbitmq2"])

    def inspect(self, end):
        return DataCopy(self.roles.get(end.name, Role.NOTHING), free_bytes=2**30)

    def _send(self, route, action, _say):
        if action is MoveAction.SEND_AHEAD:
            self.swarm.changes.append(f"copy {route.source.name} -> {route.target.name}")
            self.roles[route.target.name] = Role.ARRIVING
            return
        self.at_handover()
        self.swarm.changes.append("hand over")
        self.roles |= {route.source.name: Role.LEFT, route.target.name: Role.UNMARKED}

    def run(self, end, action):
        assert action is MoveAction.DISCARD
        if self.roles[end.name] is not Role.UNMARKED:
            del self.roles[end.name]


@pytest.fixture
def volumes(operator, swarm, monkeypatch):
    volumes = Volumes(swarm)
    swarm.hosts += (node("manager4"),)
    plain_update = swarm.update
    monkeypatch.setattr(swarm, "update", lambda new: volumes.update(new, plain_update))
    monkeypatch.setattr(by_hand, "changes", lambda _: [])  # the specifications have only their mounts
    monkeypatch.setattr(specs, "scale", volumes.scale)
    monkeypatch.setattr(containers, "on_hosts", lambda *arguments: dict.fromkeys(arguments[-1], Completed(0)))
    for name in ("inspect", "_send", "run"):
        monkeypatch.setattr(transfer, name, getattr(volumes, name))
    operator.up(**OLD)
    return volumes


def set_host(swarm, name, **changes):
    swarm.hosts = tuple(replace(host, **changes) if host.name == name else host for host in swarm.hosts)


def raising(error):
    def raise_it():
        raise error

    return raise_it


def test_the_data_is_copied_before_the_drain_and_removed_at_the_end(operator, volumes):
    assert operator.up(**NEW) == MOVED
    assert "rabbitmq2: moves from manager2 to manager4, with all its data (0 MiB)" in "\n".join(operator.said)
    assert "discards" not in "\n".join(operator.said)
    assert volumes.roles == {"manager4": Role.UNMARKED}
    assert operator.up(**NEW) == []


@pytest.mark.parametrize(("placement", "host"), [(NEW, "manager4"), (OLD, "manager2")])
def test_a_move_that_was_killed_continues_or_goes_back(operator, volumes, placement, host):
    volumes.at_handover = raising(Killed())
    with pytest.raises(Killed):
        operator.up(**NEW)
    volumes.at_handover = lambda: None

    operator.up(**placement)

    assert volumes.roles == {host: Role.UNMARKED}
    assert operator.swarm.running["rabbitmq2"][0].node_id == f"id-{host}"


def test_a_failed_handover_starts_the_member_again_where_it_was(operator, volumes):
    volumes.at_handover = raising(CommandFailed("manager4: No space left on device"))

    with pytest.raises(CommandFailed, match=r"(?s)No space left.*started again on manager2"):
        operator.up(**NEW)

    assert operator.swarm.changes[-2:] == ["scale 0", "scale 1"]


def test_ctrl_c_during_the_handover_starts_the_member_again(operator, volumes):
    volumes.at_handover = raising(KeyboardInterrupt())

    with pytest.raises(KeyboardInterrupt):
        operator.up(**NEW)

    assert operator.swarm.changes[-2:] == ["scale 0", "scale 1"]
    assert "rabbitmq2 is started again on manager2" in "\n".join(operator.said)


@pytest.mark.parametrize(
    ("queues", "words"),
    [
        ([{"vhost": "/fog", "queue": "cache", "messages": 1000}], "/fog cache loses its transient messages"),
        (None, "could not be counted"),
    ],
)
def test_transient_messages_need_consent(operator, volumes, queues, words):
    operator.swarm.transient = queues

    operator.up(**NEW)

    assert words in operator.said[0]
    assert "move and catch up rabbitmq2  [discards messages]" in "\n".join(operator.said)


def test_a_placement_with_several_other_hosts_is_refused(operator, volumes):
    with pytest.raises(OperationRefused, match="a placement that only one host fulfils"):
        operator.up(RABBITMQ2_PLACEMENT="node.hostname != manager2")


def test_two_hosts_of_one_name_are_not_taken_for_one(operator, volumes):
    operator.swarm.hosts += (node("manager2", id="id-namesake"),)

    with pytest.raises(OperationRefused, match="have the same name"):
        operator.up(RABBITMQ2_PLACEMENT="node.id == id-namesake")


def test_an_old_host_that_takes_no_tasks_is_refused(operator, volumes):
    set_host(operator.swarm, "manager2", takes_tasks=False)

    with pytest.raises(OperationRefused, match="docker node update --availability active manager2"):
        operator.up(**NEW)


def test_a_member_of_a_dead_host_starts_without_its_data_and_the_plan_says_so(operator, volumes):
    set_host(operator.swarm, "manager2", state="down")

    assert "scale 0" not in operator.up(**NEW)
    assert "manager2 is down, so it starts on manager4 without its data" in "\n".join(operator.said)


def test_a_plugins_volume_is_never_mounted_on_a_second_host(operator, volumes, monkeypatch):
    volumes.mount = VOLUME | {"VolumeOptions": {"DriverConfig": {"Name": "block-storage"}}}
    operator.swarm.update(operator.swarm.there["rabbitmq2"])
    monkeypatch.delattr(transfer, "inspect")

    assert operator.up(**NEW) == ["drain rabbit@rabbitmq2", "deploy rabbitmq2"]
    assert "its volume is a plugin's, so it is not copied" in "\n".join(operator.said)
