"""What `status` and `doctor` say of logins on a real demo, and the ways into and out of a lockout."""

import pytest

from rmqcluster.base.config.settings import TlsMode
from rmqcluster.base.timed_http import login
from rmqcluster.deploy.demo import layout, setups
from tests.deploy.demo.login_rig import INTERVAL, connect, is_usable, outcomes, sends_and_receives
from tests.support.clusters.typed_demo import COMMAND_SECONDS, typed_demo
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.directory_server import running_directory

pytestmark = [pytest.mark.broker, pytest.mark.slow, pytest.mark.timeout(2 * COMMAND_SECONDS)]
UP = ("--demo", "up", "--yes")


def put(demo, path, body):
    admin = demo.servers().listed[0]
    connection = demo.management()
    connection.request(
        "PUT", f"/api/{path}", body, {"Content-Type": "application/json", **login(admin.user, admin.password)}
    )
    assert connection.getresponse().status in (201, 204)
    connection.close()


@pytest.mark.release
@pytest.mark.proves("N5", "N6")
def test_a_lockout_can_be_meant_is_reported_and_can_be_taken_back():
    with typed_demo(1) as demo:
        with demo.edited("rabbitmq.conf", lambda text: f"{text}proxy_protocol = true\n"):
            demo.environment[INTERVAL] = "0"
            assert f"not tested with a message: {INTERVAL} is 0" in demo.run(*UP)
            assert "logins are not tested" in demo.run("--demo", "status")
            demo.environment[INTERVAL] = ""
            assert "UNAVAILABLE  0 of 1 members serve" in demo.run(*UP, code=2)
            assert "proxy_protocol" in demo.run("--demo", "doctor", code=1)
        assert "HEALTHY" in demo.run(*UP)
        assert is_usable(demo.state, demo.state.node(1).amqp_port)
        assert "login check succeeded" in demo.run("--demo", "doctor")


def test_an_account_s_own_trouble_stops_no_restart():
    with typed_demo(1, mode=TlsMode.ONLY) as demo:
        put(demo, "user-limits/app1/max-connections", '{"value": 0}')
        demo.run("--demo", "restart", "--yes")
        assert outcomes(demo) == ["accepted"]
        put(demo, "users/app1", '{"password": "changed by hand", "tags": ""}')
        put(demo, "vhost-limits/%2Ffog/max-connections", '{"value": 0}')
        demo.run("--demo", "restart", "--yes")
        assert outcomes(demo) == ["full"]
        assert "PLAIN login refused" not in demo.state.log_file(1).read_text()


@pytest.mark.proves("N5")
def test_a_directory_that_hangs_is_named_and_no_restart_is_advised(monkeypatch):
    with running_directory() as directory:
        shipped = layout.shipped
        additions = {"rabbitmq.conf": directory.configuration}
        monkeypatch.setattr(layout, "shipped", lambda name: shipped(name) + additions.get(name, ""))
        monkeypatch.setattr(setups, "DEFAULT_PLUGINS", "[rabbitmq_management,rabbitmq_auth_backend_ldap].\n")
        with typed_demo(3, settings={INTERVAL: "10"}) as demo:
            wait_until(lambda: outcomes(demo) == ["accepted"] * 3, PATIENCE_SECONDS, "all members accept logins")
            assert_binds_come_from_login_checks(demo, directory)
            brokers = demo.brokers()
            with connect(demo.state, demo.state.node(1).amqp_port) as connection:
                directory.answers.clear()

                def all_hang():
                    assert sends_and_receives(connection)
                    return outcomes(demo) == ["hangs"] * 3

                wait_until(all_hang, 2 * PATIENCE_SECONDS, "the logins hang on all members")
                status = demo.run("--demo", "status", code=1)
                assert "DEGRADED  new logins hang on 3 of 3 members; connected clients stay connected." in status
                assert "check the authentication backend" in status
                assert "restart" not in status
                assert sends_and_receives(connection)
            directory.answers.set()
            wait_until(lambda: outcomes(demo) == ["accepted"] * 3, PATIENCE_SECONDS, "logins work again")
            assert demo.brokers() == brokers


def assert_binds_come_from_login_checks(demo, directory):
    """Count in checks, not in seconds: each of them is one bind, and nothing else logs in at rest."""

    def checks():
        logs = (demo.state.log_file(node.number).read_text() for node in demo.state.nodes)
        return sum(log.count("rmqcluster login check: user") for log in logs)

    checks_before = checks()
    binds_before = len(directory.binds)
    wait_until(lambda: checks() >= checks_before + 6, PATIENCE_SECONDS, "six further checks")
    binds = len(directory.binds) - binds_before
    assert 3 <= binds <= checks() - checks_before + 3
