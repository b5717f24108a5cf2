"""Finds the applications' accounts in the wanted stack, and tells their changes from the members' other changes."""

from collections.abc import Iterable
from typing import Any

from rmqcluster.base.config.applications import application_variables, is_application_variable
from rmqcluster.deploy.swarm.compose import stack_file
from rmqcluster.deploy.swarm.compose.stack_label import ServiceChange
from rmqcluster.deploy.swarm.project.wanted import Project


def wanted_variables(project: Project, stack: stack_file.Stack) -> dict[str, str] | None:
    """Return the variables of the members' applications, with the passwords in place of their files.

    Return None if the members differ in them, or if a password is not known here: only a secret that is named after its
    value in `.env` is certain to hold that value.
    """
    members = [stack["services"][name] for name in stack_file.brokers(stack)]
    first, *others = (application_variables(member["environment"]) for member in members)
    if any(other != first for other in others):
        return None
    variables = {name: str(value) for name, value in first.items() if not name.endswith("_FILE")}
    for name in first.keys() - variables.keys():
        variable = name.removesuffix("_FILE")
        key = variable.lower()
        secret_name = stack["secrets"].get(key, {}).get("name", "")
        if first[name] != f"/run/secrets/{key}" or project.hash_of(variable) not in secret_name:
            return None
        variables[variable] = project.variables.get(variable, "")
    return variables


def is_password(key: str) -> bool:
    """Tell whether the secret with this key in the stack is an application's password."""
    return is_application_variable(key.upper())


def separated(changes: Iterable[ServiceChange]) -> tuple[list[ServiceChange], list[ServiceChange]]:
    """Return a member's changes that concern the applications' accounts, and then the others."""
    of_applications = []
    others = []
    for change in changes:
        part, _, name = change.key.partition(".")
        if (part == "environment" and is_application_variable(name)) or (part == "names" and is_password(name)):
            of_applications.append(change)
        elif change.key == "secrets" and isinstance(change.before, list) and isinstance(change.after, list):
            before, after = (_other_mounts(side) for side in (change.before, change.after))
            others += [ServiceChange(change.key, before, after)] if before != after else []
        else:
            others.append(change)
    return of_applications, others


def _other_mounts(mounts: list[Any]) -> list[Any]:
    return [mount for mount in mounts if not (isinstance(mount, str) and is_password(mount))]
