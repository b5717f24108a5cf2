"""Any number of brokers from a stack file that names some: further members follow the pattern of its last one. Pure."""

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
    """The services `rabbitmq1`, `rabbitmq2`, … that the file has, in order."""
    return [name for name in MEMBERS if name in stack["services"]]


def filled(stack: Stack, count: int, variables: Mapping[str, str], where: str, warnings: list[str]) -> Stack:
    """`stack_file.filled`, with exactly `count` members. Raises ConfigurationError."""
    there = named(stack)
    found = stack_file.filled(stack, variables, where, warnings)  # first as it is: only what is valid is copied
    if not there or there == list(MEMBERS[:count]):
        return found
    inherited = _inherited_ports(variables, there)
    return _with_own_ports(
        stack_file.filled(resized(stack, count), {**variables, **inherited}, where), there, variables
    )


def resized(stack: Stack, count: int) -> Stack:
    """The file, before its variables are filled in, with exactly `count` members; unchanged if it names none."""
    there = named(stack)
    if not there:
        return stack
    sections = {kind: dict(stack.get(kind) or {}) for kind in _MOUNTED}
    services = {name: stack["services"].get(name) or _derived(stack, name, sections) for name in MEMBERS[:count]}
    services |= {name: one for name, one in stack["services"].items() if name not in there}
    return {**stack, **{kind: found for kind, found in sections.items() if found}, "services": services}


def _derived(stack: Stack, name: str, sections: dict[str, dict[str, Any]]) -> dict[str, Any]:
    """A copy of the last member with its own number; `sections` gets the volumes, secrets and configs of its own."""
    *others, last = named(stack)
    model, old, new = stack["services"][last] or {}, member_number(last), member_number(name)
    shared = {text for other in others for text in _texts(stack["services"][other])} | {model.get("image")}
    words = {last: name, last.upper(): name.upper()}
    for kind, declared in sections.items():
        for key in sorted(_sources(model, kind) & declared.keys()):
            if any(key in _sources(stack["services"][other] or {}, kind) for other in others):
                continue
            own = re.sub(rf"(?<!\d){old}(?!\d)", str(new), key)
            if own == key and kind != "volumes":
                continue
            words[key] = own = f"{key}_{name}" if own == key else own
            if own not in declared:
                declared[own] = _declaration(kind, declared[key], words, f"{name} needs {own} in {kind}, like {key}")
    service: dict[str, Any] = _renamed(model, words, shared)
    if model.get("deploy") or "image" in model:
        service["deploy"] = service.get("deploy") or {}
        placement = dict(service["deploy"].get("placement") or {})
        common = [one for one in placement.get("constraints") or () if others and one in shared]
        label = f"manager-rep{new - 1}" if new > 1 else "manager-master"
        placement["constraints"] = [f"${{{name.upper()}_PLACEMENT:-node.labels.{label} == true}}", *common]
        service["deploy"]["placement"] = placement
    return service


def _declaration(kind: str, model: Any, words: Mapping[str, str], need: str) -> Any:
    """Raises ConfigurationError for a volume whose copy would be the same storage: two brokers would share it."""
    found = _renamed(model, words, ())
    for key in ("name", "driver_opts"):
        if kind == "volumes" and model and model.get(key) and found[key] == model[key]:
            raise ConfigurationError(f"compose.yml: {need}, but with its own {key}. Add it there")
    return found


def _sources(service: Mapping[str, Any], kind: str) -> set[str]:
    return {
        str(one.get("source")) if isinstance(one, dict) else str(one).partition(":")[0]
        for one in service.get(kind) or ()
    }


def _texts(value: Any) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    elif isinstance(value, list | dict):
        for one in value.values() if isinstance(value, dict) else value:
            yield from _texts(one)


def _renamed(value: Any, words: Mapping[str, str], shared: Collection[object]) -> Any:
    """Text that other members have as well is about the whole cluster, and stays."""
    if isinstance(value, list):
        return [_renamed(one, words, shared) for one in value]
    if isinstance(value, dict):
        return {key: one if key == "target" else _renamed(one, words, shared) for key, one in value.items()}
    if not isinstance(value, str) or value in shared:
        return value
    # A name like `data` is replaced only where a mount's source stands; one with a number wherever it is a word.
    forms = (
        rf"(?<![A-Za-z0-9]){re.escape(word)}(?![A-Za-z0-9])"
        if re.search(r"\d", word)
        else rf"^{re.escape(word)}(?=:|$)"
        for word in sorted(words, key=len, reverse=True)
    )
    return re.sub("|".join(forms), lambda found: words[found[0]], value)


def _inherited_ports(variables: Mapping[str, str], there: list[str]) -> dict[str, str]:
    """`RABBITMQ4_…_PORT` with the value of the file's last member, from which `_with_own_ports` counts on."""
    found: dict[str, str] = {}
    for variable, value in variables.items():
        match = _OWN_VARIABLE.fullmatch(variable)
        if match and there and int(match["number"]) == member_number(there[-1]):
            own = (f"{name.upper()}_{match['what']}" for name in MEMBERS if name not in there)
            found |= {one: value for one in own if not variables.get(one)}
    return found


def _with_own_ports(stack: Stack, there: list[str], variables: Mapping[str, str]) -> Stack:
    """Further members publish the next free ports, unless a variable gives theirs or all members use the same one."""
    services = dict(stack["services"])
    further = [name for name in named(stack) if name not in there]
    if not further:
        return stack
    models = [{one.get("published") for one in services[name].get("ports", ())} for name in there if name in services]
    counted = models[-1] - (models[-2] if len(models) > 1 else set()) - {None}
    taken = {port.get("published") for one in services.values() for port in one.get("ports", ())}
    for name in further:
        given = {value for variable, value in variables.items() if variable.startswith(f"{name.upper()}_")}
        ports = []
        for port in services[name].get("ports", ()):
            number = port.get("published")
            if number in counted and str(number) not in given:
                number += abs(member_number(name) - member_number(there[-1]))
                while number in taken:
                    number += 1
                taken.add(number)
            ports.append({**port, "published": number} if number else port)
        services[name] = {**services[name], "ports": ports} if ports else services[name]
    return {**stack, "services": services}
