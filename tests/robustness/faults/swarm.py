"""What only a Swarm does: it moves Redis and members to other hosts, resolves their names, and rolls an update back."""

import re
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from typing import TYPE_CHECKING

from rmqcluster.deploy.swarm.deploy.inside import BROKERS, POSTGRES
from tests.robustness.scene import Scene
from tests.support.common import wait_until
from tests.support.drivers.driver import REDIS
from tests.support.drivers.on_swarm import service_of
from tests.support.drivers.validator import await_whole

if TYPE_CHECKING:
    from tests.support.swarm.hosts import Host
    from tests.support.swarm.stack import Stack

NAME_SECONDS = 10.0
NOTICED_SECONDS = 60.0  # by Swarm, which hears from a host every 5 s and gives it three times that
BACK_SECONDS = 180.0
MASTER, MEMBERS = "rabbitmq:cluster:master", "rabbitmq:cluster:members"
MOVED, ITS_LABEL = "rabbit@rabbitmq2", "manager-rep1"


def c3_the_host_of_redis_loses_its_power(scene: Scene) -> None:
    """Redis starts on another host, is filled by the members, and stays there. The commands say what is lost."""
    stack, node = scene.driver.stack, _beside_redis(scene)
    lost, living, history = scene.driver.host_of(node), set(scene.others(node)), stack.history()
    scene.may_restart(node)
    scene.driver.lose_hosts(node)
    stack.await_host_of(REDIS, lost, BACK_SECONDS)
    wait_until(lambda: set(stack.redis("SMEMBERS", MEMBERS).split()) == living, 60, "the members register again")
    wait_until(lambda: stack.redis("GET", MASTER) in living, 60, "a live member is master")
    scene.goes_on()
    _assert_reported(stack, lost, node)
    history += stack.history()  # the new host's Redis may have had one of its own
    scene.driver.heal()
    await_whole(scene.driver)
    assert not stack.container(REDIS, lost)
    stack.assert_rejoined(service_of(node), history)


def _assert_reported(stack: "Stack", lost: "Host", node: str) -> None:
    """On another host: which member is lost, where the rest is, and that `up` would not do."""
    unheard = ("Down", "Unknown")  # unknown, where Swarm's managers had to elect
    wait_until(lambda: stack.swarm.states().get(lost.name) in unheard, NOTICED_SECONDS, "Swarm misses the host")
    status = stack.fails("status")
    assert re.search(rf"^{node} LOST ", status, re.M), status
    assert re.search(rf"^host {lost.name} is (down|unknown): ", status, re.M), status
    assert stack.ask("status").returncode == 1
    assert f"{service_of(node)}: lost" in stack.fails("health").splitlines()
    refused = stack.run_swarm("up", "--yes")
    assert refused.returncode != 0
    assert f"{lost.name} " in refused.stdout + refused.stderr
    shown = stack.run_make("logs")
    logs = shown.stdout
    # After an earlier scenario, another host may still have the log of an older task.
    gap = re.search(rf"^{service_of(node)} +\| (?:(its log is unreachable)|.*incomplete log)", logs, re.M)
    assert gap, logs
    assert shown.returncode != 0 or not gap[1]
    assert all(re.search(rf"^{name} +\| ", logs, re.M) for name in (*BROKERS, REDIS, POSTGRES)), logs
    assert "== rmqcluster doctor" in stack.make("debug")


def d1_the_host_of_redis_is_cut_off(scene: Scene) -> None:
    """Swarm starts a second Redis. The member that is left with the first one does nothing there."""
    stack, node = scene.driver.stack, _beside_redis(scene)
    isolated, began = scene.driver.host_of(node), f"{datetime.now(UTC):%Y-%m-%d %H:%M:%SZ}"
    scene.may_restart(node)
    scene.driver.isolate_host(node)
    stack.await_host_of(REDIS, isolated, BACK_SECONDS)
    wait_until(lambda: stack.redis("GET", MASTER) in scene.others(node), 60, "a member of the majority is master")
    scene.goes_on()
    assert stack.status(isolated)["verdict"] in ("unavailable", "unknown")
    alone = [line for line in stack.history(isolated) if line > began]
    assert not [line for line in alone if re.search(r"RemoveMember|SetMaster|begin|reset", line)], alone
    scene.driver.heal()
    await_whole(scene.driver)
    since = [line for line in stack.history() if line > began]  # Redis may be back on a host with older ones
    assert not [line for line in since if re.search(r"founding|reset", line)], since


def _beside_redis(scene: Scene) -> str:
    return next(node for node in scene.nodes if scene.driver.shares_host_with_redis(node))


def x1_names_resolve_after_all_hosts_lost_their_power(scene: Scene) -> None:
    """They do before any member is ready, so the members find each other."""
    stack, hosts = scene.driver.stack, scene.driver.stack.swarm.hosts
    # A broker writes where a new queue's log is a second late: cut before, all would begin it again, empty.
    wait_until(lambda: all(_has_on_disk(host, scene.ledger.queues) for host in hosts), 30, "the queues are on disk")
    scene.may_restart(*scene.nodes)
    scene.driver.lose_hosts(*scene.nodes)
    scene.driver.restore_hosts()
    with ThreadPoolExecutor(len(hosts)) as pool:
        delays = list(pool.map(lambda name, host: _seconds_until_resolved(stack, name, host), BROKERS, hosts))
    print(f"names resolved after the last task ran: {delays}")
    assert not stack.is_whole()
    assert max(delays) < NAME_SECONDS


def _has_on_disk(host: "Host", queues: Sequence[str]) -> bool:
    disk = b"".join(file.read_bytes() for file in host.data.glob("volumes/*/_data/**/names.dets"))
    return all(queue.encode() in disk for queue in queues)


def _seconds_until_resolved(stack: "Stack", name: str, host: "Host") -> float:
    """From when the last broker's task ran until this broker's container resolved all their names."""
    container = wait_until(lambda: stack.container(name, host), BACK_SECONDS, f"{name} runs")
    look_up = "for name in " + " ".join(BROKERS) + "; do timeout 1 getent hosts $name || exit 1; done"
    command = "docker", "exec", container, "sh", "-c", look_up
    wait_until(lambda: host.run(*command).returncode == 0, BACK_SECONDS, f"{name} resolves all names")
    resolved_at = time.time()
    return resolved_at - max(stack.running_since(other, host) for other in BROKERS)


def x3_an_update_that_fails_is_rolled_back(scene: Scene) -> None:
    """It places a member on another host, where that finds no data and is held."""
    stack, before = scene.driver.stack, scene.driver.broker_process(MOVED)
    scene.may_restart(MOVED)
    stack.set(RABBITMQ2_PLACEMENT="node.hostname == manager3")
    failed = scene.driver.run("up", "--yes")
    stack.set(RABBITMQ2_PLACEMENT="")
    output = failed.stdout + failed.stderr
    assert failed.returncode != 0
    assert "rabbitmq2 failed: " in output, output
    assert "rabbitmq2 was rolled back, and serves again." in output, output
    assert scene.driver.broker_process(MOVED) != before
    assert "the running stack is up to date" in stack.succeeds("up", "--yes", host=stack.swarm.hosts[2])


def x5_a_members_label_moves_to_another_host(scene: Scene) -> None:
    """It comes up blank there and is held, with the reason. Back home it rejoins with its old disk."""
    stack, name = scene.driver.stack, service_of(MOVED)
    first, home, other = stack.swarm.hosts
    assert [stack.host_of(broker) for broker in BROKERS] == [first, home, other]
    history = stack.history()
    scene.may_restart(MOVED)
    stack.move(name, ITS_LABEL, home, other)
    held = wait_until(lambda: scene.seen.row(MOVED, by=scene.nodes[0]).get("held"), BACK_SECONDS, f"{name} is held")
    assert all(host.name in str(held) for host in (home, other)), held
    status = stack.fails("status", host=other)
    assert re.search(rf"^DO .*(\n +.*)*\n +.*rmqcluster .*replace {MOVED}$", status, re.M), status
    assert re.search(rf"^{MOVED} .*HELD", status, re.M), status
    assert [row["node"] for row in stack.status()["members"]] == scene.nodes
    stack.move(name, ITS_LABEL, other, home)
    await_whole(scene.driver)
    stack.assert_rejoined(name, history)
