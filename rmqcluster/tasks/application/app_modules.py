"""Decides which modules the workers import: those that the user named, or else those of a Django project's apps.

In a list of modules, the entry `django:SETTINGS` stands for the installed apps of the project with those settings.
"""

import ast
from collections.abc import Mapping, Sequence
from pathlib import Path

from rmqcluster.base.commands import Command
from rmqcluster.base.config import files, parse
from rmqcluster.base.text import printable
from rmqcluster.errors import ConfigurationError, WrongArgument

SETTINGS_VARIABLE = "DJANGO_SETTINGS_MODULE"
MANAGE = "manage.py"
PRODUCTION_SETTINGS = ("production", "prod", "settings_production", "settings_prod")  # the usual names of such a module


def chosen(typed: Sequence[str], source: Path, *environments: Mapping[str, str]) -> tuple[str, ...]:
    """Return the modules that the user has typed, or else the entry for the Django project in `source`.

    Raises WrongArgument if there is neither or a name is invalid, and ConfigurationError for invalid Django settings.
    """
    if not typed:
        if project := of_django(source, *environments):
            return project
        raise WrongArgument(
            f"no module is named, and {printable(str(source.absolute()), 400)} has no {MANAGE} that names Django's "
            f"settings. Name the modules with your tasks, like shop.jobs; for Django, set {SETTINGS_VARIABLE}"
        )
    try:
        names = parse.modules(" ".join(typed))
    except ValueError as allowed:
        raise WrongArgument(f"MODULE: give {allowed}") from None
    for file in (name for name in names if name.endswith(".py") and (source / name).is_file()):
        raise WrongArgument(f"{file} is a file: give the name of its module, {file.removesuffix('.py')}")
    return names


def of_django(source: Path, *environments: Mapping[str, str]) -> tuple[str, ...]:
    """Return a tuple with the entry `django:SETTINGS` for the project in `source`, or an empty one without Django.

    Raises ConfigurationError if DJANGO_SETTINGS_MODULE is not a valid module name.
    """
    if not (settings := django_settings(source, *environments)):
        return ()
    try:
        [name] = parse.modules(parse.DJANGO_PREFIX + settings)
    except ValueError:
        raise ConfigurationError(f"{SETTINGS_VARIABLE}: give the name of a module, like shop.settings") from None
    return (name,)


def settings_in(modules: Sequence[str]) -> str:
    """Return the settings module of the entry `django:SETTINGS` among the modules, or "" if there is none."""
    prefix = parse.DJANGO_PREFIX
    return next((name.removeprefix(prefix) for name in modules if name.startswith(prefix)), "")


def django_settings(source: Path, *environments: Mapping[str, str]) -> str:
    """Return the name of Django's settings module, or "" if it cannot be found.

    It comes from the first of `environments` that sets it, or else from manage.py, which is parsed but not run.
    """
    if from_environments := [
        variables[SETTINGS_VARIABLE] for variables in environments if variables.get(SETTINGS_VARIABLE)
    ]:
        return from_environments[0]
    try:
        tree = ast.parse(files.read_bytes(source / MANAGE))
    except (ConfigurationError, SyntaxError, ValueError):
        return ""
    values = {value for node in ast.walk(tree) if (value := _settings_set_by(node)) is not None}
    return values.pop() if len(values) == 1 else ""  # If it sets several, only running it would show which one applies.


def check_not_for_development(source: Path, *environments: Mapping[str, str]) -> None:
    """Raise WrongArgument if only manage.py names the settings, and others for production lie beside them.

    Workers with the settings for development would use its database, or print their mail, without any error.
    """
    if any(variables.get(SETTINGS_VARIABLE) for variables in environments):
        return
    settings = django_settings(source)
    *package, module = settings.split(".")
    if module in PRODUCTION_SETTINGS:
        return
    for name in PRODUCTION_SETTINGS:
        if source.joinpath(*package, f"{name}.py").is_file():
            production = ".".join([*package, name])
            raise WrongArgument(
                f"{MANAGE} names the settings {settings}, but there is also {production}. Name those that the "
                f"workers should use, as in: {Command.naming('app', parse.DJANGO_PREFIX + production)}"
            )


def _settings_set_by(node: ast.AST) -> str | None:
    """Return the value to which this piece of code sets DJANGO_SETTINGS_MODULE.

    Returns None if it does not set it, and "" if the value is computed.
    """
    match node:
        case (
            ast.Call(func=ast.Attribute(attr="setdefault"), args=[ast.Constant(value=name), value])
            | ast.Assign(targets=[ast.Subscript(slice=ast.Constant(value=name))], value=value)
        ) if name == SETTINGS_VARIABLE:
            return value.value if isinstance(value, ast.Constant) and isinstance(value.value, str) else ""
    return None
