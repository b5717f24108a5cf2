"""Its containers are killed and stopped, and its host restarts."""

import time

import pytest

from rmqcluster.client import Consumer, Publisher
from rmqcluster.client.ledger import Ledger
from tests.support.common import wait_until
from tests.support.drivers.traffic import goes_on
from tests.support.swarm.hosts import Host
from tests.support.swarm.stack import COMES_BACK_SECONDS, NAME, POSTGRES, REDIS, Stack

STOP_SECONDS = 9.0  # rmqcluster leaves in 8, and docker stop kills after 10
ANSWER_SECONDS = 5.0
HELD_SECONDS = 20.0  # of which most is an election

pytestmark = [pytest.mark.timeout(900), pytest.mark.xdist_group("one-host")]


@pytest.mark.smoke
def test_a_killed_container_comes_back_by_itself(stack: Stack) -> None:
    """SIGKILL of a broker's container under load: Swarm starts it again, it rejoins with its disk, nothing is lost."""
    host, seen = stack.swarm.manager, stack.history()
    with stack.under_load(restarts=["rabbitmq2"]) as ledger:
        old = stack.container("rabbitmq2", host)
        host.docker("kill", old)
        goes_on(ledger)
        new = stack.await_new_container("rabbitmq2", host, old)
    stack.assert_rejoined("rabbitmq2", seen)
    last = stack.make("logs", NAME="rabbitmq2").splitlines()[-1].partition("| ")[2]
    assert last in _said(host, new), "the last line is not of the container that runs"


def test_a_task_runs_whatever_was_killed_before(stack: Stack) -> None:
    """A task gives its result, also right after the loss of a scheduler, a worker, PostgreSQL or a broker."""
    host = stack.swarm.manager
    for name in ("scheduler", "worker-small", POSTGRES, "rabbitmq3"):
        host.docker("kill", stack.container(name, host).split()[0])
        if name == POSTGRES:
            wait_until(
                lambda: stack.run_swarm("task", "summary").returncode == 0, COMES_BACK_SECONDS, "PostgreSQL answers"
            )
        assert "Hello, Ada!" in stack.succeeds("task", "submit", "hello", "--wait", "--payload", "Ada"), name
    assert {"small", "medium", "large"} <= set(stack.succeeds("task", "workers").split())
    stack.await_whole()


def test_the_failover_test_passes_against_it(stack: Stack) -> None:
    """`make test-failover TARGET=swarm`: the master is killed under load, nothing is lost, all deadlines are met."""
    assert "passed" in stack.make("test-failover", TARGET="swarm").splitlines()


def test_tasks_come_through_random_faults(stack: Stack) -> None:
    """`make chaos TASKS=1 TARGET=swarm` accounts for every task, and leaves the stack as it was."""
    said = stack.make("chaos", TASKS="1", TARGET="swarm", MINUTES="1", SEED="1")
    assert "0 lost, 0 recorded twice, 0 unexplained" in said.splitlines()
    assert "the running stack is up to date" in stack.make("up")


@pytest.mark.proves("S6")
def test_x4_docker_stop_leaves_in_order(stack: Stack) -> None:
    """X4: `docker stop` gives ten seconds: the broker has left before, exits 0, and shows as stopped, not as lost."""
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
        holder = Consumer(queue, driver.servers().with_servers([first]))
        held = holder.get(HELD_SECONDS)
        driver.kill(driver.nodes()[0])
        try:
            with Consumer(queue, driver.servers().with_servers([second])) as other:
                again = other.get(HELD_SECONDS)
                again.ack()
        finally:
            holder.close(0)
            driver.start(driver.nodes()[0])
        stack.await_whole()
        ledger.delete()
    assert (held.body, again.body) == (b"held", b"held")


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
