"""The unit and `check` on a host with a real systemd. No broker runs."""

import pytest

from tests.hosts.systemd_rig import COOKIE, INSTALL_UNIT, SETTINGS, documented, install, pip_install, write_settings
from tests.support.systemd.files import INSTALL_SECONDS
from tests.support.systemd.syntax_cases import SYSTEMD_READS
from tests.support.systemd.testbed import systemd_hosts

pytestmark = [pytest.mark.slow, pytest.mark.timeout(INSTALL_SECONDS)]

UNIT = "/etc/systemd/system/rmqcluster.service"


@pytest.fixture(scope="module")
def installed():
    with systemd_hosts(["mq1"]) as testbed:
        install(testbed.hosts["mq1"])
        yield testbed.hosts["mq1"]


@pytest.fixture
def host(installed):
    """Its member starts no broker, since it waits for two others."""
    write_settings(installed, SETTINGS)
    installed.type(f"{INSTALL_UNIT}; systemctl enable rmqcluster")
    yield installed
    installed.type("systemctl stop rmqcluster")
    print(installed.journal())


def problems(host):
    return [line for line in host.run("rmqcluster check").stdout.splitlines() if line.startswith("problem: ")]


def test_systemd_reads_a_file_as_we_assume(installed):
    def value_from(content):
        script = "cat > /run/case; systemd-run --quiet --pipe --property=EnvironmentFile=/run/case printenv --null X"
        printed = installed.run(script, content).stdout
        return printed.removesuffix("\0") if printed else None

    assert {content: value_from(content) for content in SYSTEMD_READS} == SYSTEMD_READS


def test_the_unit_starts_with_what_check_approves(host):
    write_settings(host, SETTINGS.replace("RABBITMQ_", "export RABBITMQ_") + "RMQCLUSTER_SIZE=3 # members\n")

    host.type("rmqcluster check; systemctl start rmqcluster")

    assert host.type("cat /var/lib/rabbitmq/.erlang.cookie").strip() == COOKIE
    assert COOKIE not in host.journal()


def test_a_refusal_is_an_error_in_the_journal(host):
    write_settings(host, SETTINGS + "MQ_ADMIN_PASS='open\n")

    assert host.run("systemctl start rmqcluster").returncode != 0
    assert "/etc/rmqcluster/.env: line 4" in host.type("journalctl --sync; journalctl -t rmqcluster --priority=err")


def test_check_refuses_secret_files_that_the_service_cannot_read(host):
    host.type("echo secret > /home/secret; install -m 600 /home/secret /srv/; cp /srv/secret /root/")
    admin = "MQ_ADMIN_USER=admin\nMQ_ADMIN_PASS_FILE=/srv/secret\n"
    others = "MQ_APP1_USER=a\nMQ_APP1_PASS_FILE=/home/secret\nMQ_APP2_USER=b\nMQ_APP2_PASS_FILE=secret\n"
    write_settings(host, SETTINGS + admin + others)

    assert [line.split(": ")[1] for line in problems(host)] == [
        f"MQ_{name}_PASS_FILE" for name in ("ADMIN", "APP1", "APP2")
    ]

    write_settings(host, SETTINGS + admin)
    host.type("chown rabbitmq /srv/secret; rmqcluster check; systemctl start rmqcluster")


@pytest.mark.parametrize("state", ["start", "stop"])
def test_a_host_with_an_earlier_unit_keeps_its_values(host, state):
    write_settings(host, SETTINGS + "MQ_ADMIN_USER=admin\nMQ_ADMIN_PASS=pa\\ss\n")
    host.type(f"sed -i 's/^LoadCredential=.*:/EnvironmentFile=/' {UNIT}; systemctl daemon-reload")
    host.type(f"systemctl {state} rmqcluster")

    [problem] = problems(host)
    assert "line 5 has another value" in problem
    assert "line 5 has another value" in host.run(INSTALL_UNIT).stderr
    assert "\nEnvironmentFile=/etc/rmqcluster/.env\n" in host.path(UNIT).read_text()

    write_settings(host, SETTINGS + "MQ_ADMIN_USER=admin\nMQ_ADMIN_PASS='pass'\n")
    host.type(INSTALL_UNIT)
    assert "EnvironmentFile" not in host.path(UNIT).read_text()


def test_needrestart_leaves_the_member_alone(host):
    def is_restarted_by_an_upgrade():
        before = host.type("systemctl start rmqcluster; systemctl show --property=MainPID rmqcluster")
        host.type("python=$(realpath /usr/bin/python3); cp $python /usr/bin/new; mv /usr/bin/new $python")
        print(host.type("needrestart -l -r a"))
        return host.type("systemctl show --property=MainPID rmqcluster") != before

    advice = documented("echo '$nrconf")
    assert is_restarted_by_an_upgrade()
    assert advice in host.type("rmqcluster check")

    host.type(advice)
    assert not is_restarted_by_an_upgrade()
    assert "needrestart" not in host.type("rmqcluster check")


def test_systemd_rates_the_unit_as_ok(host):
    verdict = host.type("systemd-analyze security rmqcluster").strip().splitlines()[-1]
    print(verdict)

    assert " OK" in verdict


def test_the_documented_installation_replaces_the_same_version(installed):
    installed.type("touch checkout/rmqcluster/newer.py")

    pip_install(installed)

    assert installed.run("/opt/rmqcluster/bin/python -c 'import rmqcluster.newer'").returncode == 0
