"""Resizes a stack file to any number of members. It does no I/O.

The file names some members, as the services `rabbitmq1`, `rabbitmq2` and so on. Surplus ones are dropped. Further ones
are copies of the file's last member, with their own number, volumes, placement and published ports.
"""

import re
from collections.abc import Collection, Iterator, Mapping
from typing import Any

from rmqcluster.deploy.swarm.compose import stack_file
from rmqcluster.deploy.swarm.compose.stack_file import Stack
from rmqcluster.deploy.swarm.facts import MEMBERS, member_number
from rmqcluster.errors import ConfigurationError

_OWN_VARIABLE = re.compile(r"RABBITMQ(?P<number>[1-9])_(?P<what>\w+_PORT)")
_MOUNTED = ("volumes", "secrets", "configs")


def named(stack: Stack) -> list[str]:
    """Return the members that the file has as services (`rabbitmq1`, `rabbitmq2`, …), in order."""
    return [name for name in MEMBERS if name in stack["services"]]


def filled(stack: Stack, count: int, variables: Mapping[str, str], where: str, warnings: list[str]) -> Stack:
    """Fill in the file's variables and normalise it, as `stack_file.filled` does, with exactly `count` members.

    A file that names no member gets none. Raises ConfigurationError if the file is invalid.
    """
    members_in_file = named(stack)
    # The file is first checked as it is, so that only a valid member is copied.
    as_written = stack_file.filled(stack, variables, where, warnings)
    if not members_in_file or members_in_file == list(MEMBERS[:count]):
        return as_written
    inherited_ports = _inherited_ports(variables, members_in_file)
    with_all_members = stack_file.filled(resized(stack, count), {**variables, **inherited_ports}, where)
    return _with_own_ports(with_all_members, members_in_file, variables)


def resized(stack: Stack, count: int) -> Stack:
    """Return the file with exactly `count` members, or unchanged if it names none.

    This works on the file as written, before its variables are filled in.
    """
    members_in_file = named(stack)
    if not members_in_file:
        return stack
    sections = {kind: dict(stack.get(kind) or {}) for kind in _MOUNTED}
    services = {name: stack["services"].get(name) or _derived(stack, name, sections) for name in MEMBERS[:count]}
    services |= {name: service for name, service in stack["services"].items() if name not in members_in_file}
    return {**stack, **{kind: section for kind, section in sections.items() if section}, "services": services}


def _derived(stack: Stack, name: str, sections: dict[str, dict[str, Any]]) -> dict[str, Any]:
    """Return the service for the member `name`: a copy of the file's last member, with its own number and placement.

    The volumes, secrets and configs that the copy needs for itself are declared in `sections`.
    """
    *others, last = named(stack)
    template = stack["services"][last] or {}
    old_number = member_number(last)
    new_number = member_number(name)
    shared_texts = {text for other in others for text in _texts(stack["services"][other])} | {template.get("image")}
    renames = {last: name, last.upper(): name.upper()}
    for kind, declared in sections.items():
        for key in sorted(_sources(template, kind) & declared.keys()):
            if any(key in _sources(stack["services"][other] or {}, kind) for other in others):
                continue
            # Only the last member uses this. The copy gets its own if the key has the number, or if it is a volume.
            own_key = re.sub(rf"(?<!\d){old_number}(?!\d)", str(new_number), key)
            if own_key == key and kind != "volumes":
                continue
            if own_key == key:
                own_key = f"{key}_{name}"
            renames[key] = own_key
            if own_key not in declared:
                declared[own_key] = _declaration(
                    kind, declared[key], renames, f"{name} needs {own_key} in {kind}, like {key}"
                )
    service: dict[str, Any] = _renamed(template, renames, shared_texts)
    if template.get("deploy") or "image" in template:
        service["deploy"] = service.get("deploy") or {}
        placement = dict(service["deploy"].get("placement") or {})
        shared_constraints = [
            constraint for constraint in placement.get("constraints") or () if others and constraint in shared_texts
        ]
        label = f"manager-rep{new_number - 1}" if new_number > 1 else "manager-master"
        placement["constraints"] = [f"${{{name.upper()}_PLACEMENT:-node.labels.{label} == true}}", *shared_constraints]
        service["deploy"]["placement"] = placement
    return service


def _declaration(kind: str, template: Any, renames: Mapping[str, str], need: str) -> Any:
    """Copy the declaration of a volume, secret or config for a further member, applying the renames.

    Raises ConfigurationError if the copy of a volume would be the same storage, which two brokers would then share.
    `need` begins that message.
    """
    declaration = _renamed(template, renames, ())
    for key in ("name", "driver_opts"):
        if kind == "volumes" and template and template.get(key) and declaration[key] == template[key]:
            raise ConfigurationError(f"compose.yml: {need}, but with its own {key}. Add it there")
    return declaration


def _sources(service: Mapping[str, Any], kind: str) -> set[str]:
    """Return the keys of the volumes, secrets or configs that a service mounts, in the short or the long form."""
    return {
        str(mount.get("source")) if isinstance(mount, dict) else str(mount).partition(":")[0]
        for mount in service.get(kind) or ()
    }


def _texts(value: Any) -> Iterator[str]:
    """Yield every string among the values of a nested structure."""
    if isinstance(value, str):
        yield value
    elif isinstance(value, list | dict):
        for item in value.values() if isinstance(value, dict) else value:
            yield from _texts(item)


def _renamed(value: Any, renames: Mapping[str, str], shared: Collection[object]) -> Any:
    """Return a copy of a nested value, with the names in its strings replaced according to `renames`.

    A string in `shared` is left alone: other members have it too, so it is about the whole cluster. The `target` of a
    mount is left alone as well.
    """
    if isinstance(value, list):
        return [_renamed(item, renames, shared) for item in value]
    if isinstance(value, dict):
        return {key: item if key == "target" else _renamed(item, renames, shared) for key, item in value.items()}
    if not isinstance(value, str) or value in shared:
        return value
    # A name with a number is replaced wherever it is a whole word. One like `data` is replaced only where a
    # mount's source stands.
    patterns = (
        rf"(?<![A-Za-z0-9]){re.escape(word)}(?![A-Za-z0-9])"
        if re.search(r"\d", word)
        else rf"^{re.escape(word)}(?=:|$)"
        for word in sorted(renames, key=len, reverse=True)
    )
    return re.sub("|".join(patterns), lambda match: renames[match[0]], value)


def _inherited_ports(variables: Mapping[str, str], members_in_file: list[str]) -> dict[str, str]:
    """Return values for the further members' unset port variables, such as `RABBITMQ4_…_PORT`.

    Each gets the value of the file's last member, from which `_with_own_ports` then counts on.
    """
    inherited: dict[str, str] = {}
    for variable, value in variables.items():
        match = _OWN_VARIABLE.fullmatch(variable)
        if match and members_in_file and int(match["number"]) == member_number(members_in_file[-1]):
            further_variables = (f"{name.upper()}_{match['what']}" for name in MEMBERS if name not in members_in_file)
            inherited |= {further: value for further in further_variables if not variables.get(further)}
    return inherited


def _with_own_ports(stack: Stack, members_in_file: list[str], variables: Mapping[str, str]) -> Stack:
    """Return the stack with each further member on the next free ports after those of the file's last member.

    A port stays as it is if one of the member's own variables gives it, or if the file's members share that port.
    """
    services = dict(stack["services"])
    further_members = [name for name in named(stack) if name not in members_in_file]
    if not further_members:
        return stack
    ports_in_file = [
        {port.get("published") for port in services[name].get("ports", ())}
        for name in members_in_file
        if name in services
    ]
    # The ports that the last member does not share with the one before it are those that count up.
    counted_ports = ports_in_file[-1] - (ports_in_file[-2] if len(ports_in_file) > 1 else set()) - {None}
    taken = {port.get("published") for service in services.values() for port in service.get("ports", ())}
    for name in further_members:
        own_values = {value for variable, value in variables.items() if variable.startswith(f"{name.upper()}_")}
        ports = []
        for port in services[name].get("ports", ()):
            number = port.get("published")
            if number in counted_ports and str(number) not in own_values:
                number += abs(member_number(name) - member_number(members_in_file[-1]))
                while number in taken:
                    number += 1
                taken.add(number)
            ports.append({**port, "published": number} if number else port)
        services[name] = {**services[name], "ports": ports} if ports else services[name]
    return {**stack, "services": services}
