"""A member moves to another host, with the real program at both ends."""

import shutil

import pytest

from rmqcluster.broker.node.move_mark import MoveMark
from rmqcluster.deploy.hosts import aliases, layout, network, preflight
from rmqcluster.deploy.hosts.project import members
from rmqcluster.deploy.rollout.model import Consent, RolloutPlan
from rmqcluster.errors import CommandFailed
from tests.deploy.hosts.mock_hosts import HOSTS, REDIS, THREE, MockHost, serving
from tests.support.redis_server import free_port

DATA = "/var/lib/rabbitmq/mnesia"
MESSAGES = f"{DATA}/rabbit@mq1/msg_stores/0.rdq"


@pytest.fixture
def moving(fresh):
    fresh.set(RABBITMQ_DIST_PORT=str(free_port()))
    fresh.roll_out()
    fresh.hosts["mq1"].write(MESSAGES, "confirmed")
    fresh.set(MEMBER_HOSTS="mq1=mq4,mq2,mq3")
    return fresh


def running(site):
    return [name for name, host in site.hosts.items() if layout.UNIT in host.units]


def hosts_file(site, name):
    return site.hosts[name].path(layout.HOSTS_FILE).read_text()


@pytest.mark.ci
def test_the_member_and_its_redis_move_and_the_old_host_is_cleared(moving):
    change = moving.change()
    assert change.redis_plan().differences[0] == f"{REDIS}: moves from mq1 to mq4"
    change.platform.commit()
    change.platform.deploy([REDIS])
    moving.fleet.refresh()
    assert change.platform.observe().seat("mq1").differences == (
        "moves from mq1 to mq4, with all its data",
        "member.pem: changed",  # It has to name the new host.
    )

    change.platform.copy_ahead("mq1", print)
    assert running(moving) == ["mq1", "mq2", "mq3"]
    change.platform.deploy(["mq1"])
    change.platform.observe()
    change.platform.tidy()

    assert running(moving) == ["mq2", "mq3", "mq4"]
    assert moving.hosts["mq4"].path(MESSAGES).read_text() == "confirmed"
    assert moving.steps() == []
    assert moving.fleet.facts["mq1"].settings["RABBITMQ_NODENAME"] == "rabbit@mq1"
    assert moving.fleet.record.hosts == {"mq1": "mq4", "mq2": "mq2", "mq3": "mq3"}
    assert {facts.redis_host for facts in moving.fleet.facts.values()} == {"mq4"}
    assert {name for name in moving.hosts if "10.0.0.4 mq1" in hosts_file(moving, name)} == {"mq2", "mq3", "mq4"}
    old = moving.hosts["mq1"]
    assert not old.units
    assert not [path for top in ("/var", "/etc/rmqcluster") for path in old.path(top).rglob("*") if path.is_file()]


@pytest.mark.release
def test_an_undone_edit_takes_the_newer_data_back(moving):
    moving.set(REDIS_ON="mq2")
    moving.deploy(REDIS, "mq1")
    moving.hosts["mq4"].write(MESSAGES, "confirmed since")
    moving.set(MEMBER_HOSTS="mq1,mq2,mq3")

    moving.deploy("mq1")
    moving.change().platform.tidy()

    assert running(moving) == list(THREE)
    assert moving.hosts["mq1"].path(MESSAGES).read_text() == "confirmed since"
    assert not moving.hosts["mq4"].path(MESSAGES).exists()
    assert {hosts_file(moving, name) for name in moving.hosts} == {HOSTS}
    assert not any(layout.ALIAS_WATCH in host.units for host in moving.hosts.values())


@pytest.mark.ci
def test_a_failed_handover_starts_the_member_again_where_it_was(moving):
    platform = moving.change().platform
    moving.hosts["mq4"].write(MESSAGES, "has appeared since the plan")

    with pytest.raises(CommandFailed, match=r"(?s)mq1 has not moved: .*has other data.*started again on mq1"):
        platform.deploy(["mq1"])

    assert running(moving) == list(THREE)
    assert MoveMark.read(moving.hosts["mq1"].path(DATA)) is None


@pytest.mark.release
def test_a_complete_copy_that_still_has_its_mark_is_started(moving):
    old, new = (moving.hosts[name].path(DATA) for name in ("mq1", "mq4"))
    moving.change().platform.commit()
    moving.hosts["mq1"].stop(layout.UNIT)
    shutil.copytree(old, new)
    MoveMark(token="same").write(new)
    MoveMark(has_left=True, token="same").write(old)

    moving.deploy("mq1")

    assert running(moving) == ["mq2", "mq3", "mq4"]
    assert MoveMark.read(new) is None


def test_a_silent_old_host_is_not_replaced_by_a_blank_one(moving):
    moving.hosts["mq1"].is_reachable = False
    moving.hosts["mq1"].units.clear()

    moves = moving.change().platform.moves

    for listed in (None, ["rabbit@mq1"]):
        assert "mq1: its data may be there" in "\n".join(moves.unreachable_data(listed))
    assert not list(moves.unreachable_data(["rabbit@mq2", "rabbit@mq3"]))


def test_a_host_that_asks_dns_first_is_refused(moving):
    moving.hosts["mq1"].is_reachable = False
    moving.hosts["mq1"].units.clear()
    moving.hosts["mq3"].write(layout.NSSWITCH, "hosts: dns files\n")

    assert "mq3: a member that moves needs a line in /etc/hosts" in moving.refusals()


def test_exchanging_a_living_host_is_answered_with_the_edit_that_moves_it(site):
    site.set(MEMBER_HOSTS="mq1,deploy@mq4,mq3")
    site.change()

    [refusal] = preflight.membership_refusals(site.fleet, serving(*THREE))

    assert "write mq2=deploy@mq4 in MEMBER_HOSTS" in refusal


@pytest.fixture
def single(fresh):
    fresh.set(MEMBER_HOSTS="mq1", RABBITMQ_DIST_PORT=str(free_port()))
    fresh.roll_out(["mq1"])
    fresh.hosts["mq1"].write(MESSAGES, "confirmed")
    return fresh


@pytest.fixture
def without_validation(monkeypatch):
    """Skip the one check that runs a command on the hosts."""
    monkeypatch.setattr(preflight, "validated", lambda *_, **__: RolloutPlan())


@pytest.mark.release
def test_the_only_member_moves_and_can_move_back(single):
    single.set(MEMBER_HOSTS="mq1=mq2")
    assert single.change().platform.moves.differences("mq1") == ["moves from mq1 to mq2, with all its data"]
    assert single.plan().refusals == ()

    single.deploy(REDIS, "mq1")
    single.change().platform.tidy()

    assert running(single) == ["mq2"]
    assert single.hosts["mq2"].path(MESSAGES).read_text() == "confirmed"
    single.set(MEMBER_HOSTS="mq1")
    assert single.change().platform.moves.differences("mq1") == ["moves from mq2 to mq1, with all its data"]


@pytest.mark.ci
@pytest.mark.parametrize("is_stopped", [False, True])
def test_replacing_all_hosts_founds_no_second_cluster(site, without_validation, is_stopped):
    if is_stopped:
        for host in site.hosts.values():
            host.units.clear()
    site.set(MEMBER_HOSTS="mq4", REDIS_ON="mq4")

    assert "the cluster is on mq1, mq2, mq3, and MEMBER_HOSTS names none" in site.refusals()
    assert site.change().redis_plan() is None


def test_a_new_cluster_in_place_of_silent_hosts_needs_consent(single, without_validation):
    single.hosts["mq1"].is_reachable = False
    single.set(MEMBER_HOSTS="mq1=mq2")
    assert "mq1 is unreachable" in single.refusals()

    single.set(MEMBER_HOSTS="mq2", REDIS_ON="mq2")
    plan = single.change().plan()

    assert (plan.refusals, [step.consent for step in plan.steps]) == ((), [Consent.EMPTY_CLUSTER])


@pytest.mark.parametrize("reason", ["cleaned", "another id", "file deleted"])
def test_a_cluster_that_is_meant_to_be_new_is_founded(single, without_validation, reason):
    single.set(MEMBER_HOSTS="mq1=mq2")
    if reason == "cleaned":
        single.hosts["mq1"] = MockHost(single.directory.parent / "cleaned" / "mq1")
    else:
        del single.hosts["mq1"]  # contacting it would raise KeyError
    if reason == "another id":
        single.set(CLUSTER_ID="of a copy")
    if reason == "file deleted":
        (single.directory / "last-hosts.json").unlink()

    plan = single.change().plan()

    assert (plan.refusals, [step.consent for step in plan.steps]) == ((), [None])
    assert [host.destination for host in single.fleet.hosts.values()] == ["mq2"]


@pytest.mark.parametrize("text", ["=mq4", "mq1=", "a=b=c", "a=x,A=y", "a=x,b=x", "-a=x", "a@b=x", "a=x:22", "ä=x"])
def test_a_list_of_members_that_is_not_valid(text):
    with pytest.raises(ValueError, match=r"\w"):
        members(text)


def test_a_list_of_members():
    assert members("mq1=deploy@mq4, mq2") == {"deploy@mq4": "mq1", "mq2": ""}


@pytest.mark.parametrize(
    "text", [HOSTS, HOSTS.replace("\n", "\r\n"), "", "# mq1\n\n10.0.0.1\tMQ1 # the first\n::1 mq1 mq10\n"]
)
def test_an_alias_is_the_only_line_with_its_name_and_can_be_undone(text):
    changed = aliases.with_aliases(text, {"mq1": ["10.0.0.4"]})

    rows = [line.partition("#")[0].lower().split() for line in changed.splitlines()]
    assert [row[0] for row in rows if "mq1" in row] == ["10.0.0.4"]
    assert all(any(name in row for row in rows) for name in ("mq10", "mq1.example.org") if name in text)
    assert aliases.with_aliases(changed, {"mq1": ["10.0.0.4"]}) == changed
    assert aliases.with_aliases(changed, {}) == text


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("hosts: files dns", True),
        ("hosts: mymachines resolve [!UNAVAIL=return] files dns", True),
        ("#hosts: dns", True),
        ("hosts: dns files", False),
        ("hosts: ldap # files", False),
    ],
)
def test_the_order_of_name_lookups(line, expected):
    assert network.prefers_hosts_file(f"passwd: files\n{line}\n") is expected
