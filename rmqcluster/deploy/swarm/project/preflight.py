"""Checks the prerequisites of a deployment, and gives the command that fixes each missing one.

The checks return the prerequisites that are *missing*. They do no I/O themselves: the caller passes in what Swarm
reports. Here, a *node* is a host of the Swarm.
"""

import re
import shlex
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from rmqcluster.base.commands import BUILD, INIT, UP, Command
from rmqcluster.base.config import parse, table
from rmqcluster.deploy.swarm.compose.stack_file import Stack, role, sources
from rmqcluster.deploy.swarm.facts import GLOBAL_ROLES, Node

SAME_STORE = "the hosts must use the same image store, classic or containerd, or image ids differ: docker info"
_CONSTRAINT = re.compile(r"^\s*(?P<key>[\w.-]+)\s*(?P<how>==|!=)\s*(?P<value>.*?)\s*$")
_PLACE = re.compile(r"(?:[\w+]+://(?:[^/]*@)?)?(?P<host>[^:/?,]+)(?::(?P<port>[0-9]+))?")
_LABEL = "node.labels."
# the shipped files' node labels, which SINGLE_HOST does not need
_OUR_LABEL = re.compile(r"node\.labels\.(?:manager-|worker[0-9])")
# This is Swarm's rule for the names of services. A stack's name may have only 28 characters, because it is put in
# front of the names of secrets, and the longest of those then reaches Swarm's limit.
_STACK = re.compile(r"(?=.{1,28}$)[A-Za-z0-9]+([-_]+[A-Za-z0-9]+)*")


@dataclass(frozen=True, slots=True)
class Prerequisite:
    """Something that is missing (`what`), and the command that fixes it."""

    what: str
    fix: str


def placements(
    services: Mapping[str, Mapping[str, Any]], nodes: Sequence[Node], *, single_host: bool = False
) -> list[Prerequisite]:
    """Report each placement that no ready node fulfils. Services with the same constraints are reported once.

    Services that need no host are skipped. If the Swarm has one host, which lacks a node label of the shipped files,
    the only report is the advice to set SINGLE_HOST.
    """
    missing: dict[str, Prerequisite] = {}
    free_managers = [node.name for node in nodes if node.is_manager and node.is_ready and not node.labels]
    placed = {name: _constraints(service) for name, service in services.items() if _needs_a_host(service)}
    for constraints in placed.values():
        placement = " and ".join(constraints)
        variables = placement_variables(name for name in placed if placed[name] == constraints and role(services[name]))
        matching_nodes = [node for node in nodes if fulfils(node, constraints)]
        if placement in missing or any(node.is_ready for node in matching_nodes):
            continue
        if matching_nodes:
            missing[placement] = _not_ready(matching_nodes[0], placement, variables)
        elif len(nodes) == 1 and not single_host and _OUR_LABEL.search(placement):
            problem = "this Swarm has one host, and the stack is meant for several"
            return [Prerequisite(problem, str(Command("up", "SINGLE_HOST=1")))]
        else:
            missing[placement] = Prerequisite(f"no node with {placement}", _fix(constraints, free_managers, variables))
    return list(missing.values())


def placement_variables(services: Iterable[str]) -> str:
    """Name the lines of `.env` that place these services of the shipped files. The result is "" for no service.

    The proxy's line is PROXY_PLACEMENT, although its service is called `rabbitmq-proxy`.
    """
    return ", ".join(
        f"{name.removeprefix('rabbitmq-').upper().replace('-', '_')}_PLACEMENT" for name in sorted(services)
    )


def _constraints(service: Mapping[str, Any]) -> list[str]:
    return [str(constraint) for constraint in service.get("deploy", {}).get("placement", {}).get("constraints", ())]


def may_run(service: Mapping[str, Any], node: Node) -> bool:
    """Tell whether the service's placement allows this node, be it ready or not."""
    return fulfils(node, _constraints(service))


def is_placement_known(service: Mapping[str, Any]) -> bool:
    """Tell whether `may_run` is exact for the service: it takes constraints that it cannot evaluate as met."""
    evaluated = ("node.id", "node.hostname", "node.role", "node.platform.os", _LABEL)
    return all(constraint.strip().startswith(evaluated) for constraint in _constraints(service))


def hosts_for(service: Mapping[str, Any], nodes: Sequence[Node]) -> list[Node]:
    """Return the ready nodes on which Swarm may place the service."""
    return [node for node in nodes if node.is_ready and may_run(service, node)]


def _needs_a_host(service: Mapping[str, Any]) -> bool:
    """Tell whether it is an error if no host can run the service.

    A global service runs wherever it can, which may be nowhere. Ours are the exception, because the operator counts on
    them.
    """
    if role(service) in GLOBAL_ROLES:
        return True
    deploy = service.get("deploy", {})
    return deploy.get("replicas") != 0 and not deploy.get("mode", "").startswith("global")


def one_host(nodes: Sequence[Node]) -> list[Prerequisite]:
    """Report if a SINGLE_HOST stack would be deployed to a Swarm with several managers.

    Swarm would spread the services over them, and might later start one away from its data.
    """
    managers = [node.name for node in nodes if node.is_manager]
    if len(managers) < 2:
        return []
    problem = f"SINGLE_HOST is for a Swarm with one manager, and this one has {', '.join(managers)}"
    return [Prerequisite(problem, f"{UP}  (without it; or set each …_PLACEMENT in .env)")]


def names(stack: str, network: str, owners: Iterable[str]) -> list[Prerequisite]:
    """Report an invalid stack name, and a network name that is taken.

    `owners` has the stack of each existing network with that name, or "" for one that belongs to no stack.
    """
    missing = []
    if not _STACK.fullmatch(stack):
        problem = f"{stack!r} cannot be the name of a stack: letters and digits, - and _ between them, 28 at the most"
        missing.append(Prerequisite(problem, f"{Command('up', 'STACK=fog')}  (and correct it in .env)"))
    for owner in set(owners) - {stack}:
        problem = f"a network {network} already exists, {f'of stack {owner}' if owner else 'created by other means'}"
        command = Command("up", f"FOG_NETWORK={stack}-network")
        missing.append(Prerequisite(problem, f"{command}  (or set it in .env)"))
    return missing


def ports(
    services: Mapping[str, Mapping[str, Any]],
    nodes: Sequence[Node],
    held: Mapping[str, Collection[int]],
    answers: Callable[[str, int], bool],
) -> list[Prerequisite]:
    """Report each published port that is not free on enough of the hosts that its service can run on.

    `held` has the ports that the stack's own services publish now, by service. `answers` tells whether something
    accepts connections at a host and port.
    """
    missing = []
    claimed = set[tuple[str, int, str]]()  # (node id, port, protocol) that services checked so far will occupy
    ready_nodes = [node for node in nodes if node.is_ready]
    for name, service in services.items():
        deploy = service.get("deploy", {})
        for entry in (entry for entry in service.get("ports", ()) if "published" in entry):
            port = int(entry["published"])
            protocol = entry.get("protocol", "tcp")
            is_ingress = entry.get("mode") == "ingress"  # every host listens on an ingress port
            hosts = [node for node in ready_nodes if is_ingress or fulfils(node, _constraints(service))]
            hosts_needed = len(hosts) if is_ingress or deploy.get("mode") == "global" else deploy.get("replicas", 1)
            is_probed = protocol == "tcp" and port not in held.get(name, ()) and hosts_needed
            taken = [
                node
                for node in hosts
                if (node.id, port, protocol) in claimed or (is_probed and answers(node.reached_at, port))
            ]
            free = [node for node in hosts if node not in taken]
            if taken and len(free) < hosts_needed:
                problem = f"port {port}, which {name} publishes, is taken on {', '.join(node.name for node in taken)}"
                fix = f"ss -ltnp sport = :{port}  (there; or set another …_PORT for it in .env)"
                missing.append(Prerequisite(problem, fix))
            elif hosts and len(hosts) < hosts_needed:
                problem = f"each of the {hosts_needed} replicas of {name} needs port {port} on a host of its own"
                missing.append(Prerequisite(problem, "docker node ls  (add hosts, or give the port mode ingress)"))
            if len(free) == hosts_needed:
                claimed |= {(node.id, port, protocol) for node in free}
    return missing


def externals(stack: Stack, made: Collection[str], exists: Callable[[str, str], bool]) -> list[Prerequisite]:
    """Report each external secret, config or network that a service uses and Swarm does not have.

    `made` names the secrets that we create from `.env`. `exists` is called with the kind and the name.
    """
    missing = []
    for kind in ("secret", "config", "network"):
        used = {key for service in stack["services"].values() for key in sources(service, f"{kind}s")}
        for key, declaration in stack[f"{kind}s"].items():
            name = declaration.get("name", key)
            if key in used and declaration.get("external") and name not in made and not exists(kind, name):
                args = f"--driver overlay {shlex.quote(name)}" if kind == "network" else f"{shlex.quote(name)} FILE"
                missing.append(Prerequisite(f"there is no external {kind} {name}", f"docker {kind} create {args}"))
    return missing


def own_servers(
    variables: Mapping[str, str], leaving: Mapping[str, Collection[int]], nodes: Sequence[Node]
) -> list[Prerequisite]:
    """Report a setting that names the stack's own Redis or PostgreSQL by its published port.

    Such an address looks external, so the very server that it names would be removed. `leaving` has the published ports
    of the running services that are no longer wanted.
    """
    missing = []
    hosts = {_short(host_name) for node in nodes for host_name in (node.name, node.address)}
    for name, url, host, port in (
        ("redis", table.REDIS_URL, table.REDIS_HOST, table.REDIS_PORT),
        ("postgres", table.DATABASE_URL, table.POSTGRES_HOST, table.POSTGRES_PORT),
    ):
        setting = url if variables.get(url.name) else host
        address = _PLACE.match(variables.get(setting.name, ""))
        port_number = (setting is host and variables.get(port.name)) or (address and address["port"]) or port.default
        if address and _short(address["host"]) in hosts and str(port_number) in map(str, leaving.get(name, ())):
            problem = f"{setting.name} names the stack's own {name}, which would be removed in favour of itself"
            missing.append(Prerequisite(problem, f"{UP}  (after removing {setting.name} from .env)"))
    return missing


def _short(host: str) -> str:
    """Return a host name without its domain, because Swarm may know a host with or without it."""
    return host if parse.is_ip_address(host) else host.lower().partition(".")[0]


def _not_ready(node: Node, placement: str, variables: str) -> Prerequisite:
    """Report that the node which fulfils a placement is down, or takes no tasks. `variables` set that placement."""
    problem = f"{node.name} ({placement}) is not ready"
    if node.is_up:
        return Prerequisite(f"{problem}: it takes no tasks", f"docker node update --availability active {node.name}")
    if_gone = f". If it is gone for good, name another in .env as {variables}: docs/dead-host.md" if variables else ""
    return Prerequisite(f"{problem}: it is {node.state}", f"docker node ls  (start that host{if_gone})")


def fulfils(node: Node, constraints: Iterable[str]) -> bool:
    """Tell whether the node meets all the placement constraints.

    Those on node.id, node.hostname, node.role, node.platform.os and node.labels.* are evaluated. Others count as met.
    """
    for constraint in constraints:
        match = _CONSTRAINT.match(constraint)
        if match is None:
            continue
        attributes = {
            "node.id": node.id,
            "node.hostname": node.name,
            "node.role": "manager" if node.is_manager else "worker",
            "node.platform.os": node.system,
        }
        key = match["key"]
        actual = node.labels.get(key.removeprefix(_LABEL), "") if key.startswith(_LABEL) else attributes.get(key)
        if actual is not None and (actual.casefold() == match["value"].casefold()) != (match["how"] == "=="):
            return False
    return True


def _fix(constraints: Sequence[str], free_managers: list[str], variables: str) -> str:
    """Return the command that gives a host the first label that the constraints ask for.

    It suggests a manager without labels if there is one, and removes that from the list so that each is suggested once.
    If they ask for no label, it names the `variables` that set them.
    """
    for constraint in constraints:
        match = _CONSTRAINT.match(constraint)
        if match is not None and match["key"].startswith(_LABEL) and match["how"] == "==":
            label = f"{match['key'].removeprefix(_LABEL)}={match['value']}"
            return f"docker node update --label-add {label} {free_managers.pop(0) if free_managers else 'HOST'}"
    return f"docker node ls  (and fix {variables or 'the placement'} in .env)"


def secrets(names: Sequence[str]) -> list[Prerequisite]:
    """Report these secrets as having no value in `.env`."""
    if not names:
        return []
    return [Prerequisite(f"no value for {', '.join(names)} in .env", f"{INIT}  (it adds random ones), or write them")]


def images(missing: Sequence[str]) -> list[Prerequisite]:
    """Report these images as missing on this host."""
    return [
        Prerequisite(f"this host has no image {name}", f"{BUILD}  (or docker load, docker pull)") for name in missing
    ]


def load_command(names: Sequence[str], host: str) -> str:
    """Return the command that copies these images from this host to another."""
    return f"docker save {shlex.join(names)} | ssh {shlex.quote(host)} docker load"


def to_load(names: Sequence[str], nodes: Sequence[Node], me: str, *, everywhere: bool = False) -> str:
    """Return the commands that copy these images, which no registry has, to the other hosts.

    The result is "" if there is no such image or host. `me` is the id of this node. Unless the images are needed
    `everywhere`, only managers and labelled nodes are named.
    """
    others = [node.name for node in nodes if node.id != me and (everywhere or node.is_manager or node.labels)]
    if not others or not names:
        return ""
    commands = [f"  {load_command(names, host)}" for host in others]
    commands += [f"  ({SAME_STORE})"]
    push = Command("build", "REGISTRY=…")
    return "\n".join(
        [f"these images are in no registry. Push them with  {push}  or load them on each host:", *commands]
    )
