"""The prerequisites of a deployment, and the command that fixes a missing one. Pure."""

import re
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from rmqcluster.swarm.facts import Node

_CONSTRAINT = re.compile(r"^\s*(?P<key>[\w.-]+)\s*(?P<how>==|!=)\s*(?P<value>.*?)\s*$")
_LABEL = "node.labels."
# Swarm's rule for names of services; the longest name of a secret, which has the stack's in front, is full with these.
_STACK = re.compile(r"(?=.{1,28}$)[A-Za-z0-9]+([-_]+[A-Za-z0-9]+)*")


@dataclass(frozen=True, slots=True)
class Prerequisite:
    """Something that is missing, and what to type."""

    what: str
    fix: str


def placements(
    services: Mapping[str, Mapping[str, Any]], nodes: Sequence[Node], *, single_host: bool = False
) -> list[Prerequisite]:
    """One for every placement that no ready node fulfils; equal ones are reported once."""
    found: dict[str, Prerequisite] = {}
    free = [node.name for node in nodes if node.is_manager and node.is_ready and not node.labels]
    for service in services.values():
        constraints = [str(one) for one in service["deploy"].get("placement", {}).get("constraints", ())]
        words = " and ".join(constraints)
        there = [node for node in nodes if fulfils(node, constraints)]
        if words in found or any(node.is_ready for node in there):
            continue
        if there:
            found[words] = _not_ready(there[0], words)
        elif len(nodes) == 1 and not single_host and _LABEL in words:
            return [Prerequisite("this Swarm has one host, and the stack is meant for three", "make up SINGLE_HOST=1")]
        else:
            found[words] = Prerequisite(f"no node with {words}", _fix(constraints, free))
    return list(found.values())


def one_host(nodes: Sequence[Node]) -> list[Prerequisite]:
    """For SINGLE_HOST: on several managers Swarm spreads the services, and may later start one away from its data."""
    managers = [node.name for node in nodes if node.is_manager]
    if len(managers) < 2:
        return []
    what = f"SINGLE_HOST is for a Swarm with one manager, and this one has {', '.join(managers)}"
    return [Prerequisite(what, "make up  (without it; or set each …_PLACEMENT in .env)")]


def names(stack: str, network: str, owners: Iterable[str]) -> list[Prerequisite]:
    """`owners` are the stacks, "" for none, of the networks that have this name already."""
    found = []
    if not _STACK.fullmatch(stack):
        what = f"{stack!r} cannot be the name of a stack: letters and digits, - and _ between them, 28 at the most"
        found.append(Prerequisite(what, "make up STACK=fog  (and correct it in .env)"))
    for owner in set(owners) - {stack}:
        what = f"a network {network} already exists, {f'of stack {owner}' if owner else 'created by other means'}"
        found.append(Prerequisite(what, f"make up FOG_NETWORK={stack}-network  (or set it in .env)"))
    return found


def ports(
    services: Mapping[str, Mapping[str, Any]],
    nodes: Sequence[Node],
    held: Mapping[str, Collection[int]],
    answers: Callable[[str, int], bool],
) -> list[Prerequisite]:
    """One for each port that is taken on every host where its service may run. `held`: ports of the stack itself."""
    found, given = [], set[tuple[str, int]]()
    for name, service in services.items():
        constraints = service["deploy"].get("placement", {}).get("constraints", ())
        hosts = [node for node in nodes if node.is_ready and fulfils(node, constraints)]
        for port in (int(one["published"]) for one in service.get("ports", ())):
            mine = port in held.get(name, ())
            free = [one for one in hosts if (one.id, port) not in given and (mine or not answers(one.reached_at, port))]
            if hosts and not free:
                where = ", ".join(one.name for one in hosts)
                what = f"port {port}, which {name} publishes, is taken on {where}"
                found.append(
                    Prerequisite(what, f"ss -ltnp sport = :{port}  (there; or set another …_PORT for it in .env)")
                )
            if len(free) == 1:
                given.add((free[0].id, port))
    return found


def _not_ready(node: Node, words: str) -> Prerequisite:
    what = f"{node.name} ({words}) is not ready"
    if node.is_up:
        return Prerequisite(f"{what}: it takes no tasks", f"docker node update --availability active {node.name}")
    return Prerequisite(f"{what}: it is {node.state}", "docker node ls  (start that host)")


def fulfils(node: Node, constraints: Iterable[str]) -> bool:
    """Swarm's constraints on node.id, node.hostname, node.role and node.labels.*; others count as fulfilled."""
    for constraint in constraints:
        match = _CONSTRAINT.match(constraint)
        if match is None:
            continue
        known = {
            "node.id": node.id,
            "node.hostname": node.name,
            "node.role": "manager" if node.is_manager else "worker",
        }
        key = match["key"]
        have = node.labels.get(key.removeprefix(_LABEL), "") if key.startswith(_LABEL) else known.get(key)
        if have is not None and (have.casefold() == match["value"].casefold()) != (match["how"] == "=="):
            return False
    return True


def _fix(constraints: Sequence[str], free: list[str]) -> str:
    """Add the first missing label, preferably to a manager without one; each manager is suggested once."""
    for constraint in constraints:
        match = _CONSTRAINT.match(constraint)
        if match is not None and match["key"].startswith(_LABEL) and match["how"] == "==":
            label = f"{match['key'].removeprefix(_LABEL)}={match['value']}"
            return f"docker node update --label-add {label} {free.pop(0) if free else 'HOST'}"
    return "docker node ls  (and fix the placement in .env)"


def secrets(names: Sequence[str]) -> list[Prerequisite]:
    if not names:
        return []
    return [Prerequisite(f"no value for {', '.join(names)} in .env", "make env  (it adds random ones), or write them")]


def images(missing: Sequence[str]) -> list[Prerequisite]:
    return [
        Prerequisite(f"this host has no image {one}", "make build  (or docker load, docker pull)") for one in missing
    ]


def to_load(names: Sequence[str], nodes: Sequence[Node], me: str) -> str:
    """The commands for hosts that cannot pull these images; "" on a single host."""
    others = [node.name for node in nodes if node.id != me and node.is_manager]
    if not others or not names:
        return ""
    commands = [f"  docker save {' '.join(names)} | ssh {host} docker load" for host in others]
    return "\n".join(["in no registry, so each host has to load them (or make build REGISTRY=…):", *commands])
