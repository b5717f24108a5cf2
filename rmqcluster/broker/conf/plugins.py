"""The operator's `enabled_plugins`: RabbitMQ itself would only log a warning about a plugin that is not installed."""

import re
from pathlib import Path

from rmqcluster.base.config import parse
from rmqcluster.base.config.settings import Settings
from rmqcluster.broker.conf.installation import Installation
from rmqcluster.broker.conf.operator_conf import read_text
from rmqcluster.broker.version import Scripts
from rmqcluster.cluster.core.versions import is_older, series
from rmqcluster.errors import ConfigurationError

_DEBIANS_FURTHER = "/usr/lib/rabbitmq/plugins"
_COMMENT = re.compile(r"%[^\n]*")
_TOKEN = re.compile(r"(?P<name>'[^'\n]+'|[a-z][\w@]*)|\s+|.")
_FOLLOWERS = {"": ("[",), "[": ("name", "]"), "name": (",", "]"), ",": ("name",), "]": (".",), ".": ()}


def listed(file: Path) -> dict[str, int]:
    """Each plugin with its line. Without the file there are none, as in RabbitMQ."""
    return listed_in(read_text(file)) if file.exists() else {}


def listed_in(content: str) -> dict[str, int]:
    text = _COMMENT.sub("", content)
    lines, line, counted = {}, 1, 0
    for name in re.finditer(r"'([^']+)'|[a-z]\w*", text):
        line, counted = line + text.count("\n", counted, name.start()), name.start()
        lines[name[1] or name[0]] = line
    return lines


def check_syntax(file: Path) -> None:
    """Raises ConfigurationError with the line at which the file stops being a list of names."""
    text = _COMMENT.sub("", read_text(file)) if file.exists() else ""
    state, line = "", 1
    for token in _TOKEN.finditer(text):
        line += token[0].count("\n")
        kind = "name" if token["name"] else token[0].strip()
        if kind and kind not in _FOLLOWERS[state]:
            break
        state = kind or state
    else:
        if state in ("", "."):
            return
        line = text.rstrip().count("\n") + 1
    wanted = " or ".join("the name of a plugin" if one == "name" else f"`{one}`" for one in _FOLLOWERS[state])
    raise ConfigurationError(
        f"{file} line {line}: expected {wanted or 'the end of the file'}; "
        "write it like [rabbitmq_management,rabbitmq_shovel]."
    )


def places(settings: Settings, scripts: Scripts) -> tuple[Path, ...]:
    """The directories in which this RabbitMQ looks for plugins."""
    given = dict(settings.variables).get("RABBITMQ_PLUGINS_DIR")
    return tuple(map(Path, given.split(":") if given else [f"{scripts.directory.parent}/plugins", _DEBIANS_FURTHER]))


def check(settings: Settings, scripts: Scripts) -> None:
    """Raises ConfigurationError naming file and line of every plugin that is not installed."""
    file, directories = settings.paths.enabled_plugins, places(settings, scripts)
    entries = {entry.name for one in directories for entry in one.glob("*")}
    problems = []
    for name, line in listed(file).items() if entries else ():
        # The builder of a plugin chooses the suffix of its name: -4.1.0.ez, -v4.1.ez, -master.ez.
        if not any(re.match(rf"{re.escape(name)}(-|\.ez$|$)", entry) for entry in entries):
            there = sorted({re.split(r"-|\.ez$", entry)[0] for entry in entries})
            hint = parse.meant(name, there) or f"install it in {directories[0]}, or remove it"
            problems.append(f"{file} line {line}: there is no plugin {name}; {hint}")
    if problems:
        raise ConfigurationError("\n".join(problems))


def check_versions(file: Path, installed: Installation, version: str) -> None:
    """Raises ConfigurationError for every plugin that RabbitMQ `version` would skip, as it is built for another."""
    problems = []
    for name, line in listed(file).items():
        releases = installed.built_for(name)
        if releases and not any(series(one) == series(version) and not is_older(version, one) for one in releases):
            problems.append(
                f"{file} line {line}: the plugin {name} is built for RabbitMQ {', '.join(releases)}, and {version} "
                f"would start without it; install its release for {version}"
            )
    if problems:
        raise ConfigurationError("\n".join(problems))
