"""The backup service on hosts over ssh: what `up` and the other commands do with it, and with its local points."""

import json
from dataclasses import replace

import pytest

from rmqcluster.base.config import env_file
from rmqcluster.cli import rollout
from rmqcluster.cli.hosts.deployment import SshHosts
from rmqcluster.cli.main import run
from rmqcluster.cluster.core.points import SERVICE_REMOVED
from rmqcluster.deploy.backups import keys, sealing
from rmqcluster.deploy.hosts import change, layout, libraries
from rmqcluster.deploy.hosts.facts import UnitState
from rmqcluster.deploy.rollout import applications, planner
from rmqcluster.deploy.rollout.model import COOKIE, Observed, StepKind
from rmqcluster.deploy.rollout.questions import Observer
from rmqcluster.destinations.storage import StorageFailed
from rmqcluster.errors import CommandFailed, ExitCode
from rmqcluster.operate.targets.over_ssh import SshTarget
from tests.deploy.hosts.mock_hosts import THREE, serving
from tests.support.redis_server import free_port

pytestmark = pytest.mark.ci


@pytest.fixture
def in_directory(fresh, monkeypatch):
    """Three members without the service. Commands are real, except that a rollout only deploys what it has planned."""

    def plan(self, **_):
        if refusals := change.preflight.unreachable(self._fleet):
            return change.RolloutPlan(refusals=tuple(refusals))
        return planner.plan(applications.settled(Observed(self.platform.observe(), serving(*self._fleet.started))))

    def follow(platform, plan, *_, **__):
        for step in plan.steps:
            if step.kind in (StepKind.DEPLOY, StepKind.RESTART):
                platform.deploy(step.names)
        return plan

    fresh.set(RABBITMQ_DIST_PORT=str(free_port()))
    fresh.roll_out()
    fresh.close()
    monkeypatch.chdir(fresh.directory)
    monkeypatch.setattr(SshTarget, "fleet", lambda target: target.enter_context(fresh.new_fleet()))
    monkeypatch.setattr(Observer, "survey", lambda *_: serving(*THREE))
    monkeypatch.setattr(Observer, "stop_losses", lambda _: [])
    monkeypatch.setattr(change.HostsChange, "plan", plan)
    monkeypatch.setattr(rollout, "follow", follow)
    return fresh


@pytest.fixture
def shop(in_directory, capsys):
    assert run(["up"]) == ExitCode.OK
    capsys.readouterr()
    return in_directory


def instances(site, unit=layout.BACKUP_UNIT):
    return {name: host.units[unit] for name, host in site.hosts.items() if unit in host.units}


def point(site):
    return f"{layout.LOCAL_POINTS}/{keys.find_keys(site.directory).points.fingerprint}/points/0000000001"


def settings_on(host):
    return env_file.parse(host.path(layout.BACKUP_FILES[layout.BACKUP_ENV].path).read_bytes(), "").values


def sealed_on(site, name):
    return sealing.unseal(site.hosts[name].path(layout.SEALED_DIRECTORY).read_bytes(), keys.find_keys(site.directory))


def test_a_plan_writes_nothing_and_up_starts_the_service_on_every_host_without_a_restart(in_directory, capsys):
    site = in_directory
    members = instances(site, layout.UNIT)

    assert run(["up", "--plan", "--json"]) == ExitCode.OK
    assert [step["words"] for step in json.loads(capsys.readouterr().out)["steps"]] == ["deploy the backup service"]
    assert not instances(site)
    assert keys.find_keys(site.directory) is None

    assert run(["up"]) == ExitCode.OK

    output = capsys.readouterr().out
    assert "a lost site is not covered" in output
    assert str(site.directory / keys.KEY_FILE) in output
    assert (tuple(instances(site)), instances(site, layout.UNIT)) == (THREE, members)
    assert {".env", "definitions.json", "tls/ca.pem"} <= sealed_on(site, "mq2").files.keys()
    services = instances(site)
    assert run(["up"]) == ExitCode.OK
    assert "up to date" in capsys.readouterr().out
    assert instances(site) == services


def test_the_service_gets_only_its_own_secrets_and_no_member_gets_its_libraries(shop):
    host = shop.hosts["mq2"]
    variables = shop.new_fleet().project.variables
    on_host = b"".join(path.read_bytes() for path in host.path("/etc").rglob("*") if path.is_file())

    assert keys.find_keys(shop.directory).directory.identity.value.encode() not in on_host
    assert settings_on(host)[COOKIE] == variables[COOKIE]
    assert not {"REDIS_PASS", "MQ_APP1_PASS", "RMQCLUSTER_HTTP_TOKEN"} & settings_on(host).keys()
    for name in (layout.BACKUP_ENV, layout.BACKUP_KEY):
        assert host.path(layout.BACKUP_FILES[name].path).stat().st_mode & 0o777 == 0o600
    assert "libraries-" in host.path(layout.BACKUP_FILES[layout.BACKUP_LAUNCHER].path).read_text()
    assert "libraries-" not in host.path(layout.MEMBER_FILES[layout.LAUNCHER].path).read_text()
    shop.change().platform.tidy()
    assert list(host.path(layout.RELEASES).glob("libraries-*/pyrage"))


def test_an_existing_cluster_is_offered_the_service_and_not_given_it(in_directory, capsys):
    in_directory.set(BACKUP="")

    assert run(["up", "--plan"]) == ExitCode.OK
    assert "BACKUP=1" in capsys.readouterr().out
    assert run(["up"]) == ExitCode.OK

    assert not instances(in_directory)
    assert keys.find_keys(in_directory.directory) is None


def test_its_settings_restart_only_the_service_and_a_file_of_the_directory_restarts_nothing(shop, capsys):
    members, before = instances(shop, layout.UNIT), instances(shop)
    shop.set(BACKUP_EVERY_SECONDS="10")

    assert run(["up"]) == ExitCode.OK

    assert "backup service: BACKUP_EVERY_SECONDS: not set -> 10" in capsys.readouterr().out
    after = instances(shop)
    assert all(after[name] != before[name] for name in THREE)
    (shop.directory / "tls/notes.txt").write_text("new")
    assert run(["up"]) == ExitCode.OK
    assert sealed_on(shop, "mq3").files["tls/notes.txt"].content == b"new"
    assert (instances(shop, layout.UNIT), instances(shop)) == (members, after)


def test_each_instance_gets_a_new_secret_together_with_its_member(shop):
    shop.set(MQ_ADMIN_PASS="rotated")

    shop.deploy("mq2")

    assert [name for name in THREE if settings_on(shop.hosts[name])["MQ_ADMIN_PASS"] == "rotated"] == ["mq2"]
    assert sealed_on(shop, "mq2").settings["MQ_ADMIN_PASS"] != "rotated"


@pytest.mark.parametrize("other_edit", [{}, {"RMQCLUSTER_LOG": "json"}])
def test_a_host_that_is_down_holds_up_a_change_only_if_that_also_concerns_the_members(shop, capsys, other_edit):
    shop.hosts["mq3"].is_reachable = False
    shop.set(BACKUP_EVERY_SECONDS="10", **other_edit)

    assert run(["up"]) != ExitCode.OK

    assert "mq3 is unreachable" in capsys.readouterr().err
    changed = [name for name in THREE if "BACKUP_EVERY_SECONDS" in settings_on(shop.hosts[name])]
    assert changed == ([] if other_edit else ["mq1", "mq2"])
    assert "rabbit@mq3" in settings_on(shop.hosts["mq1"])["STACK_MEMBERS"]


def test_a_service_that_does_not_start_is_reported_and_the_other_hosts_get_theirs(in_directory, capsys):
    host = in_directory.hosts["mq1"]
    host.start = lambda unit: host.units.update({unit: UnitState("failed")})

    assert run(["up"]) != ExitCode.OK

    assert f"the last words of {layout.BACKUP_UNIT}" in capsys.readouterr().err
    assert [name for name, unit in instances(in_directory).items() if unit.runs] == ["mq2", "mq3"]
    with SshTarget(in_directory.directory) as target:
        assert f"{layout.BACKUP_UNIT} on mq1 has FAILED" in target.failing_services()
    del host.start
    assert run(["up"]) == ExitCode.OK
    assert "backup service on mq1: is not running" in capsys.readouterr().out


def test_without_its_libraries_the_former_service_goes_on(shop, monkeypatch, capsys):
    def fail(_):
        raise CommandFailed("pip cannot download them")

    before = instances(shop)
    monkeypatch.setattr(libraries.Libraries, "archives", fail)
    monkeypatch.setattr(libraries, "_pins", lambda: {"pyrage": libraries.PinnedPackage("pyrage", "99", ())})

    assert run(["up"]) != ExitCode.OK

    assert capsys.readouterr().err.count("pip cannot download them") == 1
    assert instances(shop) == before


@pytest.mark.parametrize("edit", [{"BACKUP_EVERY_SECONDS": "1"}, {"BACKUP_TO": "vault"}, {"BACKUP": "perhaps"}])
def test_a_bad_setting_changes_nothing(shop, capsys, edit):
    before = instances(shop)
    shop.set(**edit)

    assert run(["up"]) == ExitCode.CONFIGURATION

    assert next(iter(edit)) in capsys.readouterr().err
    assert instances(shop) == before


def test_a_lost_key_is_replaced_only_on_purpose_and_the_new_one_gets_a_place_of_its_own(shop, monkeypatch, capsys):
    monkeypatch.setattr(SshTarget, "ask", lambda *_: None)
    old_place = settings_on(shop.hosts["mq1"])["BACKUP_VOLUME"]
    for name in (keys.KEY_FILE, keys.POINTS_KEY_FILE):
        (shop.directory / name).unlink()

    assert run(["up"]) == ExitCode.CONFIGURATION

    assert "runs with a key that" in capsys.readouterr().err
    assert keys.find_keys(shop.directory) is None
    for switch in "01":
        shop.set(BACKUP=switch)
        assert run(["up"]) == ExitCode.OK
    new_place = settings_on(shop.hosts["mq1"])["BACKUP_VOLUME"]
    assert new_place != old_place
    assert point(shop).startswith(new_place)


def test_a_directory_on_the_hosts_is_made_only_where_its_parent_exists(shop, capsys):
    shop.set(BACKUP_TO="/mnt/vault/100% shop")
    for name in ("mq1", "mq2"):
        shop.hosts[name].path("/mnt/vault").mkdir(parents=True)

    assert run(["up"]) != ExitCode.OK

    assert "mq3: the user rmqcluster-backup" in capsys.readouterr().err
    assert "BACKUP_TO" not in settings_on(shop.hosts["mq3"])
    unit = shop.hosts["mq1"].path(layout.UNITS / layout.BACKUP_UNIT).read_text()
    assert 'ReadWritePaths="/mnt/vault/100%% shop"' in unit


def test_declining_removes_the_service_and_its_secrets_but_not_its_points(shop, monkeypatch):
    requests = []
    monkeypatch.setattr(SshTarget, "ask", lambda _, request: requests.append((request.argument, instances(shop))))
    shop.hosts["mq1"].write(point(shop), "a point")
    shop.set(BACKUP="0")

    assert run(["up"]) == run(["up"]) == ExitCode.OK

    assert requests == [(SERVICE_REMOVED, {})]
    assert not shop.hosts["mq1"].path(layout.BACKUP_HOME).exists()
    assert shop.hosts["mq1"].path(point(shop)).exists()


def test_down_stops_it_and_clean_removes_it_with_its_points(shop):
    shop.hosts["mq1"].write(point(shop), "a point")

    assert run(["down", "--yes"]) == ExitCode.OK
    assert not instances(shop)
    assert shop.hosts["mq1"].path(point(shop)).exists()

    assert run(["clean", "--name", "shop"]) == ExitCode.OK
    left = [
        path
        for path in shop.hosts["mq1"].root.rglob("*")
        if "rmqcluster" in str(path.relative_to(shop.hosts["mq1"].root))
    ]
    assert [path.name for path in left] == [layout.LOCK.name]


def test_a_member_that_leaves_loses_the_service_and_its_points_can_still_be_read(shop):
    shop.hosts["mq3"].write(point(shop), "a point")
    shop.set(RMQCLUSTER_SIZE="1")
    shop.change().platform.tidy()
    shop.close()
    shop.hosts["mq2"].is_reachable = False

    assert [*instances(shop)] == ["mq1"]
    with SshTarget(shop.directory) as target:
        first, third, absent = SshHosts(target).point_storages()
        assert (first.list("points"), first.get("points/0000000001")) == ({}, None)
        assert (third.list("points"), third.get("points/0000000001")) == ({"points/0000000001": 7}, b"a point")
        with pytest.raises(StorageFailed, match="mq2 is unreachable"):
            absent.list("points")


@pytest.mark.release
def test_the_points_move_with_their_member_even_if_that_command_was_killed(shop):
    shop.hosts["mq2"].write("/var/lib/rabbitmq/mnesia/rabbit@mq2/messages", "confirmed")
    shop.hosts["mq2"].write(point(shop), "a point")
    shop.set(MEMBER_HOSTS="mq1,mq2=mq4,mq3")
    moving = shop.change()
    moving.platform.commit()
    moving.platform.copy_ahead("mq2", print)
    moving.platform.deploy(["mq2"])
    shop.close()

    assert run(["up"]) == ExitCode.OK

    assert [*instances(shop)] == ["mq1", "mq3", "mq4"]
    assert shop.hosts["mq4"].path(point(shop)).read_text() == "a point"
    assert not shop.hosts["mq2"].path(point(shop)).exists()
    assert settings_on(shop.hosts["mq4"])["BACKUP_HOST"] == "mq4"


def test_logs_has_every_instance(shop, capsys):
    assert run(["logs", "backup"]) == ExitCode.OK

    lines = capsys.readouterr().out.splitlines()
    assert sorted(line.split()[0] for line in lines) == [f"backup-{name}" for name in THREE]


def test_a_library_is_copied_only_if_it_fits_and_a_failed_download_says_what_to_do(site, monkeypatch, tmp_path):
    here = site.fleet.facts["mq1"].interpreter
    monkeypatch.setenv("PIP_NO_INDEX", "1")
    monkeypatch.setenv("PIP_FIND_LINKS", str(tmp_path))

    assert len(libraries.Libraries(("pyrage",), here).archives()) == 1
    with pytest.raises(CommandFailed, match=r"cannot download pyrage .* on s390x: .*PIP_FIND_LINKS"):
        libraries.Libraries(("pyrage",), replace(here, machine="s390x")).archives()


def test_every_locked_library_belongs_to_a_module():
    assert {name for names in libraries.PACKAGES.values() for name in names} == libraries._pins().keys()
