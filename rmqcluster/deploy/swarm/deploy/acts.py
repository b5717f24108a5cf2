"""Removes the stack or its volumes. Reports each step and asks nothing."""

from collections.abc import Callable, Iterable
from contextlib import suppress

from rmqcluster.base.commands import DOWN
from rmqcluster.base.retry import Retry, changes
from rmqcluster.base.text import Say
from rmqcluster.deploy.swarm.deploy import drain
from rmqcluster.deploy.swarm.engine import containers
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.deploy.swarm.facts import ROLE_LABEL, STACK_LABEL, WORKER_ROLE, InUse, Missing
from rmqcluster.deploy.swarm.volumes import MODULE as VOLUMES_MODULE
from rmqcluster.errors import CommandFailed

DOWN_SECONDS = 90.0  # a stop grace and a half
VOLUMES_SECONDS = 120.0
POLL_SECONDS = 1.0


def is_there(engine: Engine, stack: str) -> bool:
    """Does anything of it but volumes exist?"""
    return any(list_of(stack) for list_of in (engine.services, engine.networks, engine.secrets, engine.configs))


def down(engine: Engine, stack: str, say: Say) -> None:
    """Remove services, network, configs and secrets; volumes stay. Brokers shut down together. Raises CommandFailed.

    Workers stop first. A network that other containers use stays as well.
    """
    services = engine.services(stack)
    guests = sorted({name for network in engine.networks(stack) for name in engine.guests(network, stack)})
    if guests:
        say(f"the network stays: {', '.join(guests)} still attached. To remove it, stop them, then type {DOWN} again")
    if services:
        say(f"stopping {', '.join(sorted(services))}")
    workers = [one.id for one in services.values() if one.labels.get(ROLE_LABEL) == WORKER_ROLE]
    _remove(engine, workers)
    drain.cut_short(engine, stack, say)
    _remove(
        engine, [*(one.id for one in services.values() if one.id not in workers), *containers.one_shots(engine, stack)]
    )
    _say_lost(engine, stack, say)
    _await_gone(lambda: _containers_left(engine, stack), "containers", stack, say)
    if not guests:
        _await_gone(lambda: _remove_networks(engine, stack), "networks", stack, say)
    engine.remove_configs(list(engine.configs(stack).values()))
    engine.remove_secrets(list(engine.secrets(stack).values()))


def _remove(engine: Engine, service_ids: Iterable[str]) -> None:
    for service_id in service_ids:
        with suppress(Missing):
            engine.remove_service(service_id)


def _lost(engine: Engine) -> dict[str, str]:
    """Hosts that are down, id -> name: Swarm does not know the state of their containers until they are back."""
    return {node.id: node.name for node in engine.nodes() if node.state == "down"}


def _containers_left(engine: Engine, stack: str) -> int:
    lost = _lost(engine)
    return sum(task.node_id not in lost for task in engine.tasks_left(stack))


def _say_lost(engine: Engine, stack: str, say: Say) -> None:
    lost = _lost(engine)
    for name in sorted({lost[task.node_id] for task in engine.tasks_left(stack) if task.node_id in lost}):
        say(f"{name} is down and not waited for: its containers are stopped when that host is back")


def _remove_networks(engine: Engine, stack: str) -> int:
    """How many remain: they are in use until shortly after the last container on any host is gone."""
    left = engine.networks(stack)
    for network in left:
        with suppress(InUse, Missing):
            engine.remove_network(network)
    return len(left)


def _await_gone(left: Callable[[], int], what: str, stack: str, say: Say) -> None:
    tell = changes(say)
    number = Retry(DOWN_SECONDS, POLL_SECONDS).until_gone(left, lambda _: tell(f"waiting until the {what} are gone"))
    if number:
        raise CommandFailed(
            f"{what} of {stack} that remain after {DOWN_SECONDS:g} s: {number}. A host that is down? "
            "(docker node ls) Something attached to the network? (docker network inspect) Then try again",
            timed_out=True,
        )


def remove_volumes(engine: Engine, stack: str, image: str, say: Say) -> bool:
    """Remove them on all hosts, and report hosts that could not be reached or failed. True if none is left."""
    argv = ["python3", "-m", VOLUMES_MODULE, stack]
    found = containers.on_hosts(engine, stack, image, argv, VOLUMES_SECONDS)
    by_hand = f"docker volume ls -q --filter label={STACK_LABEL}={stack} | xargs -r docker volume rm"
    done = True
    for node in engine.nodes():
        said = found.get(node.id)
        if said is not None and said.code == 0:
            say(f"  {node.name}: no volume of {stack} is left")
            continue
        done = False
        trouble = "unreachable" if said is None else f"not all could be removed ({said.err})"
        is_its_engine = f"docker info | grep 'NodeID: {node.id}'"
        say(f"  {node.name}: {trouble}. Type there:  {is_its_engine} && {by_hand}")
    if not done:
        say("  If that prints nothing, it has reached another engine: set DOCKER_HOST to that of the Swarm node")
    return done
