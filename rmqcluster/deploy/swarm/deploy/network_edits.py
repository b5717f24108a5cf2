"""Refuses edits of a network that exists, which `docker stack deploy` would ignore in silence.

The wanted network is compared with the live one, because a network can outlive the services that were deployed with it.
A *guest* is a service or container on the network that is not part of the stack.
"""

import shlex
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from rmqcluster.base.commands import DOWN_UP
from rmqcluster.deploy.swarm.compose import stack_file
from rmqcluster.deploy.swarm.compose.stack_label import NOT_SET, ServiceChange
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.deploy.swarm.facts import STACK_LABEL, NetworkGuest
from rmqcluster.deploy.swarm.project.wiring import MTU_OPTION

# Swarm chooses these itself, unless the stack file does.
_ALLOCATED = ("ipam.config", "driver_opts.com.docker.network.driver.overlay.vxlanid_list", f"labels.{STACK_LABEL}")
_SHORT_KEYS = {f"driver_opts.{MTU_OPTION}": "MTU"}


def refusals(engine: Engine, stack_name: str, stack: stack_file.Stack) -> list[str]:
    """Return lines that say how live networks differ from the wanted ones, and how to replace them."""
    wanted = {
        stack_file.docker_name(stack_name, key, declaration): declaration
        for key, declaration in stack_file.used_networks(stack).items()
        if not declaration.get("external")
    }
    lines = []
    guests = {}
    for network in engine.network_details(stack_name):
        name = network["Name"]
        if name in wanted and (changes := differences(wanted[name], network)):
            lines.append(f"Docker cannot change the network {name} in place ({'; '.join(map(str, changes))})")
            guests[name] = engine.network_guests(network["Id"], stack_name)
    return [*lines, *_replacement_steps(guests)] if lines else []


def differences(declaration: Mapping[str, Any], network: Mapping[str, Any]) -> list[ServiceChange]:
    """Compare a network's declaration in the stack file with the network as Docker's API lists it."""
    wanted = _properties(declaration)
    live = _properties(_as_declaration(network))
    keys = wanted.keys() | (live.keys() - _ALLOCATED)
    return [
        ServiceChange(_SHORT_KEYS.get(key, key), live.get(key, NOT_SET), wanted.get(key, NOT_SET))
        for key in sorted(keys)
        if live.get(key) != wanted.get(key)
    ]


def _as_declaration(network: Mapping[str, Any]) -> dict[str, Any]:
    """Convert a network from the form of Docker's API to that of a stack file."""
    ipam = network.get("IPAM") or {}
    pools = [{"subnet": pool.get("Subnet")} for pool in ipam.get("Config") or ()]
    return {
        "driver": network.get("Driver"),
        "driver_opts": network.get("Options"),
        "labels": network.get("Labels"),
        "attachable": network.get("Attachable"),
        "internal": network.get("Internal"),
        "ipam": {"driver": ipam.get("Driver"), "config": pools},
    }


def _properties(declaration: Mapping[str, Any]) -> dict[str, Any]:
    """Flatten a network's declaration into dotted keys, with its defaults written out."""
    ipam = declaration.get("ipam", {})
    properties = {
        "driver": declaration.get("driver") or "overlay",
        "attachable": bool(declaration.get("attachable")),
        "internal": bool(declaration.get("internal")),
        "ipam.driver": ipam.get("driver") or "default",
    }
    if subnets := sorted(pool["subnet"] for pool in ipam.get("config", ()) if pool.get("subnet")):
        properties["ipam.config"] = subnets
    for section in ("driver_opts", "labels"):
        for name, value in stack_file.as_strings(declaration.get(section)).items():
            properties[f"{section}.{name}"] = value or '""'
    return properties


def _replacement_steps(guests: Mapping[str, Sequence[NetworkGuest]]) -> Iterator[str]:
    """Yield the advice for replacing networks. `guests` has those of each network, by its name."""
    attached = [(network, guest) for network, its_guests in guests.items() for guest in its_guests]
    if not attached:
        yield f"Undo the edit, or accept an outage, which keeps all data:  {DOWN_UP}"
        return
    names = ", ".join(dict.fromkeys(str(guest) for _, guest in attached))
    yield f"A network can be replaced only when nothing else is attached. Attached now: {names}"
    yield "Undo the edit, or accept an outage, which keeps all data. Type, in this order:"
    yield from (f"  {_guest_command(network, guest, attach=False)}" for network, guest in attached)
    yield f"  {DOWN_UP}"
    yield from (f"  {_guest_command(network, guest, attach=True)}" for network, guest in attached)


def _guest_command(network: str, guest: NetworkGuest, *, attach: bool) -> str:
    """Return the command that detaches a guest from the network, or attaches it again."""
    if guest.host:
        action = "connect" if attach else "disconnect"
        return f"{shlex.join(['docker', 'network', action, network, guest.name])}  # on {guest.host}"
    with_aliases = ",".join([f"name={network}", *(f"alias={alias}" for alias in guest.aliases)])
    change = ["--network-add", with_aliases] if attach else ["--network-rm", network]
    # Without --detach, Docker waits for the service to run, which it may not do without its broker.
    return shlex.join(["docker", "service", "update", "--detach", *change, guest.name])
