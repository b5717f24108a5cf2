"""The same commands on the demo, a Swarm and plain hosts. Only the choice of the cluster differs.

One kind alone:  pytest tests/kinds/test_same_commands.py -k demo
"""

import tarfile
import zipfile
from collections.abc import Iterator
from dataclasses import replace

import pytest

from rmqcluster.errors import ExitCode
from tests.kinds.cluster_kinds import KINDS, Operator
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.doctor import assert_nothing_is_unknown

# The first Swarm on a machine builds its images.
pytestmark = [pytest.mark.broker, pytest.mark.timeout(1800)]

# pytest runs those together whose parameters have the same index, so the Swarm is the first of the kinds.
only_a_stack = pytest.mark.parametrize("kind", ["swarm"], indirect=True, scope="module")
release_on_a_stack = pytest.mark.parametrize(
    "kind",
    [pytest.param(kind, marks=[pytest.mark.release] if kind == "swarm" else []) for kind in KINDS],
    indirect=True,
    scope="module",
)

QUEUE = "orders"  # classic, and empty between tests
STATUS_KEYS = (
    "backups change changed_by_hand clients cluster_id do epoch lacking link_faults master members next notifies "
    "operation paused progress proxies reasons redis risks set_aside single_copies size tasks unchecked "
    "unfinished_rollout verdict warnings warnings_omitted"
)
# The keys of the JSON object, or of each row of a list.
READING = {
    "status": STATUS_KEYS,
    "wait --whole": STATUS_KEYS,
    "health": "clients postgres proxies rabbitmq reasons redis tasks verdict warnings",
    "queues": "auto_delete consumers durable growth_per_second held_dead_letters leader mirrors name on_purpose "
    "online problem ready replicas ring_buffer type unacknowledged vhost warnings warnings_complete",
    "history": "actor at code epoch id kind operation rule text values",
    "explain": "do members monitor next now operation paused redis rules",
    "doctor": "about found level mend",
    "finalize --plan": "deprecated enabled messages_backup_at old_machines pending plugins unmigrated versions",
    f"convert {QUEUE} --plan": "caveats make_default operator_policies pause_seconds pinned_defaults policies "
    "queues refusals stays_classic",
}
ROLLOUT_KEYS = "afterwards definitions differences effects not_compared refusals steps target transient warnings"
REMOVAL_KEYS = "deployed done removes_data target"
# The keys of the plan, and what plain hosts are told to do instead.
LIFECYCLE = {
    "up": (ROLLOUT_KEYS, "systemctl enable --now rmqcluster"),
    "scale 3": (ROLLOUT_KEYS, "RMQCLUSTER_SIZE"),
    "restart": (ROLLOUT_KEYS, "systemctl restart rmqcluster"),
    "rotate http-token": (ROLLOUT_KEYS, "change the secret"),
    "down": (REMOVAL_KEYS, "systemctl stop rmqcluster"),
    "clean": (REMOVAL_KEYS, "RABBITMQ_MNESIA_BASE"),
}
REFUSED = {
    "convert missing --plan": (ExitCode.USAGE, "there is no queue missing"),
    "messages peek missing": (ExitCode.USAGE, "there is no queue missing"),
    "restore missing.zip --plan": (ExitCode.DEGRADED, "missing.zip cannot be read"),
    "status --no-such-option": (ExitCode.USAGE, "No such option"),
}
# How a question names the cluster, options that name one that does not exist, and the error that they get.
NAMES = {
    "demo": ("the demo in /", "--stack absent", "no Docker engine answers"),
    "swarm": ("stack fog.", "--stack absent", "stack absent is not deployed"),
    "hosts": ("the one with the prefix rabbitmq in Redis at ", "--demo", "there is no demo in"),
}


@pytest.fixture(scope="module", params=KINDS)
def kind(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.fixture(scope="module")
def operator(kind: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Operator]:
    with KINDS[kind](tmp_path_factory.mktemp(kind)) as operator:
        operator.run("wait --whole")
        operator.write_definitions("definitions.json", QUEUE)
        operator.run("provision --file definitions.json --yes")
        wait_until(lambda: QUEUE in queue_names(operator), PATIENCE_SECONDS, "the new queue is listed")
        yield operator


def queue_names(operator: Operator) -> list[str]:
    return [queue["name"] for queue in operator.json("queues")]


@pytest.mark.parametrize("line", READING)
def test_a_command_that_reads_gives_text_and_the_same_json(operator: Operator, line: str) -> None:
    document = operator.json(line)
    rows = document if isinstance(document, list) else [document]

    assert {" ".join(sorted(row)) for row in rows} == {READING[line]}
    assert operator.run(line).stdout.strip()[0] not in "{["


def test_doctor_makes_every_check(operator: Operator) -> None:
    assert_nothing_is_unknown(lambda: operator.run("doctor").stdout)


def test_the_workload_is_checked_and_shown(operator: Operator) -> None:
    wait_until(lambda: operator.json("status")["unchecked"] == [], PATIENCE_SECONDS, "every kind of warning is checked")

    assert operator.json("status --fail-on-warning")["warnings"] == []
    assert all(member["disk"] and member["memory"] for member in operator.json("top")["members"])
    assert "DISK FREE" in operator.run("top").stdout


@pytest.mark.parametrize("line", REFUSED)
def test_a_mistake_gets_the_same_exit_code_and_message(operator: Operator, line: str) -> None:
    exit_code, message = REFUSED[line]

    assert message in operator.run(line, exit_code).stderr


def test_a_pause_shows_in_the_status_with_advice_for_this_cluster(operator: Operator) -> None:
    assert set(operator.json("pause --why maintenance")) == {"paused", "seconds", "until"}
    try:
        status = operator.json("status", ExitCode.DEGRADED)
        text = operator.run("status", ExitCode.DEGRADED).stdout
    finally:
        resumed = operator.json("resume")

    assert status["paused"].endswith("maintenance")
    assert " ".join(["rmqcluster", *operator.choice, "resume"]) in text
    assert resumed == {"resumed": True, "was": status["paused"]}
    operator.run("wait --whole")


def test_provision_plans_with_a_file_of_this_host(operator: Operator) -> None:
    operator.write_definitions("edited.json", "invoices")

    plan = operator.json("provision --plan --file edited.json")

    assert set(plan) == {"definitions", "leftovers"}
    assert [row["name"] for row in plan["definitions"]["rows"] if row["action"] == "add"] == ["/fog invoices"]
    assert "invoices" not in queue_names(operator)


def test_a_backup_is_a_file_of_this_host(operator: Operator) -> None:
    backup = operator.json("backup backup.zip --no-messages")
    plan = operator.json("restore backup.zip --plan")

    assert " ".join(sorted(backup)) == (
        "at bytes cluster_id database definitions directory_included encrypted file internal_exchanges_included "
        "is_exact lacking messages_included not_saved rabbitmq rmqcluster"
    )
    assert zipfile.is_zipfile(operator.directory / "backup.zip")
    assert " ".join(sorted(plan)) == "backup consequences database definitions overwrites refused replicas"
    assert plan["backup"]["cluster_id"] == operator.json("status")["cluster_id"]
    assert plan["definitions"] == []


def test_messages_come_from_a_file_of_this_host_and_go_to_one(operator: Operator) -> None:
    operator.write_messages("in.jsonl", ["first", "second"])

    imported = operator.json(f"messages import {QUEUE} in.jsonl")
    exported = operator.json(f"messages export {QUEUE} out.jsonl --remove")

    for result in (imported, exported):
        assert " ".join(sorted(result)) == "bytes exchanges messages notes queue vhost"
        assert result["messages"] == 2
    assert operator.read_messages("out.jsonl") == ["first", "second"]


def test_a_purge_deletes_nothing_as_a_plan_or_without_consent(operator: Operator) -> None:
    operator.write_messages("kept.jsonl", ["kept"])
    operator.run(f"messages import {QUEUE} kept.jsonl")

    plan = operator.json("purge --plan")
    operator.run("purge --all", ExitCode.DEGRADED)

    operator.run(f"messages export {QUEUE} left.jsonl --remove")
    assert operator.read_messages("left.jsonl") == ["kept"]
    assert (set(plan), plan["outcome"]) == ({"outcome", "queues", "point", "warnings"}, "planned")
    assert QUEUE in str(plan["queues"])


@pytest.mark.parametrize("line", LIFECYCLE)
def test_a_change_is_planned_or_plain_hosts_are_told_what_to_do(operator: Operator, kind: str, line: str) -> None:
    keys, instead = LIFECYCLE[line]

    if kind == "hosts":
        assert instead in operator.run(f"{line} --plan", ExitCode.USAGE).stderr
    else:
        assert " ".join(sorted(operator.json(f"{line} --plan"))) == keys
    status = operator.json("status")
    assert (status["verdict"], status["size"]) == ("healthy", 1)


def test_a_members_shell_has_rabbitmqs_tools(operator: Operator) -> None:
    assert "/fog" in operator.run("shell rabbitmq -- rabbitmqctl list_vhosts").stdout


def test_a_bundle_is_a_file_of_this_host(operator: Operator) -> None:
    file = operator.directory / "bundle.tar.gz"

    assert operator.json(f"bundle {file.name}") == {"file": str(file)}
    with tarfile.open(file) as bundle:
        assert any("status" in name for name in bundle.getnames())


@only_a_stack
def test_a_stack_is_chosen_by_its_name_without_its_files(operator: Operator) -> None:
    assert not (operator.directory / ".env").exists()

    by_name = replace(operator, choice=["--stack", "fog"])

    assert by_name.json("status")["cluster_id"] == operator.json("status")["cluster_id"]
    assert QUEUE in queue_names(by_name)


@pytest.mark.proves("H6")
@release_on_a_stack
def test_a_purge_names_its_cluster_and_never_falls_back_to_another(operator: Operator, kind: str) -> None:
    name, absent, error = NAMES[kind]
    operator.write_messages("spared.jsonl", ["spared"])
    operator.run(f"messages import {QUEUE} spared.jsonl")

    asked = operator.run("purge --all", ExitCode.DEGRADED)
    misdirected = operator.execute([*absent.split(), "purge", "--all", "--yes"])
    operator.run(f"messages export {QUEUE} still-there.jsonl --remove")

    assert f"Cluster: {name}" in asked.stdout + asked.stderr
    assert misdirected.returncode != 0
    assert error in misdirected.stderr
    assert operator.read_messages("still-there.jsonl") == ["spared"]


@pytest.mark.release
@pytest.mark.proves("H6")
@only_a_stack
def test_yes_does_not_put_back_a_secret_that_was_rotated_out(operator: Operator) -> None:
    settings = operator.directory.with_name("stack") / ".env"
    outdated = settings.read_text()
    operator.run("rotate http-token --yes")
    current = settings.read_text()

    settings.write_text(outdated)
    try:
        refused = operator.run("up --yes", ExitCode.DEGRADED)
    finally:
        settings.write_text(current)

    assert "--yes does not put back secrets that were rotated out (RMQCLUSTER_HTTP_TOKEN)" in refused.stderr
    assert operator.json("up --plan")["steps"] == []
