"""What the hosts report to the rollout's planner, and what its moves leave on them."""

import pytest

from rmqcluster.deploy.hosts import change, layout, ssh
from rmqcluster.deploy.hosts.facts import UnitState, digest
from rmqcluster.deploy.rollout.loop import NotReplicated
from rmqcluster.deploy.rollout.model import COOKIE, Intent, Underway
from rmqcluster.deploy.rollout.questions import Observer
from rmqcluster.deploy.rollout.survey import Survey
from rmqcluster.errors import Busy, PlatformUnavailable
from tests.deploy.hosts.mock_hosts import HOSTS, REDIS, THREE

pytestmark = pytest.mark.ci

RESTARTS = ["restart mq1", "restart mq2", "restart mq3"]
CONF = "/etc/rabbitmq/rabbitmq.conf"


def redis_conf(site):
    return site.hosts["mq1"].path("/etc/rmqcluster/redis/redis.conf").read_text()


def test_a_new_cluster_is_deployed_at_once_and_is_then_up_to_date(fresh):
    host = fresh.hosts["mq2"]
    host.write("/var/lib/rabbitmq/.erlang.cookie", "the package's")
    assert fresh.steps() == [f"deploy mq1 mq2 mq3 {REDIS}"]
    assert {file.name: file.read_text() for file in host.path("/etc").iterdir()} == {"hosts": HOSTS}

    fresh.roll_out()

    assert fresh.steps() == []
    assert not host.path("/var/lib/rabbitmq/.erlang.cookie").exists()
    assert host.path("/etc/rmqcluster/.env").stat().st_mode & 0o777 == 0o600


def test_a_killed_change_is_continued_and_its_secret_arrives_intact_but_is_not_shown(site):
    password = """a 'b' "c" \\n $(d) # é"""
    site.set(MQ_APP1_PASS=password, RMQCLUSTER_LOG="json")
    assert site.plan().differences == ("RMQCLUSTER_LOG: not set -> json", "MQ_APP1_PASS: changed")

    site.deploy("mq1")

    assert site.steps() == RESTARTS[1:]
    assert site.fleet.facts["mq1"].settings["MQ_APP1_PASS"] == password


def test_an_edit_on_a_host_is_shown_and_needs_a_restart_even_if_the_directory_has_it_too(site):
    (site.directory / "rabbitmq.conf").write_text("heartbeat = 5\n")
    site.deploy("mq1", "mq3")
    site.hosts["mq2"].write(CONF, "heartbeat = 5\n")

    assert site.plan().differences == (f"mq2: {CONF} was edited on the host, and is replaced",)


def test_a_second_attempt_still_rolls_back_to_the_files_that_worked(site):
    conf = site.directory / "rabbitmq.conf"
    good = conf.read_text()
    for attempt in "12":
        conf.write_text(f"heartbeat = {attempt}\n")
        platform = site.change().platform
        platform.remember(Intent(underway={"mq1": Underway(attempt, reversible=True)}))
        platform.deploy(["mq1"])

    platform.roll_back("mq1")

    conf.write_text(good)
    assert site.plan().differences == ()


def test_the_latest_intent_counts_even_if_only_one_host_has_it(site):
    platform = site.change().platform
    site.hosts["mq1"].is_reachable = site.hosts["mq2"].is_reachable = False
    with pytest.raises(PlatformUnavailable):
        platform.remember(Intent(spread=True))
    site.hosts["mq1"].is_reachable = site.hosts["mq2"].is_reachable = True

    assert site.change().platform.observe().intent.spread


def test_an_unreachable_host_is_not_a_stopped_member(site):
    platform = site.change().platform
    site.hosts["mq2"].is_reachable = False

    with pytest.raises(PlatformUnavailable):
        platform.observe()
    assert site.refusals() == "mq2 is unreachable"


def test_a_supervisor_that_exits_fails_this_run_and_is_started_by_the_next(site):
    platform = site.change().platform
    platform.deploy(["mq1"])
    site.hosts["mq1"].units[layout.UNIT] = UnitState("failed")

    assert "the last words of rmqcluster.service" in platform.observe().seat("mq1").failure
    assert not site.change().platform.observe().seat("mq1").deployed


def test_two_changes_exclude_each_other_but_not_a_plan(site, monkeypatch):
    monkeypatch.setattr(ssh, "LOCK_SECONDS", 0)
    site.change()

    site.new_fleet().contact_all(lock=False)
    with pytest.raises(Busy, match="another command is changing mq1"):
        site.new_fleet().contact_all(lock=True)


def test_redis_accepts_the_old_password_until_the_last_member_is_back(site):
    old = digest(site.fleet.project.variables["REDIS_PASS"].encode())
    site.set(REDIS_PASS="new", **{COOKIE: "another"})
    assert site.steps() == [f"deploy {REDIS}", f"install-secret {COOKIE}", *RESTARTS]

    site.deploy(REDIS)
    assert old in redis_conf(site)
    assert digest(b"new") in redis_conf(site)
    site.deploy(*THREE)
    assert [companion.early for companion in site.change().platform.observe().companions] == [False]
    site.deploy(REDIS)
    assert old not in redis_conf(site)


def test_tls_takes_two_changes_in_each_direction(fresh):
    site = fresh
    site.set(TLS="0")
    site.roll_out()
    stages = []
    for setting in "1100":
        site.set(TLS=setting)
        is_outage = "full-stop mq1 mq2 mq3" in site.steps()
        site.roll_out()
        stages.append((site.fleet.facts["mq3"].tls, is_outage, "tls-port" in redis_conf(site)))

    assert stages == [("both", False, True), ("only", True, True), ("both", True, True), ("off", False, False)]


def test_upgraded_packages_need_one_restart_of_each_member(site):
    for host in site.hosts.values():
        host.install_rabbitmq("4.2.6")
    assert "RabbitMQ: 4.2.5 -> 4.2.6" in site.plan().differences

    site.deploy("mq1")

    assert site.steps() == RESTARTS[1:]


def test_hosts_that_are_no_longer_listed_are_retired_and_lose_their_secrets(site):
    site.set(MEMBER_HOSTS="mq1,mq2,mq3,mq4,mq5")
    assert site.steps() == ["add mq4", "add mq5", *RESTARTS, "spread"]
    site.roll_out(site.hosts)
    site.set(MEMBER_HOSTS="mq1,admin@mq2,mq3")
    assert site.steps() == [*RESTARTS, "retire mq5 mq4", "remove mq5 mq4"]

    site.roll_out()

    assert site.fleet.record.hosts == {"mq1": "mq1", "mq2": "admin@mq2", "mq3": "mq3"}
    assert list(site.hosts["mq5"].root.rglob(".env")) == []


def test_redis_moves_without_a_restart_of_any_member(site):
    site.set(REDIS_ON="mq3")
    move, consequence = site.change().redis_plan().differences
    assert move == f"{REDIS}: moves from mq1 to mq3"
    assert "ends any pause" in consequence

    site.deploy(REDIS)

    assert site.steps() == []
    assert [name for name, host in site.hosts.items() if layout.REDIS_UNIT in host.units] == ["mq3"]


def test_redis_leaves_an_unreachable_host_only_once_it_is_silent_there(site):
    site.hosts["mq1"].is_reachable = False
    site.set(REDIS_ON="mq2")
    assert site.change().redis_plan() is None
    assert "mq1: its Redis still answers" in site.refusals()

    site.hosts["mq1"].units.clear()

    assert site.change().redis_plan().steps


def test_only_the_releases_in_use_are_kept(site):
    host = site.hosts["mq1"]
    for name in ("0.1-unused", "0.2-previous"):
        host.write(layout.RELEASES / name / "file", "")
    host.write(layout.PREVIOUS / layout.LAUNCHER, f'"{layout.RELEASES}/0.2-previous"')

    site.change().platform.tidy()

    assert [path.name for path in host.path(layout.RELEASES).iterdir()] == ["0.2-previous"]


def test_without_a_change_a_degraded_cluster_is_reported_with_its_reason(site, monkeypatch):
    monkeypatch.setattr(change, "SETTLE_SECONDS", 0)
    monkeypatch.setattr(Observer, "survey", lambda _: Survey(unsettled="a disk alarm"))

    with pytest.raises(NotReplicated, match="nothing to change, but the cluster is not healthy: a disk alarm"):
        change.await_health(site.change().platform, print, "there is nothing to change")


def test_a_host_tells_whether_its_broker_was_killed(site):
    site.plan()
    fleet = site.fleet
    site.hosts["mq2"].write(f"/var/lib/rabbitmq/mnesia/rmqcluster/{fleet.facts['mq2'].node}/unclean", "")

    assert fleet.call(fleet.started, "was_killed", fleet.project.identity) == {"mq1": False, "mq2": True, "mq3": False}


def test_a_new_application_restarts_no_member_and_reaches_the_hosts_settings_last(site):
    site.set(MQ_APP2_USER="blog", MQ_APP2_PASS="canary")
    platform = site.change().platform
    seat = platform.observe().seat("mq2")
    assert (seat.differences, seat.applications) == ((), ("MQ_APP2_PASS: set", "MQ_APP2_USER: set"))

    platform.tidy()

    after = site.change().platform.observe().seat("mq2")
    assert (after.differences, after.applications, after.instance) == ((), (), seat.instance)
    assert site.fleet.facts["mq2"].settings["MQ_APP2_PASS"] == "canary"
