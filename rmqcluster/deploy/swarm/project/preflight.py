"""The prerequisites of a deployment, and the command that fixes a missing one. Pure."""

import re
import shlex
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from rmqcluster.base.commands import BUILD, INIT, UP, Command
from rmqcluster.base.config import parse, table
from rmqcluster.deploy.swarm.compose.stack_file import Stack, role, sources
from rmqcluster.deploy.swarm.facts import PROXY_ROLE, Node

_CONSTRAINT = re.compile(r"^\s*(?P<key>[\w.-]+)\s*(?P<how>==|!=)\s*(?P<value>.*?)\s*$")
_PLACE = re.compile(r"(?:[\w+]+://(?:[^/]*@)?)?(?P<host>[^:/?,]+)(?::(?P<port>[0-9]+))?")
_LABEL = "node.labels."
_OUR_LABEL = re.compile(r"node\.labels\.(?:manager-|worker[0-9])")  # SINGLE_HOST does without these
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
    for service in filter(_needs_a_host, services.values()):
        constraints = _constraints(service)
        words = " and ".join(constraints)
        there = [node for node in nodes if fulfils(node, constraints)]
        if words in found or any(node.is_ready for node in there):
            continue
        if there:
            found[words] = _not_ready(there[0], words)
        elif len(nodes) == 1 and not single_host and _OUR_LABEL.search(words):
            what = "this Swarm has one host, and the stack is meant for several"
            return [Prerequisite(what, str(Command("up", "SINGLE_HOST=1")))]
        else:
            found[words] = Prerequisite(f"no node with {words}", _fix(constraints, free))
    return list(found.values())


def _constraints(service: Mapping[str, Any]) -> list[str]:
    return [str(one) for one in service.get("deploy", {}).get("placement", {}).get("constraints", ())]


def _needs_a_host(service: Mapping[str, Any]) -> bool:
    """A global service runs wherever it can, which may be nowhere; but applications count on the proxy."""
    if role(service) == PROXY_ROLE:
        return True
    deploy = service.get("deploy", {})
    return deploy.get("replicas") != 0 and not deploy.get("mode", "").startswith("global")


def one_host(nodes: Sequence[Node]) -> list[Prerequisite]:
    """For SINGLE_HOST: on several managers Swarm spreads the services, and may later start one away from its data."""
    managers = [node.name for node in nodes if node.is_manager]
    if len(managers) < 2:
        return []
    what = f"SINGLE_HOST is for a Swarm with one manager, and this one has {', '.join(managers)}"
    return [Prerequisite(what, f"{UP}  (without it; or set each …_PLACEMENT in .env)")]


def names(stack: str, network: str, owners: Iterable[str]) -> list[Prerequisite]:
    """`owners` are the stacks, "" for none, of the networks that have this name already."""
    found = []
    if not _STACK.fullmatch(stack):
        what = f"{stack!r} cannot be the name of a stack: letters and digits, - and _ between them, 28 at the most"
        found.append(Prerequisite(what, f"{Command('up', 'STACK=fog')}  (and correct it in .env)"))
    for owner in set(owners) - {stack}:
        what = f"a network {network} already exists, {f'of stack {owner}' if owner else 'created by other means'}"
        command = Command("up", f"FOG_NETWORK={stack}-network")
        found.append(Prerequisite(what, f"{command}  (or set it in .env)"))
    return found


def ports(
    services: Mapping[str, Mapping[str, Any]],
    nodes: Sequence[Node],
    held: Mapping[str, Collection[int]],
    answers: Callable[[str, int], bool],
) -> list[Prerequisite]:
    """One for each port that is taken on a host that its service needs. `held`: ports of the stack itself."""
    found, given = [], set[tuple[str, int, str]]()
    ready = [node for node in nodes if node.is_ready]
    for name, service in services.items():
        deploy = service.get("deploy", {})
        for one in (one for one in service.get("ports", ()) if "published" in one):
            port, protocol = int(one["published"]), one.get("protocol", "tcp")
            is_ingress = one.get("mode") == "ingress"  # every host listens for it
            hosts = [node for node in ready if is_ingress or fulfils(node, _constraints(service))]
            needed = len(hosts) if is_ingress or deploy.get("mode") == "global" else deploy.get("replicas", 1)
            is_probed = protocol == "tcp" and port not in held.get(name, ()) and needed
            taken = [
                node
                for node in hosts
                if (node.id, port, protocol) in given or (is_probed and answers(node.reached_at, port))
            ]
            free = [node for node in hosts if node not in taken]
            if taken and len(free) < needed:
                what = f"port {port}, which {name} publishes, is taken on {', '.join(node.name for node in taken)}"
                fix = f"ss -ltnp sport = :{port}  (there; or set another …_PORT for it in .env)"
                found.append(Prerequisite(what, fix))
            elif hosts and len(hosts) < needed:
                what = f"each of the {needed} replicas of {name} needs port {port} on a host of its own"
                found.append(Prerequisite(what, "docker node ls  (add hosts, or give the port mode ingress)"))
            if len(free) == needed:
                given |= {(node.id, port, protocol) for node in free}
    return found


def externals(stack: Stack, made: Collection[str], exists: Callable[[str, str], bool]) -> list[Prerequisite]:
    """One for each external secret, config or network that a service uses and Swarm does not have.

    `made` are the secrets that come from `.env`; `exists` takes the kind and the name.
    """
    found = []
    for kind in ("secret", "config", "network"):
        used = {key for one in stack["services"].values() for key in sources(one, f"{kind}s")}
        for key, one in stack[f"{kind}s"].items():
            name = one.get("name", key)
            if key in used and one.get("external") and name not in made and not exists(kind, name):
                words = f"--driver overlay {shlex.quote(name)}" if kind == "network" else f"{shlex.quote(name)} FILE"
                found.append(Prerequisite(f"there is no external {kind} {name}", f"docker {kind} create {words}"))
    return found


def own_servers(
    variables: Mapping[str, str], leaving: Mapping[str, Collection[int]], nodes: Sequence[Node]
) -> list[Prerequisite]:
    """`.env` may name the stack's own Redis or PostgreSQL by a published port, which looks like an external one.

    `leaving`: the published ports of running services that are no longer described.
    """
    found = []
    hosts = {_short(one) for node in nodes for one in (node.name, node.address)}
    for name, url, host, port in (
        ("redis", table.REDIS_URL, table.REDIS_HOST, table.REDIS_PORT),
        ("postgres", table.DATABASE_URL, table.POSTGRES_HOST, table.POSTGRES_PORT),
    ):
        setting = url if variables.get(url.name) else host
        place = _PLACE.match(variables.get(setting.name, ""))
        number = (setting is host and variables.get(port.name)) or (place and place["port"]) or port.default
        if place and _short(place["host"]) in hosts and str(number) in map(str, leaving.get(name, ())):
            what = f"{setting.name} names the stack's own {name}, which would be removed in favour of itself"
            found.append(Prerequisite(what, f"{UP}  (after removing {setting.name} from .env)"))
    return found


def _short(host: str) -> str:
    """Swarm may know a host with or without its domain."""
    return host if parse.is_ip_address(host) else host.lower().partition(".")[0]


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
    return [Prerequisite(f"no value for {', '.join(names)} in .env", f"{INIT}  (it adds random ones), or write them")]


def images(missing: Sequence[str]) -> list[Prerequisite]:
    return [Prerequisite(f"this host has no image {one}", f"{BUILD}  (or docker load, docker pull)") for one in missing]


def to_load(names: Sequence[str], nodes: Sequence[Node], me: str, *, everywhere: bool = False) -> str:
    """The commands for hosts that cannot pull these images; "" on a single host."""
    others = [node.name for node in nodes if node.id != me and (everywhere or node.is_manager or node.labels)]
    if not others or not names:
        return ""
    commands = [f"  docker save {' '.join(names)} | ssh {host} docker load" for host in others]
    commands += ["  (the hosts must use the same image store, classic or containerd, or image ids differ: docker info)"]
    push = Command("build", "REGISTRY=…")
    return "\n".join(
        [f"these images are in no registry. Push them with  {push}  or load them on each host:", *commands]
    )
