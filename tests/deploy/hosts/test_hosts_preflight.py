"""What is refused before any host is changed."""

import shutil

import pytest

from rmqcluster.cli.main import run
from rmqcluster.deploy.hosts import firewall, layout, preflight
from rmqcluster.deploy.hosts.facts import UnitState
from rmqcluster.deploy.rollout.model import COOKIE
from rmqcluster.errors import ConfigurationError
from rmqcluster.operate.targets.over_ssh import SshTarget
from tests.deploy.hosts.mock_hosts import THREE, serving


def test_the_needs_of_all_hosts_are_named_together(fresh):
    fresh.hosts["mq1"].has_redis = False
    fresh.hosts["mq1"].units[layout.PACKAGE_UNIT] = UnitState("active")
    shutil.rmtree(fresh.hosts["mq2"].rabbitmq)
    fresh.hosts["mq3"].write("/var/lib/rabbitmq/mnesia/rabbit@mq3/rabbit_serial", "1")

    running, missing, foreign, redis = fresh.refusals().splitlines()

    assert running.startswith("mq1: another broker runs")
    assert missing.startswith("mq2: RMQCLUSTER_RABBITMQ_DIR: there is no readable RabbitMQ")
    assert foreign.startswith("mq3: it has another broker's data")
    assert "rmqcluster adopt" in foreign
    assert "Install the package of Redis or Valkey" in redis


@pytest.mark.parametrize(
    ("edit", "refusal"),
    [
        ({"CLUSTER_ID": "new"}, "mq1 belongs to a cluster with another CLUSTER_ID"),
        ({"REDIS_ON": "", "REDIS_HOST": "elsewhere"}, "it uses another Redis"),
        ({"RMQCLUSTER_PREFIX": "other"}, "it uses another Redis or prefix"),
        ({"RABBITMQ_MNESIA_BASE": "/srv/empty"}, "its data is neither in the former nor in the new"),
    ],
)
def test_an_edit_that_would_cut_a_member_off(site, edit, refusal):
    site.set(**edit)

    assert refusal in site.refusals()


def test_a_new_cookie_while_a_member_is_stopped(site):
    site.hosts["mq2"].units.clear()
    site.set(**{COOKIE: "new"})

    assert site.refusals().startswith(f"mq2: it is stopped, and has another {COOKIE}")


def test_a_package_that_was_upgraded_on_one_host(site):
    site.hosts["mq2"].install_rabbitmq("4.2.6")

    assert "4.2.5 on mq1, 4.2.6 on mq2" in site.refusals()
    assert "mq2: a restart would upgrade RabbitMQ" in next(preflight.restart_refusals(site.fleet))


def test_settings_from_before_a_rotation(site):
    old = site.fleet.project.variables["MQ_APP1_PASS"]
    site.set(MQ_APP1_PASS="new")
    site.roll_out()
    site.set(MQ_APP1_PASS=old)

    assert "values of MQ_APP1_PASS that were replaced" in site.refusals()


def test_a_copy_of_the_directory_without_its_ca(site):
    site.set(TLS="both")
    site.roll_out()
    shutil.rmtree(site.directory / "tls")

    with pytest.raises(ConfigurationError, match="the members trust a CA that is not in"):
        site.change()
    assert not (site.directory / "tls").exists()


def test_a_takeover_with_other_secrets_or_without_a_file(site):
    site.hosts["mq1"].path(layout.START_RECORD).unlink()
    (site.directory / "enabled_plugins").unlink()
    site.set(MQ_ADMIN_PASS="other")

    assert "runs with another MQ_ADMIN_PASS" in site.refusals()
    assert "would lose /etc/rabbitmq/enabled_plugins" in site.refusals()


@pytest.mark.parametrize("words", ["down --yes", "restart --yes", "replace 2 --yes"])
def test_hosts_that_were_installed_by_hand_obey_no_directory_with_another_cookie(site, monkeypatch, capsys, words):
    for name in THREE:
        for record in (layout.START_RECORD, layout.CLUSTER_RECORD):
            site.hosts[name].path(record).unlink()
    site.set(**{COOKIE: "of another init"})
    site.close()
    monkeypatch.chdir(site.directory)
    monkeypatch.setattr(SshTarget, "fleet", lambda _: site.new_fleet())

    assert run(words.split()) != 0

    assert f"mq1 was installed by hand, and belongs to a cluster with another {COOKIE}" in capsys.readouterr().err
    assert not any(site.hosts[name].units[layout.UNIT].is_stopped for name in THREE)


def test_a_takeover_of_settings_that_systemd_reads_differently(site):
    host = site.hosts["mq1"]
    host.path(layout.START_RECORD).unlink()
    host.write(layout.UNITS / layout.UNIT, "[Service]\nEnvironmentFile=/etc/rmqcluster/.env\n")
    host.write("/etc/rmqcluster/.env", "MQ_APP2_PASS=back\\slash\n")

    assert "mq1: /etc/rmqcluster/.env: line 1 has another value for the installed unit" in site.refusals()


def test_a_member_is_replaced_only_after_the_operator_has_forgotten_it(site):
    site.set(MEMBER_HOSTS="mq1,mq2,mq4")
    site.change()
    assert "cannot leave while others join" in next(preflight.membership_refusals(site.fleet, serving(*THREE)))

    site.hosts["mq3"].is_reachable = False
    site.change()

    assert "rmqcluster forget -- rabbit@mq3" in next(preflight.membership_refusals(site.fleet, serving(*THREE)))
    assert list(preflight.membership_refusals(site.fleet, serving("mq1", "mq2"))) == []


def test_a_new_member_that_could_not_join_is_refused(fresh):
    fresh.hosts["mq1"].blocked_ports = (15678,)
    fresh.hosts["mq3"].loopback_ports = (4369,)

    redis, epmd = fresh.refusals().splitlines()

    assert redis.startswith("mq1: mq2, mq3 cannot reach its TCP ports 15678. Open them")
    assert "epmd.socket listens only on loopback" in epmd


def test_blocked_ports_of_a_running_cluster_are_only_a_warning(site):
    site.hosts["mq2"].blocked_ports = (25672, *range(6000, 6501))
    wanted = site.change()._wanted

    findings = firewall.findings(site.fleet, wanted)

    assert not findings.refusals
    [warning] = findings.warnings
    assert "ports 25672, 6000 to 6500, without which streams cannot commit" in warning


@pytest.mark.parametrize(
    ("variables", "count"), [({"BACKUP": "1"}, 1), ({"BACKUP": "0"}, 0), ({"BACKUP_TO": "/srv/points"}, 0)]
)
def test_the_port_for_copies_of_points_is_needed_only_for_local_ones(site, variables, count):
    site.hosts["mq2"].blocked_ports = (15689,)
    wanted = site.change()._wanted
    site.fleet.project.variables.update(variables)

    warnings = firewall.findings(site.fleet, wanted).warnings

    assert ["ports 15689" in warning for warning in warnings] == [True] * count
