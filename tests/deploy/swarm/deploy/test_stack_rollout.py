"""Swarm as a rollout's platform, with the shipped stack files. The order of steps is tested in tests/deploy/rollout."""

# ruff: noqa: F811 - fixtures
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path

import pytest

from rmqcluster.base.process.programs import Completed
from rmqcluster.deploy.rollout import moves, planner, text
from rmqcluster.deploy.rollout.loop import request_restart
from rmqcluster.deploy.rollout.model import Intent, Underway
from rmqcluster.deploy.rollout.questions import Observer
from rmqcluster.deploy.swarm.compose import by_hand
from rmqcluster.deploy.swarm.deploy import report, up, validation
from rmqcluster.deploy.swarm.deploy.platform import SwarmPlatform, replaced
from rmqcluster.deploy.swarm.engine import specs
from rmqcluster.deploy.swarm.project.wanted import Project
from rmqcluster.errors import CommandFailed, ConfigurationError, NotRunning, OperationRefused
from tests.deploy.swarm.deploy.rollout_rig import (
    MASTER_LAST,
    ROLLED,
    VERSION,
    Operator,
    operator,  # noqa: F401 - a fixture
    swarm,  # noqa: F401 - a fixture
)
from tests.deploy.swarm.stack_fakes import STACK, FakeEngine, node, task
from tests.deploy.swarm.stack_places import GIVEN, add, edit, made
from tests.deploy.swarm.stack_swarm import FakeSwarm

BROKERS = ["rabbitmq1", "rabbitmq2", "rabbitmq3"]
LOGIN, NO_LOGIN, NOBODY = (
    Completed(0, b"1", b""),
    Completed(2, b"", b"FATAL:  no"),
    Completed(2, b"", b"connection refused"),
)


@pytest.fixture
def engine() -> FakeEngine:
    found = FakeEngine()
    for name in BROKERS:
        found.start(name)
    return found


def test_a_new_stack_is_deployed_at_once(swarm: FakeSwarm, tmp_path: Path) -> None:
    assert Operator(swarm, made(tmp_path)).up() == [f"deploy {name}" for name in ("postgres", *BROKERS, "redis")]


@pytest.mark.parametrize("provisioned", [None, False])
def test_new_task_services_wait_for_their_accounts_and_other_services_do_not(operator: Operator, provisioned) -> None:
    project = Project(operator.place, GIVEN | {"TASKS": "1"})
    observed = Observer(operator.platform(up.Prepared(project, project, (), project.render(), VERSION))).observe()
    step = planner.steps(observed)[-1]
    early = replace(observed, survey=replace(observed.survey, provisioned=provisioned))
    adopting = replace(early, survey=replace(early.survey, adopting=True))

    assert step.names == ("scheduler", "worker-large", "worker-medium", "worker-small")
    assert isinstance(moves.next_move(early, step), moves.Await)
    assert moves.next_move(early, replace(step, names=("ldap", *step.names))) == moves.Deploy(("ldap",))
    assert moves.next_move(observed, step) == moves.next_move(adopting, step) == moves.Deploy(step.names)


def test_what_runs_as_described_is_left_alone(operator: Operator) -> None:
    assert operator.up() == []
    assert not [line for line in operator.said if "step" in line]


def test_a_changed_setting_is_said_once_and_rolled(operator: Operator) -> None:
    assert operator.up(RMQCLUSTER_SETTLE_SECONDS="5") == ROLLED
    assert operator.said.count("RMQCLUSTER_SETTLE_SECONDS: not set -> 5") == 1


@pytest.mark.ci
def test_a_changed_file_is_shown_by_its_settings(operator: Operator) -> None:
    """Its old version and the record of the change are gone afterwards."""
    before = set(operator.swarm.stored)
    with (operator.place / "rabbitmq.conf").open("a") as file:
        file.write("channel_max = 100\nssl_options.password = canary\n")

    assert operator.up() == ROLLED
    assert operator.said[:2] == [
        "rabbitmq.conf: channel_max 2047 -> 100",
        "rabbitmq.conf: ssl_options.password changed",
    ]
    assert [name.rpartition("_")[0] for name in before ^ set(operator.swarm.stored)] == ["fog_rabbitmq_conf"] * 2


def test_a_plugin_that_is_taken_out_is_asked_about(operator: Operator) -> None:
    (operator.place / "enabled_plugins").write_text("[rabbitmq_management].\n")

    assert operator.up() == ["finalize --plan", *ROLLED]
    assert [line for line in operator.said if "exchanges or data depend on rabbitmq_prometheus;" in line]


@pytest.mark.ci
def test_ports_are_named(operator: Operator) -> None:
    operator.up(PUBLISH="1", RABBITMQ1_CONSOLE_PORT="8080")

    assert "rabbitmq2: port 5673 for 5672: published" in operator.said
    assert "rabbitmq1: port 15672 for 15672: no longer published" in operator.said


@pytest.mark.ci
def test_a_changed_password_is_named_and_not_shown(operator: Operator) -> None:
    assert operator.up(MQ_APP1_PASS="another-canary") == ROLLED
    assert "secret MQ_APP1_PASS: changed" in operator.said
    assert "canary" not in "".join(operator.said)


@pytest.mark.ci
def test_redis_comes_before_the_members(operator: Operator) -> None:
    assert operator.up(REDIS_IMAGE="redis:9", IMAGE="rmqcluster:2") == ["deploy redis", *ROLLED]
    assert "image: rmqcluster:latest -> rmqcluster:2" in operator.said


@pytest.mark.ci
def test_another_redis_restarts_no_member(operator: Operator) -> None:
    assert operator.up(REDIS_IMAGE="redis:9") == ["deploy redis"]
    del operator.swarm.there["redis"]
    assert operator.up() == ["deploy redis"]
    operator.swarm.running["redis"].clear()
    assert operator.up(REDIS_IMAGE="redis:9") == ["deploy redis"]


def test_what_was_scaled_to_zero_is_started_again(operator: Operator) -> None:
    swarm = operator.swarm
    swarm.there["rabbitmq2"], swarm.running["rabbitmq2"] = replace(swarm.there["rabbitmq2"], replicas=0), []

    assert operator.up()[0] == "deploy rabbitmq2"
    assert {change.split()[-1] for change in swarm.changes} == {"rabbitmq2"}
    assert "rabbitmq2: was scaled to zero" in operator.said


def test_what_was_changed_by_hand_is_put_back_in_turn_and_only_once(operator: Operator, monkeypatch) -> None:
    forgotten = []
    monkeypatch.setattr(by_hand, "changes", lambda service: [] if service.name == "postgres" else [by_hand.IMAGE])
    monkeypatch.setattr(specs, "forget_deployed_image", lambda engine, service_id: forgotten.append(service_id))

    assert [change for change in operator.up() if not change.startswith("force")] == ["deploy redis", *ROLLED]
    assert forgotten == [f"id-{name}" for name in ("redis", *MASTER_LAST)]
    assert "redis: changed by hand: image" in operator.said


def test_a_plain_stack_of_the_same_name_is_not_taken_over(operator: Operator) -> None:
    stack = Project(operator.place, GIVEN).render()
    unlabelled = replace(operator.swarm.there["rabbitmq1"], labels={})
    plain = replace(unlabelled, template='[{"ContainerSpec": {"Env": ["RMQCLUSTER_JOIN=boot"]}}]')

    for services in ({}, operator.swarm.there, {"rabbitmq1": unlabelled}, {"shop": plain}):
        up.refuse_plain_stack(STACK, stack, services)
    with pytest.raises(ConfigurationError, match="would give rabbitmq1, redis other secrets"):
        up.refuse_plain_stack(STACK, stack, dict.fromkeys(("rabbitmq1", "redis", "shop"), plain))


def test_a_stack_that_was_deployed_by_hand_is_rolled(operator: Operator) -> None:
    for name, one in operator.swarm.there.items():
        operator.swarm.there[name] = replace(one, labels={}, template=f"{one.template} ")

    assert operator.up() == ["deploy postgres", "deploy redis", *ROLLED]
    assert "".join(operator.said).count("was deployed by other means") == 3


@pytest.mark.ci
def test_our_services_go_when_they_are_not_wanted_and_the_users_stay(operator: Operator) -> None:
    shipped = (operator.place / "compose.yml").read_text()
    add(operator.place, services="shop: {image: shop}")
    ours = ["scheduler", "worker-large", "worker-medium", "worker-small"]
    assert operator.up(TASKS="1") == [f"deploy {name}" for name in sorted([*ours, "shop"])]
    (operator.place / "compose.yml").write_text(shipped)

    assert operator.up(TASKS="no") == [f"remove {name}" for name in ours]
    assert "warning: shop is not in the stack's files" in "".join(operator.said)


@pytest.mark.ci
@pytest.mark.parametrize("change", [{"IMAGE": "rmqcluster:bad"}, {"RABBITMQ2_PLACEMENT": "node.hostname == bad"}])
def test_a_member_that_swarm_rejects_is_rolled_back(operator: Operator, change: dict[str, str]) -> None:
    [operator.swarm.rejects] = change.values()

    with pytest.raises(NotRunning, match=r"(?s)rabbitmq2 failed: .*No such image.*was rolled back, and serves again"):
        operator.up(**change)
    assert operator.swarm.changes == [*ROLLED[:2], "roll back rabbitmq2"]
    assert operator.up() == []


def test_a_drained_member_is_restarted_even_if_its_task_would_stay(operator: Operator) -> None:
    assert operator.up(RABBITMQ2_PLACEMENT="node.role == manager") == [*ROLLED[:2], "force rabbitmq2"]


def test_a_member_that_stops_is_not_said_to_lack_a_host(operator: Operator) -> None:
    waiting = task("next", state="pending", node_id="", words="no suitable node (host-mode port already in use)")
    operator.swarm.running["rabbitmq1"] = [waiting, task("last", wanted="shutdown")]
    operator.swarm.running["rabbitmq2"] = [waiting, task("last", wanted="shutdown", state="shutdown")]
    first, second, *_ = operator.platform().observe().seats

    assert (first.progress, second.progress) == ("stopping on manager1", f"pending: {waiting.words}")


def test_a_series_that_was_not_built_is_pointed_out(operator: Operator) -> None:
    assert operator.up(RABBITMQ_SERIES="4.3") == []
    assert operator.said[0].startswith("warning: RABBITMQ_SERIES is 4.3, but the members' image has RabbitMQ 4.4.2")


def test_a_wrong_variant_is_refused(operator: Operator) -> None:
    with pytest.raises(ConfigurationError, match="RABBITMQ_VARIANT: 'Debian' is not a variant"):
        operator.up(RABBITMQ_VARIANT="Debian")


def test_a_restart_forces_one_member_after_the_other(operator: Operator) -> None:
    platform = operator.platform()
    request_restart(platform)
    operator.follow(platform, Observer(platform).plan())

    assert operator.swarm.changes == [one.replace("deploy", "force") for one in ROLLED]


def test_a_stack_that_is_taken_away_during_a_restart_ends_in_words(operator: Operator) -> None:
    platform = operator.platform()
    request_restart(platform)
    plan = Observer(platform).plan()
    operator.swarm.looks = [lambda: None, operator.swarm.there.clear]

    with pytest.raises(OperationRefused, match=r"was removed in the meantime\. Type:  rmqcluster up"):
        operator.follow(platform, plan)


def test_another_manager_finds_the_intent(operator: Operator) -> None:
    for intent in (Intent(spread=True), Intent(underway={"rabbitmq4": Underway(joins=True)}), Intent()):
        operator.platform().remember(intent)
        assert operator.platform().observe().intent == intent
    assert "fog_change" not in operator.swarm.stored


@pytest.mark.ci
@pytest.mark.parametrize(
    "change",
    [
        lambda platform: platform.deploy(["rabbitmq1"]),
        lambda platform: platform.remove(["rabbitmq1"]),
        lambda platform: platform.roll_back("rabbitmq1"),
        lambda platform: platform.remember(Intent(spread=True)),
        lambda platform: platform.invoke(["drain", "rabbit@rabbitmq1", "--yes"], 1),
    ],
)
def test_nothing_changes_without_the_lock(operator: Operator, change: Callable[[SwarmPlatform], object]) -> None:
    platform = operator.platform()
    platform.guard = lambda: 1 / 0

    with pytest.raises(ZeroDivisionError):
        change(platform)
    assert (operator.swarm.changes, platform.observe().intent) == ([], Intent())


@pytest.mark.parametrize(
    ("variables", "words"),
    [
        ({"RMQCLUSTER_PREFIX": "b"}, "environment.RMQCLUSTER_PREFIX: .*b: .*rmqcluster down && rmqcluster up"),
        ({"NETWORK": "other"}, "fog-network -> other.*rmqcluster down && rmqcluster up"),
        ({"REDIS_HOST": "elsewhere"}, "REDIS_HOST: redis -> elsewhere.*rmqcluster down && rmqcluster up"),
    ],
)
def test_what_would_part_the_members_is_refused(operator: Operator, variables: dict[str, str], words: str) -> None:
    with pytest.raises(OperationRefused, match=words):
        operator.up(**variables)
    assert operator.swarm.changes == []


@pytest.mark.ci
def test_servers_learn_a_secret_before_their_clients_and_restart_after_them(operator: Operator) -> None:
    before = set(operator.swarm.known_secrets)
    new = dict.fromkeys(("REDIS_PASS", "RABBITMQ_ERLANG_COOKIE", "POSTGRES_PASS"), "another")

    done = operator.up(**new)

    (cookie,) = (name for name in operator.swarm.known_secrets if "cookie" in name)
    early = ["switch-cookie --plan", "teach redis", f"switch-cookie /run/secrets/{cookie}"]
    assert done == [*early, *ROLLED, "teach postgres", "deploy postgres", "deploy redis"]
    assert len(before - operator.swarm.known_secrets) == len(new)
    assert operator.up(**new) == []


def test_a_redis_that_restarts_learns_the_password_again(operator: Operator) -> None:
    project = Project(operator.place, GIVEN | {"REDIS_PASS": "another"})
    platform = operator.platform(up.Prepared(project, project, (), project.render(), VERSION))
    platform.install("REDIS_PASS")
    assert platform.observe().credentials == ()

    operator.swarm.force(operator.swarm.there["redis"])

    assert [one.name for one in platform.observe().credentials] == ["REDIS_PASS"]


def test_a_new_user_with_a_new_password_has_to_exist_in_postgres(operator: Operator) -> None:
    with pytest.raises(OperationRefused, match=r"POSTGRES_PASS and POSTGRES_USER in \.env differs"):
        operator.up(POSTGRES_USER="other", POSTGRES_PASS="another")


def test_a_network_cannot_be_changed(operator: Operator) -> None:
    edit(operator.place / "compose.yml", "    attachable: true", "    attachable: true\n    internal: true")

    with pytest.raises(OperationRefused, match=r"(?s)internal: false -> true.*rmqcluster down && rmqcluster up"):
        operator.up()


def test_files_are_validated_only_for_members_that_start(operator: Operator, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(validation, "validate", lambda *_: validation.Validated(("rabbitmq.conf, line 3: wrong",)))

    with pytest.raises(OperationRefused, match="line 3: wrong"):
        operator.up(IMAGE="rmqcluster:2", REDIS_IMAGE="redis:9")
    assert operator.swarm.changes == []
    assert operator.up(REDIS_IMAGE="redis:9") == ["deploy redis"]


@pytest.mark.ci
def test_many_differences_are_cut(operator: Operator) -> None:
    many = "".join(f"    V{number}: {'x' * 500}\n" for number in range(text.LINES_MAX + 5))
    edit(operator.place / "compose.yml", "    REDIS_HOST: redis\n", f"    REDIS_HOST: redis\n{many}")
    operator.up()

    assert operator.said[text.LINES_MAX].startswith("and 5 more")
    assert max(map(len, operator.said)) <= text.LINE_MAX + 4


@pytest.mark.ci
@pytest.mark.parametrize(
    ("changed", "answer", "refused"),
    [
        ("POSTGRES_USER", LOGIN, False),
        ("POSTGRES_USER", NO_LOGIN, True),
        ("POSTGRES_DB", NO_LOGIN, True),
        ("POSTGRES_DB", NOBODY, False),
        ("POSTGRES_IMAGE", NO_LOGIN, False),
    ],
)
def test_what_postgres_would_not_open_with_is_refused(
    operator: Operator, changed: str, answer: Completed, refused: bool
) -> None:
    """Its volume keeps the first password, user and database: others are refused until they have been changed there."""
    answers = [answer] if changed != "POSTGRES_IMAGE" else []
    operator.swarm.run = lambda *_: answers.pop() if answers else LOGIN

    with pytest.raises(OperationRefused, match=f"{changed} in .env differs") if refused else nullcontext():
        operator.up(**{changed: "another"})
    assert ("deploy postgres" in operator.swarm.changes) is not refused


@pytest.mark.ci
@pytest.mark.parametrize(("changed", "catalog"), [("POSTGRES_USER", "pg_roles"), ("POSTGRES_DB", "pg_database")])
@pytest.mark.parametrize(
    ("listing", "refused"),
    [(Completed(0, b"first\nyet another\n"), True), (Completed(0, b"first\nanother\n"), False), (NO_LOGIN, False)],
    ids=["missing", "created", "unknown"],
)
def test_a_new_password_does_not_hide_a_missing_user_or_database(
    operator: Operator, changed: str, catalog: str, listing: Completed, refused: bool
) -> None:
    """The trial with the old password fails in any case, so only PostgreSQL's own lists can tell."""
    usual_run = operator.swarm.run

    def run(service: str, argv: list[str]) -> Completed:
        if "-Uanother" in argv or "-danother" in argv:
            return NO_LOGIN
        return listing if argv[-1].endswith(catalog) else usual_run(service, argv)

    operator.swarm.run = run

    with pytest.raises(OperationRefused, match=f"{changed} in .env differs") if refused else nullcontext():
        operator.up(**{changed: "another", "POSTGRES_PASS": "another-password"})
    assert ("deploy postgres" in operator.swarm.changes) is not refused


def test_up_says_when_postgres_has_another_password(swarm: FakeSwarm, tmp_path: Path) -> None:
    """A volume keeps what its first start was given; clients with the new password would be refused."""
    swarm.logged_in = Completed(2, b"", b"psql: password authentication failed\n")

    with pytest.raises(CommandFailed, match="password authentication failed"):
        Operator(swarm, made(tmp_path)).up()


@pytest.mark.parametrize(
    ("constraints", "replaces"), [(("node.role == manager",), False), (("node.hostname == manager2",), True)]
)
def test_a_placement_replaces_what_does_not_fit(
    engine: FakeEngine, constraints: tuple[str, ...], replaces: bool
) -> None:
    """Swarm leaves a task where it is while its host fulfils the new placement."""

    def move() -> None:
        engine.start("rabbitmq1", *engine.running["rabbitmq1"], constraints=constraints)

    assert ("rabbitmq1" in replaced(engine, STACK, BROKERS, move)) is replaces  # type: ignore[arg-type]


def test_what_is_removed_or_new_is_not_replaced(engine: FakeEngine) -> None:
    """Only services that were there before and are there afterwards have a task that goes."""

    def change() -> None:
        del engine.there["rabbitmq1"]
        engine.start("redis")
        engine.renew("rabbitmq2")

    assert replaced(engine, STACK, [*BROKERS, "redis"], change) == {"rabbitmq2": "rabbitmq2.1"}  # type: ignore[arg-type]


def test_consoles_are_where_the_brokers_run(engine: FakeEngine) -> None:
    """Each broker with the address of its host and its published port; who does not run has none."""
    engine.hosts = (node("manager1", address="10.0.0.1"), node("manager2", address="0.0.0.0"))
    engine.running["rabbitmq2"] = [task("t", node_id="id-manager2")]
    engine.running["rabbitmq3"] = [task("t", state="failed")]
    for name, one in engine.there.items():
        engine.there[name] = replace(one, labels={"rmqcluster.role": "broker"}, ports={5672: 5, 15672: 15672})
    engine.start("other", ports={15672: 1})

    lines = report.consoles(engine, STACK)  # type: ignore[arg-type]
    assert lines == ["rabbitmq1  http://10.0.0.1:15672/", "rabbitmq2  http://127.0.0.1:15672/"]
    assert report.published(engine, STACK, 5672) == [  # type: ignore[arg-type]
        ("rabbitmq1", "10.0.0.1:5"),
        ("rabbitmq2", "127.0.0.1:5"),
    ]
