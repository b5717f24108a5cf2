"""The task database follows its placement, on a Swarm in memory that starts it wherever its constraints allow."""

# ruff: noqa: F811 - fixtures

import itertools
from dataclasses import replace

import pytest

from rmqcluster.base.process.programs import Completed
from rmqcluster.deploy.relocation import transfer
from rmqcluster.deploy.relocation.copies import DataCopy, Role
from rmqcluster.deploy.relocation.transfer import MoveAction
from rmqcluster.deploy.swarm import host_job
from rmqcluster.deploy.swarm.compose import by_hand
from rmqcluster.deploy.swarm.deploy import image_presence, platform
from rmqcluster.deploy.swarm.deploy.up import Prepared
from rmqcluster.deploy.swarm.engine import containers, specs
from rmqcluster.deploy.swarm.project.preflight import fulfils
from rmqcluster.deploy.swarm.project.wanted import Project
from rmqcluster.errors import CommandFailed, OperationRefused
from tests.deploy.swarm.deploy.rollout_rig import Operator, swarm  # noqa: F401 - fixtures
from tests.deploy.swarm.stack_fakes import node, task
from tests.deploy.swarm.stack_places import GIVEN, made

OLD = {"POSTGRES_PLACEMENT": "node.hostname == manager2"}
NEW = {"POSTGRES_PLACEMENT": "node.hostname == manager3"}
BY_LABEL = {"POSTGRES_PLACEMENT": "node.labels.database == true"}
NOT_FIRST = {"POSTGRES_PLACEMENT": "node.hostname != manager1"}
VOLUME = {"Type": "volume", "Source": "fog_postgres_data", "Target": "/var/lib/postgresql"}


class Killed(BaseException):
    """Stands for SIGKILL: nothing handles it."""


class Database:
    """PostgreSQL's service, and its volume on each host. `step` is called between any two effects of a move."""

    def __init__(self, swarm):
        self.swarm = swarm
        self.copies = {}  # by host
        self.empty_starts = []
        self.mount = VOLUME
        self.numbers = itertools.count()
        self.step = lambda _: None

    @property
    def host(self):
        return next((one.node_id.removeprefix("id-") for one in self.swarm.tasks("postgres") if one.runs), None)

    @property
    def roles(self):
        return {host: copy.role for host, copy in self.copies.items()}

    def update(self, new, plain_update):
        if new.name != "postgres":
            plain_update(new)
            return
        self.step("before the deployment")
        spec = {**new.spec, "TaskTemplate": {"ContainerSpec": {"Mounts": [self.mount]}}}
        self.swarm.there["postgres"] = replace(new, spec=spec)
        self.schedule()
        self.step("after the deployment")

    def schedule(self):
        """Do what Swarm does by itself after any change."""
        service = self.swarm.there["postgres"]
        allowed = [host.name for host in self.swarm.hosts if host.is_ready and fulfils(host, service.constraints)]
        if self.host in allowed and service.replicas:
            return
        tasks = [replace(one, state="shutdown") for one in self.swarm.tasks("postgres")] if service.replicas else []
        if allowed and service.replicas:
            if allowed[0] not in self.copies:
                self.empty_starts.append(allowed[0])
            state = "failed" if self.copies.setdefault(allowed[0], DataCopy(Role.UNMARKED)).is_marked else "running"
            tasks.insert(0, task(f"task {next(self.numbers)}", node_id=f"id-{allowed[0]}", state=state))
        self.swarm.running["postgres"] = tasks

    def set_host(self, name, **changes):
        self.swarm.hosts = tuple(replace(one, **changes) if one.name == name else one for one in self.swarm.hosts)
        if "postgres" in self.swarm.there:
            self.schedule()

    def label(self, name, text):
        (host,) = (one for one in self.swarm.hosts if one.name == name)
        self.set_host(name, labels=host.labels | {"database": text})

    def down(self):
        for kept in (self.swarm.there, self.swarm.running, self.swarm.stored):
            kept.clear()

    def scale(self, _engine, _service, replicas):
        self.swarm.changes.append(f"scale {replicas}")
        self.swarm.there["postgres"] = replace(self.swarm.there["postgres"], replicas=replicas)
        self.schedule()

    def on_hosts(self, _engine, _stack, _image, _argv, _seconds, only=()):
        asked = [host for host in self.swarm.hosts if host.is_ready and (not only or host.id in only)]
        return {host.id: Completed(0 if host.name in self.copies else host_job.NO_VOLUME) for host in asked}

    def inspect(self, end):
        assert end.node.is_ready
        return replace(self.copies.get(end.name, DataCopy()), free_bytes=2**30)

    def _send(self, route, action, _say):
        source, target = route.source.name, route.target.name
        assert self.roles[source] is Role.UNMARKED
        assert self.roles.get(target) is not Role.UNMARKED
        self.swarm.changes.append(f"{action} {source} -> {target}")
        self.copies[target] = DataCopy(Role.ARRIVING)
        self.step(f"during {action}")
        if action is MoveAction.HAND_OVER:
            assert self.host is None
            self.copies |= {source: DataCopy(Role.LEFT, "token"), target: DataCopy(Role.ARRIVING, "token")}
            self.step("before the release")
            self.copies[target] = DataCopy(Role.UNMARKED)
            self.step("after the release")

    def run(self, end, action, token=""):
        if action is MoveAction.RELEASE:
            assert self.copies[end.name].token == token
            self.copies[end.name] = DataCopy(Role.UNMARKED)
        elif self.copies.get(end.name, DataCopy()).is_marked:
            assert self.host not in (None, end.name), "the old volume has to stay until the copy serves"
            self.step("before the old copy is deleted")
            del self.copies[end.name]

    def raise_at(self, moment, error):
        def step(now):
            if now == moment:
                self.step = lambda _: None
                raise error

        self.step = step


@pytest.fixture
def operator(swarm, tmp_path):
    return Operator(swarm, made(tmp_path))


@pytest.fixture
def database(operator, swarm, monkeypatch):
    """It runs on manager2."""
    database = Database(swarm)
    plain_update = swarm.update
    monkeypatch.setattr(swarm, "update", lambda new: database.update(new, plain_update))
    monkeypatch.setattr(by_hand, "changes", lambda _: [])  # the specifications have only their mounts
    monkeypatch.setattr(specs, "scale", database.scale)
    monkeypatch.setattr(containers, "on_hosts", database.on_hosts)
    monkeypatch.setattr(platform, "RUN_SECONDS", 0.05)
    for name in ("inspect", "_send", "run"):
        monkeypatch.setattr(transfer, name, getattr(database, name))
    operator.up(**OLD)
    assert database.empty_starts.pop() == "manager2"
    return database


def assert_only_on(database, host):
    assert (database.host, database.roles, database.empty_starts) == (host, {host: Role.UNMARKED}, [])


def as_an_earlier_release_deployed_it(swarm):
    swarm.hosts = tuple(replace(host, labels={}) for host in swarm.hosts)
    postgres = swarm.there["postgres"]
    swarm.there["postgres"] = replace(postgres, constraints=postgres.constraints[:1])


@pytest.mark.parametrize("is_of_earlier_release", [False, True])
def test_it_moves_with_its_data(operator, database, is_of_earlier_release):
    if is_of_earlier_release:
        as_an_earlier_release_deployed_it(operator.swarm)

    changes = operator.up(**NEW)

    assert_only_on(database, "manager3")
    assert changes == [
        "send_ahead manager2 -> manager3",
        "scale 0",
        "hand_over manager2 -> manager3",
        "deploy postgres",
    ]
    assert "postgres: moves from manager2 to manager3, with all its data" in "\n".join(operator.said)
    assert operator.up(**NEW) == []


@pytest.mark.ci
@pytest.mark.parametrize(("placement", "host"), [(NEW, "manager3"), (OLD, "manager2")])
@pytest.mark.parametrize(
    "moment",
    [
        "during send_ahead",
        "during hand_over",
        "before the release",
        "after the release",
        "before the deployment",
        "after the deployment",
        "before the old copy is deleted",
    ],
)
def test_a_move_that_was_killed_continues_or_goes_back(operator, database, moment, placement, host):
    database.raise_at(moment, Killed())
    with pytest.raises(Killed):
        operator.up(**NEW)

    operator.up(**placement)

    assert_only_on(database, host)
    assert operator.up(**placement) == []


@pytest.mark.parametrize(
    ("moment", "valid", "other"), [("during hand_over", OLD, NEW), ("before the release", NEW, OLD)]
)
def test_down_in_the_middle_of_a_move_leaves_one_valid_copy(operator, database, moment, valid, other):
    database.raise_at(moment, Killed())
    with pytest.raises(Killed):
        operator.up(**NEW)
    database.down()

    with pytest.raises(OperationRefused, match=f"POSTGRES_PLACEMENT={valid['POSTGRES_PLACEMENT']}"):
        operator.up(**other)
    operator.up(**valid)

    assert_only_on(database, valid["POSTGRES_PLACEMENT"].split()[-1])


@pytest.mark.parametrize(("moment", "last"), [("during hand_over", "scale 1"), ("before the release", "scale 0")])
def test_a_failed_handover_starts_it_again_only_on_valid_data(operator, database, moment, last):
    database.raise_at(moment, CommandFailed("manager3: No space left on device"))

    with pytest.raises(CommandFailed, match="No space left"):
        operator.up(**NEW)

    assert [change for change in operator.swarm.changes if change.startswith("scale")][-1] == last


def test_a_label_that_is_moved_holds_it_until_up_moves_its_data(operator, database):
    database.label("manager2", "true")
    operator.up(**BY_LABEL)
    database.label("manager3", "true")
    database.label("manager2", "false")
    assert (database.host, database.empty_starts) == (None, [])

    operator.up(**BY_LABEL)

    assert_only_on(database, "manager3")


@pytest.mark.parametrize("trouble", [{"state": "down"}, {"takes_tasks": False}])
@pytest.mark.parametrize("is_of_earlier_release", [False, True])
def test_swarm_does_not_start_it_elsewhere(operator, database, trouble, is_of_earlier_release):
    assert operator.up(**NOT_FIRST) == ["deploy postgres"]
    if is_of_earlier_release:
        as_an_earlier_release_deployed_it(operator.swarm)
        assert operator.up(**NOT_FIRST) == ["deploy postgres"]

    database.set_host("manager2", **trouble)
    assert (database.host, database.empty_starts) == (None, [])
    with pytest.raises(OperationRefused, match="its data is on manager2, which"):
        operator.up(**NOT_FIRST)
    database.set_host("manager2", state="ready", takes_tasks=True)

    assert_only_on(database, "manager2")


@pytest.mark.parametrize("then", ["nothing", "down", "node rm"])
def test_after_a_dead_host_it_begins_empty_only_on_request(operator, database, then):
    database.set_host("manager2", state="down")
    if then == "down":
        database.down()
    if then == "node rm":
        operator.swarm.hosts = tuple(host for host in operator.swarm.hosts if host.name != "manager2")

    with pytest.raises(OperationRefused, match=r"(?s)up --abandon-database.*restore"):
        operator.up(**NEW)
    assert database.empty_starts == []

    operator.up(abandons_database=True, **NEW)
    assert (database.host, database.empty_starts) == ("manager3", ["manager3"])
    assert operator.up(**NEW) == []


def test_an_abandoned_database_does_not_come_back_with_its_host(operator, database):
    database.set_host("manager2", state="down")
    operator.up(abandons_database=True, **NEW)
    database.set_host("manager2", state="ready")
    database.down()

    with pytest.raises(OperationRefused, match="its data is on manager3"):
        operator.up(**OLD)
    operator.up(**NOT_FIRST)

    assert database.host == "manager3"
    with pytest.raises(OperationRefused, match="manager2 has earlier data"):
        operator.up(**OLD)


@pytest.mark.parametrize("is_listed", [True, False])
def test_an_earlier_database_on_the_new_host_does_not_replace_that_of_a_dead_one(operator, database, is_listed):
    database.copies["manager3"] = DataCopy(Role.UNMARKED)
    database.set_host("manager2", state="down")
    operator.swarm.hosts = tuple(host for host in operator.swarm.hosts if host.is_up or is_listed)

    with pytest.raises(OperationRefused, match="--abandon-database"):
        operator.up(**NEW)


@pytest.mark.parametrize("has_disk", [True, False])
def test_a_host_that_joins_again_needs_its_disk(operator, database, has_disk):
    database.set_host("manager2", state="down", id="gone")
    operator.swarm.hosts += (node("manager2"),)
    postgres = operator.swarm.there["postgres"]
    operator.swarm.there["postgres"] = replace(postgres, constraints=(*postgres.constraints[:1], "node.id == gone"))

    if has_disk:
        operator.up(**OLD)
        assert_only_on(database, "manager2")
    else:
        database.copies.clear()
        with pytest.raises(OperationRefused, match="--abandon-database"):
            operator.up(**OLD)


@pytest.mark.parametrize(("placement", "hosts"), [(NOT_FIRST, None), (NEW, {"id-manager3"})])
def test_only_the_host_on_which_it_is_to_run_needs_its_image(operator, database, placement, hosts):
    project = Project(operator.place, GIVEN | placement)
    prepared = Prepared(project, project, (), project.render())

    needed = image_presence._newly_needed(operator.swarm, prepared, operator.swarm.there)

    assert needed.get(operator.swarm.there["postgres"].image) == hosts


def test_the_option_abandons_no_database_that_can_move(operator, database):
    operator.up(abandons_database=True, **NEW)

    assert_only_on(database, "manager3")


@pytest.mark.parametrize("is_of_earlier_release", [False, True])
def test_after_down_it_starts_only_where_its_data_is(operator, database, is_of_earlier_release):
    if is_of_earlier_release:
        as_an_earlier_release_deployed_it(operator.swarm)
    database.down()

    with pytest.raises(OperationRefused, match=r"POSTGRES_PLACEMENT=node\.hostname == manager2"):
        operator.up(**NEW)
    operator.up(POSTGRES_PLACEMENT="node.role == manager")

    assert_only_on(database, "manager2")


def test_a_stack_whose_volumes_were_removed_begins_anywhere(operator, database):
    database.down()
    database.copies.clear()

    operator.up(**NEW)

    assert database.host == "manager3"


def test_a_placement_that_cannot_be_evaluated_does_not_untie_it(operator, database):
    operator.up(POSTGRES_PLACEMENT="engine.labels.disk == fast")

    assert_only_on(database, "manager2")
    assert "it stays on manager2" in "\n".join(operator.said)


def test_a_new_database_is_tied_to_the_host_that_swarm_chose(operator, database):
    database.down()
    database.copies.clear()
    operator.up(POSTGRES_PLACEMENT="engine.labels.disk == fast")

    database.set_host(database.host, state="down")

    assert database.host is None


@pytest.mark.parametrize("driver", [{"Name": "block-storage"}, {"Name": "local", "Options": {"type": "nfs"}}])
def test_a_volume_that_follows_it_is_not_tied_to_a_host(operator, database, driver):
    database.mount = VOLUME | {"VolumeOptions": {"DriverConfig": driver}}
    operator.swarm.update(operator.swarm.there["postgres"])

    assert operator.up(**NOT_FIRST) == ["deploy postgres"]
    assert operator.swarm.there["postgres"].constraints == ("node.hostname != manager1",)
