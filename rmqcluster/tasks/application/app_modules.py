"""Which modules the workers import: those that were typed, or else those of a Django project's installed apps."""

import ast
from collections.abc import Mapping, Sequence
from pathlib import Path

from rmqcluster.base.config import files, parse
from rmqcluster.base.text import printable
from rmqcluster.errors import ConfigurationError, WrongArgument

SETTINGS_VARIABLE, MANAGE = "DJANGO_SETTINGS_MODULE", "manage.py"


def chosen(typed: Sequence[str], source: Path, *environments: Mapping[str, str]) -> tuple[str, ...]:
    """Never empty. Raises WrongArgument and ConfigurationError."""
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
    """What stands for the installed apps among modules; nothing without Django. Raises ConfigurationError."""
    if not (settings := django_settings(source, *environments)):
        return ()
    try:
        [name] = parse.modules(parse.DJANGO_PREFIX + settings)
    except ValueError:
        raise ConfigurationError(f"{SETTINGS_VARIABLE}: give the name of a module, like shop.settings") from None
    return (name,)


def settings_in(modules: Sequence[str]) -> str:
    """Those of `django:SETTINGS`; "" without it."""
    prefix = parse.DJANGO_PREFIX
    return next((name.removeprefix(prefix) for name in modules if name.startswith(prefix)), "")


def django_settings(source: Path, *environments: Mapping[str, str]) -> str:
    """From the first of `environments` that names them, else from manage.py, which is not run; else ""."""
    if named := [variables[SETTINGS_VARIABLE] for variables in environments if variables.get(SETTINGS_VARIABLE)]:
        return named[0]
    try:
        tree = ast.parse(files.read_bytes(source / MANAGE))
    except (ConfigurationError, SyntaxError, ValueError):
        return ""
    values = {value for node in ast.walk(tree) if (value := _settings_set_by(node)) is not None}
    return values.pop() if len(values) == 1 else ""  # which of several applies, only running it would show


def _settings_set_by(node: ast.AST) -> str | None:
    """None if it sets none, and "" if they are computed."""
    match node:
        case (
            ast.Call(func=ast.Attribute(attr="setdefault"), args=[ast.Constant(value=name), value])
            | ast.Assign(targets=[ast.Subscript(slice=ast.Constant(value=name))], value=value)
        ) if name == SETTINGS_VARIABLE:
            return value.value if isinstance(value, ast.Constant) and isinstance(value.value, str) else ""
    return None
