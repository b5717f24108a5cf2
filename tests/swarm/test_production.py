"""Three hosts with TLS only and tasks: every secret rotates under load, and a backup outlives the stack."""

import json
import ssl
from contextlib import closing

import pika
import pytest

from rmqcluster.base.timed_http import TimedConnection, ask, login
from rmqcluster.deploy.swarm.deploy.inside import postgres_tool
from tests.support.common import wait_until
from tests.support.drivers.on_swarm import AMQPS, SUPERVISOR
from tests.support.drivers.traffic import Traffic
from tests.support.drivers.validator import validated
from tests.support.swarm.stack import BROKERS, NAME, POSTGRES, Stack
from tests.support.swarm.swarms import Swarm

pytestmark = [pytest.mark.timeout(3000), pytest.mark.alone]
TASK_SECONDS = 180.0
ACCOUNTS = {"MQ_ADMIN_PASS": "admin", "MQ_SCHEDULER_PASS": "scheduler", "MQ_APP1_PASS": "app1"}
ACCOUNTS |= {f"MQ_NODE{number}_PASS": f"worker{number}" for number in (1, 2, 3)}
REDIS_USERS = {"REDIS_PASS": "rmqcluster", "REDIS_ADMIN_PASS": "admin"}
POSTGRES_ROLES = {"POSTGRES_PASS": "scheduler", "POSTGRES_APP_PASS": "app"}
TRIED = {*ACCOUNTS, *REDIS_USERS, *POSTGRES_ROLES, "RABBITMQ_ERLANG_COOKIE", "RMQCLUSTER_HTTP_TOKEN"}
CONNECT_WITH_COOKIE = """
import os, sys
sys.path.insert(0, "/opt/rmqcluster")
from rmqcluster.broker.node.cookie_switch import CookieSwitch
from rmqcluster.base.config.load import load
from rmqcluster.base.config.settings import Secret
CookieSwitch(load(os.environ, None, role="client"), os.environ, ()).has_keyring(sys.argv[1], Secret(input()))"""


@pytest.fixture(scope="module")
def stack(three: Swarm, tmp_path_factory: pytest.TempPathFactory) -> Stack:
    found = Stack(three, tmp_path_factory.mktemp("stack"), TASKS="1")
    found.set(TLS="1", **{f"WORKER_{tier}_PLACEMENT": "node.role == manager" for tier in ("SMALL", "MEDIUM", "LARGE")})
    assert set(found.secrets()) == TRIED, "`_accepted` has to try every secret of .env"
    print(found.make("up"))
    return found


def test_all_secrets_rotate_under_load(stack: Stack) -> None:
    one, two, three = stack.swarm.hosts
    old = stack.secrets()
    with stack.driver(one) as driver, stack.submitting(every_seconds=8) as keys:
        certificate, traffic = _certificate(driver), Traffic(driver.servers())
        with validated(driver, traffic) as allowance:
            allowance.restarted.update(driver.nodes())
            print(stack.killed("rotate", "--all", host=two, at=": restarted", after=15))
            new = stack.secrets()
            said = stack.succeeds("rotate", "--all", "--yes", host=three)
            print(said)
            assert "continuing the rotation" in said
            assert stack.secrets() == new
            allowance.ledger.use(driver.servers().listed)
        traffic.delete()
        assert _certificate(driver) != certificate
        assert not set(old.values()) & set(new.values())
        assert _accepted(stack, driver, old) == []
        assert _accepted(stack, driver, new) == sorted(new)
    assert len(keys) >= 10
    query = "select key from task where state = 'succeeded'"
    wait_until(lambda: set(keys) <= set(stack.sql(query).split()), TASK_SECONDS, "every task has succeeded")
    assert "the running stack is up to date" in stack.make("up")
    assert len([name for name in one.docker("secret", "ls", "--format", "{{.Name}}").split() if "cookie" in name]) == 1


def test_a_backup_outlives_the_stack(stack: Stack, tmp_path) -> None:
    file, tasks = str(tmp_path / "fog.zip"), "select id, key, state, result from task order by number"
    stack.succeeds("task", "submit", "hello", "--wait", "--payload", "Ada")
    with stack.driver() as driver:
        _api(driver, "PUT", "/api/users/by-hand", {"password": "kept-by-its-hash", "tags": "management"})
        _api(driver, "PUT", "/api/permissions/%2Ffog/by-hand", {"configure": "", "write": "", "read": ".*"})
        _api(driver, "PUT", "/api/queues/%2Ffog/by-hand", {"durable": True, "arguments": {"x-queue-type": "quorum"}})
        before = _definitions(driver), stack.sql(tasks)
    print(stack.succeeds("backup", file, host=stack.swarm.hosts[1]))

    stack.make("clean", STACK=NAME)
    stack.make("up")
    assert stack.sql(tasks) == ""
    print(stack.succeeds("restore", file, "--yes", host=stack.swarm.hosts[2]))

    with stack.driver() as driver:
        assert (_definitions(driver), stack.sql(tasks)) == before
        assert _logs_in(driver, "by-hand", "kept-by-its-hash")
    assert "Hello, Ada" in stack.succeeds("task", "submit", "hello", "--wait", "--payload", "Ada")


def _accepted(stack: Stack, driver, secrets: dict[str, str]) -> list[str]:
    """Those that open anything."""
    cookie, token = secrets["RABBITMQ_ERLANG_COOKIE"], {"Authorization": f"Bearer {secrets['RMQCLUSTER_HTTP_TOKEN']}"}
    ping = ("sh", "-c", 'REDISCLI_AUTH=$(cat) redis-cli --tls --cacert /run/secrets/tls_ca -p 6380 --user "$0" ping')
    select = postgres_tool("psql", "-c", "select 1")
    found = {name: _logs_in(driver, user, secrets[name]) for name, user in ACCOUNTS.items()}
    for name, user in REDIS_USERS.items():
        found[name] = "PONG" in stack.exec("redis", *ping, user, said=secrets[name]).stdout
    for name, role in POSTGRES_ROLES.items():
        account = {"POSTGRES_USER": role, "POSTGRES_PASSWORD_FILE": "/dev/stdin"}
        found[name] = stack.exec(POSTGRES, *select, said=secrets[name], **account).returncode == 0
    found["RABBITMQ_ERLANG_COOKIE"] = any(
        stack.exec(BROKERS[0], "python3", "-c", CONNECT_WITH_COOKIE, node, said=cookie).returncode == 0
        for node in driver.nodes()
    )
    supervisors = (TimedConnection(*driver.address(f"{name}:{SUPERVISOR}"), timeout=30) for name in BROKERS)
    found["RMQCLUSTER_HTTP_TOKEN"] = any(ask(one, "POST", "/resume", token)[0] != 401 for one in supervisors)
    return sorted(name for name in secrets if found[name])


def _logs_in(driver, user: str, password: str) -> bool:
    options, account = pika.SSLOptions(driver.tls, BROKERS[0]), pika.PlainCredentials(user, password)
    place = (*driver.address(f"{BROKERS[0]}:{AMQPS}"), "/fog", account)
    try:
        pika.BlockingConnection(pika.ConnectionParameters(*place, ssl_options=options)).close()
    except pika.exceptions.ProbableAuthenticationError:
        return False
    return True


def _certificate(driver) -> str:
    return ssl.get_server_certificate(driver.address(f"{BROKERS[0]}:{AMQPS}"), timeout=30)


def _api(driver, method: str, path: str, body: object = None):
    account = driver.servers().listed[0]
    headers = login(account.user, account.password) | {"Content-Type": "application/json"}
    with closing(driver.management(driver.nodes()[0], 60)) as connection:
        connection.request(method, path, body and json.dumps(body), headers)
        answer = connection.getresponse()
        said = answer.read()
    assert answer.status < 300, said
    return json.loads(said) if said else None


def _definitions(driver) -> dict[str, list[str]]:
    """Without password hashes, whose salt changes when an account of `.env` is provisioned."""
    found = _api(driver, "GET", "/api/definitions")
    found["users"] = [{**one, "password_hash": ""} for one in found["users"]]
    found["exchanges"] = [one for one in found["exchanges"] if not one["name"].startswith("amq.")]
    kinds = ("users", "permissions", "policies", "queues", "exchanges", "bindings")
    return {kind: sorted(json.dumps(one, sort_keys=True) for one in found[kind]) for kind in kinds}
