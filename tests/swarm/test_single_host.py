"""The stack on a Swarm of one host: from nothing to healthy, and what happens to it there."""

import base64
import http.client
import json
import re
import socket
import sys
import time
from pathlib import Path

import pytest
from hosts import Host
from images import OFFICIAL, PROJECT, Images
from robustness.traffic import goes_on
from stack import BROKERS, MAKE_SECONDS, NAME, POSTGRES, REDIS, SERVICES, Stack, assert_rejoined, restarted
from support import wait_until
from swarms import Swarm

from rmqcluster.broker.version import as_numbers
from rmqcluster.client import Consumer, Publisher
from rmqcluster.client.ledger import Ledger

STOP_SECONDS = 9.0  # rmqcluster leaves in 8, and docker stop kills after 10
COMES_BACK_SECONDS = 120.0
ANSWER_SECONDS = 5.0
HELD_SECONDS = 20.0  # of which most is an election

pytestmark = pytest.mark.timeout(900)


@pytest.fixture(scope="module")
def stack(single: Swarm, tmp_path_factory: pytest.TempPathFactory) -> Stack:
    """Deployed once; each test leaves it whole."""
    found = Stack(single, tmp_path_factory.mktemp("stack"))
    said = found.make("up")
    assert "rabbitmq1: healthy" in said, said
    return found


@pytest.mark.smoke
def test_up_ends_healthy_with_the_report_and_the_consoles(stack: Stack) -> None:
    """From nothing, one command: everything is healthy when it ends, and it says where the consoles are."""
    said = stack.make("up")

    for line in ("Service Health", "rabbitmq2: healthy", "redis: healthy", "Redis Coordinator", "postgres: healthy"):
        assert line in said.splitlines()
    assert "Members: rabbit@rabbitmq1 rabbit@rabbitmq2 rabbit@rabbitmq3" in said
    assert re.search(r"rabbitmq3 +http://[\d.]+:15674/", said)
    assert "the running stack is up to date" in said


@pytest.mark.smoke
def test_the_brokers_are_as_new_as_their_suite(
    stack: Stack, images: Images, capsys: pytest.CaptureFixture[str]
) -> None:
    """Debian unstable is the only source of RabbitMQ 4.3 for these tests."""
    host = stack.swarm.manager
    found = host.docker("exec", stack.container("rabbitmq1", host), "rabbitmqctl", "version").split()[-1]
    with capsys.disabled():
        print(f" RabbitMQ {found} ", end="")

    assert as_numbers(found) >= ((4, 3) if images.suite == "sid" else (3, 10))


@pytest.mark.smoke
def test_a_directory_takes_the_place_of_a_checkout(stack: Stack, tmp_path: Path) -> None:
    """`swarm init` writes the same stack: with the same `.env`, `swarm up` there finds the running one up to date."""
    variables = {"PYTHONPATH": str(PROJECT), "ENV_FILE": str(stack.env_file), "SINGLE_HOST": "1"}
    command = ["env", "--chdir", str(tmp_path), sys.executable, "-m", "rmqcluster", "swarm"]
    for words in (["init", "."], ["up"]):
        done = stack.swarm.manager.run(*command, *words, environment=variables, seconds=MAKE_SECONDS)
        assert done.returncode == 0, f"{words}:\n{done.stdout}{done.stderr}"

    assert "the running stack is up to date" in done.stdout

    file, before = tmp_path / "definitions.json", stack.brokers()
    edited = json.loads(file.read_text())
    edited["queues"].append(
        {"vhost": "/fog", "name": "added", "durable": True, "arguments": {"x-queue-type": "quorum"}}
    )
    file.write_text(json.dumps(edited))
    done = stack.swarm.manager.run(*command, "up", environment=variables, seconds=MAKE_SECONDS)
    assert (done.returncode, "add queue /fog added" in done.stdout) == (0, True), f"{done.stdout}{done.stderr}"
    assert "done: 0 added, 0 changed, 1 removed" in stack.make("up", REMOVE_LEFTOVERS="1", YES="1")
    assert stack.brokers() == before, "an edit of the definitions restarts no member"


@pytest.mark.smoke
def test_a_killed_container_comes_back_by_itself(stack: Stack) -> None:
    """SIGKILL of a broker's container under load: Swarm starts it again, it rejoins with its disk, nothing is lost."""
    host, seen = stack.swarm.manager, stack.history()
    with stack.under_load(restarts=["rabbitmq2"]) as ledger:
        old = stack.container("rabbitmq2", host)
        host.docker("kill", old)
        goes_on(ledger)
        new = stack.await_new_container("rabbitmq2", host, old)
    assert_rejoined(stack, "rabbitmq2", seen)
    last = stack.make("logs", NAME="rabbitmq2").splitlines()[-1].partition("| ")[2]
    assert last in _said(host, new), "the last line is not of the container that runs"


@pytest.mark.smoke
def test_a_task_runs_whatever_was_killed_before(stack: Stack) -> None:
    """`make submit` prints its result, also right after the loss of a scheduler, a worker, PostgreSQL or a broker."""
    host = stack.swarm.manager
    for name in ("", "scheduler", "worker-small", POSTGRES, "rabbitmq3"):
        if name:
            host.docker("kill", stack.container(name, host).split()[0])
            if name == POSTGRES:
                wait_until(lambda: stack.run_make("tasks").returncode == 0, COMES_BACK_SECONDS, "PostgreSQL answers")
        assert "Hello, Ada!" in stack.make("submit", NAME="hello", PAYLOAD="Ada"), name
    assert {"small", "medium", "large"} <= set(stack.make("workers").split())
    stack.await_whole()


@pytest.mark.smoke
def test_the_failover_test_passes_against_it(stack: Stack) -> None:
    """`make test-failover TARGET=swarm`: the master is killed under load, nothing is lost, all deadlines are met."""
    assert "passed" in stack.make("test-failover", TARGET="swarm").splitlines()


@pytest.mark.smoke
def test_x3_up_restarts_one_broker_after_the_other(stack: Stack) -> None:
    """X3: `make up` with one changed line shows it, and the next broker goes only when the last has caught up.

    Here also a changed password: it holds when all are through, though they are configured differently in the meantime.
    """
    host, worker, password = stack.swarm.manager, "worker1", "another-password-of-the-worker"
    before = {name: stack.container(name, host) for name in BROKERS}
    stack.set(RMQCLUSTER_SETTLE_SECONDS="5", MQ_NODE1_PASS=password)
    with stack.under_load(restarts=BROKERS):
        said = stack.make("up")
    after = {name: stack.container(name, host) for name in BROKERS}

    assert "RMQCLUSTER_SETTLE_SECONDS: not set -> 5" in said.splitlines()
    assert sorted(restarted(said)) == list(BROKERS)
    assert all(before[name] != after[name] for name in BROKERS)
    assert "rabbitmq1: healthy" in said
    host.docker("exec", after["rabbitmq2"], "rabbitmqctl", "authenticate_user", worker, password)


def test_tasks_come_through_random_faults(stack: Stack) -> None:
    """`make chaos TASKS=1 TARGET=swarm` accounts for every task, and leaves the stack as it was."""
    said = stack.make("chaos", TASKS="1", TARGET="swarm", MINUTES="1", SEED="1")
    assert "0 lost, 0 recorded twice, 0 unexplained" in said.splitlines()
    assert "the running stack is up to date" in stack.make("up")


def test_x2_a_raw_deployment_restarts_all_at_once_and_recovers(stack: Stack) -> None:
    """X2: `docker stack deploy` with one changed line: an outage, said as one, and then everything is there again."""
    host = stack.swarm.manager
    before = {name: stack.container(name, host) for name in BROKERS}
    stack.set(RMQCLUSTER_SETTLE_SECONDS="6")
    file = stack.env_file.with_suffix(".yml")
    file.write_text(stack.render())
    with stack.under_load(restarts=BROKERS):
        host.docker("stack", "deploy", "--resolve-image", "never", "-c", str(file), NAME, seconds=120)
        after = {name: stack.await_new_container(name, host, before[name], COMES_BACK_SECONDS) for name in BROKERS}
    assert after == {name: stack.container(name, host) for name in BROKERS}, "a broker was restarted again"


@pytest.mark.proves("S6")
def test_x4_docker_stop_leaves_in_order(stack: Stack) -> None:
    """X4: `docker stop` gives ten seconds: the broker has left before, exits 0, and is told as stopped, not as lost."""
    host = stack.swarm.manager
    with stack.under_load(restarts=["rabbitmq3"]):
        old = stack.container("rabbitmq3", host)
        started_at = time.monotonic()
        host.docker("stop", old)
        took = time.monotonic() - started_at
        code = host.docker("inspect", "--format", "{{.State.ExitCode}}", old)
        stack.await_new_container("rabbitmq3", host, old)

    assert code == "0"
    assert took < STOP_SECONDS


def test_x4_a_restart_of_the_engine_is_borne(stack: Stack) -> None:
    """X4: dockerd stops in order with everything on it, starts again, and the cluster serves without an operator."""
    host = stack.swarm.manager
    stack.make("postgres-create-db", DB="kept")
    host.stop()
    host.start()
    wait_until(lambda: stack.is_whole(), COMES_BACK_SECONDS, "the cluster is whole again")

    assert "kept" in stack.make("postgres")


def test_x6_a_second_task_on_the_volume_waits(stack: Stack) -> None:
    """X6: a task on a volume whose old task still runs touches nothing, waits for the lock and says so."""
    host = stack.swarm.manager
    image = host.docker("inspect", "--format", "{{.Image}}", stack.container("rabbitmq1", host))
    volume = f"{NAME}_rabbitmq1_data:/var/lib/rabbitmq"
    cookie = stack.secrets()["RABBITMQ_ERLANG_COOKIE"]
    environment = ["--env", f"RABBITMQ_ERLANG_COOKIE={cookie}", "--hostname", "rabbitmq1"]
    twin = host.docker("run", "--detach", "--network", "none", "--volume", volume, *environment, image)
    try:
        words = wait_until(
            lambda: found if "is in use by" in (found := _said(host, twin)) else "",
            30,
            "the second task says that it waits for the lock",
        )
    finally:
        host.docker("rm", "--force", twin)

    assert "rabbitmq1" in words
    assert stack.is_whole()


def test_what_a_dead_members_consumer_held_comes_soon_again(stack: Stack) -> None:
    """A message that a lost member's client holds is with another consumer in seconds, not in RabbitMQ's minute."""
    with stack.driver() as driver:
        first, second, _ = driver.servers().listed
        ledger = Ledger(driver.servers(), queues=1, publishers=1, prefix="held")
        ledger.declare()
        [queue] = ledger.queues  # of its own: the stack's workers read the task queues
        stack.await_whole()
        with Publisher(driver.servers()) as publisher:
            publisher.publish("", queue, b"held").result()
        holder = Consumer(queue, driver.servers().but([first]))
        held = holder.get(HELD_SECONDS)
        driver.kill(driver.nodes()[0])
        try:
            with Consumer(queue, driver.servers().but([second])) as other:
                again = other.get(HELD_SECONDS)
                again.ack()
        finally:
            holder.close(0)
            driver.start(driver.nodes()[0])
        stack.await_whole()
        ledger.delete()
    assert (held.body, again.body) == (b"held", b"held")


def test_a_service_of_another_stack_connects_as_documented(stack: Stack, tmp_path: Path) -> None:
    """The compose file of docs/applications.md, with a drill as the application; and once by way of a supervisor."""
    host = stack.swarm.manager
    [written] = re.findall(
        r"```yaml\n(# docker stack deploy.*?)```", (PROJECT / "docs/applications.md").read_text(), re.S
    )
    image = host.docker("inspect", "--format", "{{.Image}}", stack.container("rabbitmq1", host))
    drill = '[rmqcluster, drill, --seconds, "3"]'
    file = tmp_path / "shop.yml"
    (tmp_path / "app1.pass").write_text(stack.secrets()["MQ_APP1_PASS"])
    for servers in ("dns+amqp://rabbitmq", "http://rabbitmq:15680"):
        service = written.replace("image: shop", f"image: {image}\n    entrypoint: {drill}")
        file.write_text(service.replace("dns+amqp://rabbitmq", servers))
        host.docker("stack", "deploy", "--resolve-image", "never", "--compose-file", str(file), "shop")
        try:
            wait_until(lambda: "lost                 0" in _said_by_service(host), COMES_BACK_SECONDS, "it has counted")
        finally:
            host.docker("stack", "rm", "shop")
            wait_until(lambda: not host.docker("ps", "--quiet", "--filter", "name=shop_"), 60, "it is gone")


def _said_by_service(host: Host) -> str:
    return host.run("docker", "service", "logs", "--raw", "shop_shop").stdout


def _said(host: Host, container: str) -> str:
    done = host.run("docker", "logs", container)
    return done.stdout + done.stderr


def test_redis_is_killed_and_flushed_without_harm(stack: Stack) -> None:
    """A killed Redis is started again; an emptied one is filled again by the brokers; no message is lost."""
    host = stack.swarm.manager
    with stack.under_load(restarts=[]) as ledger:
        old = stack.container(REDIS, host)
        host.docker("kill", old)
        stack.await_new_container(REDIS, host, old)
        goes_on(ledger)
        stack.make("redis-flush")
        goes_on(ledger)
    stack.await_whole()
    assert "HEALTHY  3 of 3 members serve" in stack.make("status")


def test_every_part_is_shown(stack: Stack) -> None:
    """The targets that look: each shows its part, and a shell in each is a shell in the right place."""
    assert "HEALTHY  3 of 3 members serve" in stack.make("status")
    assert "redis: healthy" in stack.make("health")
    rabbitmq, redis = stack.make("rabbitmq"), stack.make("redis")
    print(rabbitmq, redis)
    assert "rabbit@rabbitmq3" in rabbitmq
    assert re.search(r"^/fog tasks\.normal +\d+ +\d+ +10000 +\d+ +3 of 3$", rabbitmq, re.M)
    assert re.search(r"^worker1 +/fog ", rabbitmq, re.M)
    assert "maxmemory_policy: noeviction" in redis
    assert re.search(r"^rabbitmq:cluster:master rabbit@rabbitmq\d$", redis, re.M)
    assert "schedulerdb" in stack.make("postgres")
    assert "15673" in stack.make("rabbitmq-ui")
    logs = stack.make("logs")
    assert all(re.search(rf"^{name} +\| ", logs, re.M) for name in SERVICES)
    debug = stack.make("debug")
    assert all(f"== {part}" in debug for part in ("rmqcluster doctor", "last lines of redis"))
    assert "schedulerdb" in stack.make("postgres-cli", said="select current_database();\n")
    assert "PONG" in stack.make("redis-cli", said="PING\n")
    assert "rabbit@rabbitmq1" in stack.make("rabbitmq-cli", said="rabbitmqctl -q eval 'node().'\nrmqcluster status\n")


def test_what_goes_on_ends_with_ctrl_c(stack: Stack) -> None:
    """The report and the logs are shown as they change; Ctrl-C ends them without a traceback."""
    seen = {target: stack.glimpse(target) for target in ("monitor", "logs-follow")}
    assert re.search(r"\d\d:\d\d:\d\dZ\nService Health\n(.*\n)*rabbitmq2: healthy", seen["monitor"])
    assert all(re.search(rf"^{name} +\| ", seen["logs-follow"], re.M) for name in SERVICES)
    assert not [target for target, said in seen.items() if "Traceback" in said], seen


def test_all_checks_builds_and_deploys(stack: Stack, images: Images) -> None:
    """`make all` from the same sources builds the same image, and finds that the running stack is up to date."""
    said = stack.make("all", STANDIN="" if images.suite == OFFICIAL else images.suite)
    for words in ("ready: Swarm, labels, secrets", "MB on top of its base", "the running stack is up to date"):
        assert words in said


def test_what_destroys_asks_first(stack: Stack) -> None:
    """Without YES=1 a no, or no answer, changes nothing; `clean` takes nothing but the stack's name."""
    for target in ("down", "restart", "rabbitmq-purge", "redis-flush", "redis-clear-cluster", "postgres-drop-db"):
        assert "Continue?" in stack.fails(target, YES="", said="n\n"), target
        assert "Continue?" in stack.fails(target, YES=""), target
    assert "Nothing was changed" in stack.fails("clean", said="yes\n")
    assert stack.is_whole()


@pytest.mark.proves("S10")
def test_what_cannot_be_deployed_is_refused_before(stack: Stack) -> None:
    """Taken names and ports, and what PostgreSQL's volume does not have: with the fix, and nothing is touched."""
    host = stack.swarm.manager
    before = [stack.container(name, host) for name in SERVICES]
    second = stack.fails("up", STACK="my.second")
    print(second)
    assert "cannot be the name of a stack" in second
    assert re.search(r"a network fog-network already exists, of stack fog. Type:  FOG_NETWORK=.*rmqcluster up", second)
    assert "port 15674, which rabbitmq3 publishes, is taken on manager1" in second
    assert "POSTGRES_DB in .env differs from PostgreSQL's volume" in stack.fails("up", POSTGRES_DB="another_one")
    assert [stack.container(name, host) for name in SERVICES] == before


def test_ports_are_published_one_broker_after_the_other(stack: Stack) -> None:
    """`PUBLISH=1` on a stack that runs: the new ports are named, no client notices, and the page asks for a login."""
    stack.set(PUBLISH="1")
    with stack.under_load(restarts=BROKERS):
        said = stack.make("up")
    print(said)
    assert "rabbitmq2: port 5673 for 5672: published" in said
    assert sorted(restarted(said)) == list(BROKERS)
    with socket.create_connection((stack.swarm.manager.address, 5673), 5):
        pass
    page = re.findall(r"page of rabbitmq2 +http://([\d.]+):(15681)/", stack.make("rabbitmq-ui"))
    answers = []
    for password in ("wrong", stack.secrets()["RMQCLUSTER_HTTP_TOKEN"]):
        connection = http.client.HTTPConnection(*page[0], timeout=10)
        login = base64.b64encode(f"me:{password}".encode()).decode()
        connection.request("GET", "/", headers={"Authorization": f"Basic {login}"})
        answers.append(connection.getresponse().status)
        connection.close()
    assert answers == [401, 200]


def test_postgres_keeps_what_it_confirmed(stack: Stack) -> None:
    """PostgreSQL is killed, then its host loses its power: each time it is back by itself with every row."""
    host = stack.swarm.manager
    stack.make("postgres-cli", said="create table kept (row int); insert into kept values (41);\n")
    old = stack.container(POSTGRES, host)
    host.docker("kill", old)
    stack.await_new_container(POSTGRES, host, old)
    wait_until(lambda: "INSERT" in _psql(stack, "insert into kept values (42)"), COMES_BACK_SECONDS, "it takes a row")
    host.lose()
    host.start()
    wait_until(lambda: "83" in _psql(stack, "select sum(row) from kept"), COMES_BACK_SECONDS, "both rows are there")
    stack.await_whole()


def _psql(stack: Stack, words: str) -> str:
    return stack.run_make("postgres-cli", said=f"{words};\n").stdout


def test_a_drained_host_answers_at_once(stack: Stack) -> None:
    """Nothing can be started on it to ask the stack: that is said, with what to type, and not waited for."""
    host = stack.swarm.manager
    host.docker("node", "update", "--availability", "drain", host.name)
    wait_until(lambda: host.docker("ps", "--quiet") == "", COMES_BACK_SECONDS, "all has stopped")
    try:
        for target in ("status", "health"):
            started_at = time.monotonic()
            said = stack.fails(target)
            took = time.monotonic() - started_at
            assert f"docker node update --availability active {host.name}" in said
            assert took < ANSWER_SECONDS, f"{target} took {took:.1f} s"
    finally:
        host.docker("node", "update", "--availability", "active", host.name)
    stack.await_whole()


def test_what_empties_empties(stack: Stack) -> None:
    """Purge, clear, make and drop a database, restart: each does what it says, and the cluster is whole afterwards."""
    assert re.search(r"/fog tasks\.normal: purged", stack.make("rabbitmq-purge"))
    assert "cleared: members" in stack.make("redis-clear-cluster")
    assert "is created" in stack.make("postgres-create-db", DB="second")
    assert "already exists" in stack.fails("postgres-create-db", DB="second")
    assert "is deleted" in stack.make("postgres-drop-db", DB="second")
    stack.await_whole()
    assert "rabbitmq3: healthy" in stack.make("restart")


def test_no_secret_is_to_be_seen(stack: Stack) -> None:
    """Not in what Docker tells, not in the logs, not in the image, not in the processes or their environment."""
    host = stack.swarm.manager
    seen = {"logs": stack.make("logs", host=host), "debug": stack.make("debug")}
    for name in SERVICES:
        container = stack.container(name, host)
        seen[f"inspect {name}"] = host.docker("inspect", container)
        seen[f"service {name}"] = host.docker("service", "inspect", f"{NAME}_{name}")
        seen[f"processes of {name}"] = host.docker("top", container, "-eo", "pid,args")
        environments = "cat /proc/[0-9]*/environ /proc/[0-9]*/cmdline 2>/dev/null | tr '\\0' '\\n'; true"
        owner = name if name in (REDIS, POSTGRES) else "rabbitmq"  # root without capabilities could not read them
        seen[f"environments of {name}"] = host.docker("exec", "--user", owner, container, "sh", "-c", environments)
        image = host.docker("inspect", "--format", "{{.Image}}", container)
        seen[f"image of {name}"] = host.docker("history", "--no-trunc", image)
    ids = host.docker("secret", "ls", "--quiet").split() + host.docker("config", "ls", "--quiet").split()
    assert ids
    seen["secrets"] = host.docker("secret", "inspect", *host.docker("secret", "ls", "--quiet").split())
    seen["configs"] = host.docker("config", "inspect", "--pretty", *host.docker("config", "ls", "--quiet").split())

    assert "queue_leader_locator" in seen["configs"], "their contents are not shown"
    secrets = stack.secrets()
    assert len(secrets) >= len(SERVICES)
    found = [(where, name) for where, text in seen.items() for name, value in secrets.items() if value in text]
    assert not found


@pytest.mark.smoke
def test_down_keeps_the_data_and_clean_takes_it(stack: Stack) -> None:
    """After `down` the same cluster comes up with its data; after `clean` there is no volume, secret or config left."""
    host = stack.swarm.manager
    identity = stack.status()["cluster_id"]
    visitor = ["--name", "visitor", "--network", "fog-network", "--entrypoint", "sleep"]
    image = host.docker("inspect", "--format", "{{.Image}}", stack.container(REDIS, host))
    host.docker("run", "--detach", *visitor, image, "600")
    assert "the network stays: visitor still attached" in stack.make("down")
    assert host.docker("ps", "--quiet", "--filter", "name=fog_") == ""
    host.docker("rm", "--force", "visitor")
    stack.make("up")
    assert stack.status()["cluster_id"] == identity

    assert "nothing of stack fog is left" in stack.make("clean", STACK=NAME)
    wait_until(lambda: host.docker("ps", "--all", "--quiet") == "", STOP_SECONDS, "no container is left")
    assert "is not deployed" in stack.make("down")
    for kind in ("volume", "secret", "config"):
        left = host.docker(kind, "ls", "--filter", f"label=com.docker.stack.namespace={NAME}", "--quiet")
        assert left == "", kind
