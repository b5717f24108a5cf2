"""Reads and checks the operator's `enabled_plugins` file.

The checks matter because RabbitMQ would only log a warning about a plugin that is not installed, and start without it.
"""

import re
from pathlib import Path

from rmqcluster.base.config import parse
from rmqcluster.base.config.settings import Settings
from rmqcluster.broker.conf.installation import Installation
from rmqcluster.broker.conf.operator_conf import read_text
from rmqcluster.broker.version import Scripts
from rmqcluster.cluster.core.versions import is_older, series
from rmqcluster.errors import ConfigurationError

_DEBIANS_FURTHER = "/usr/lib/rabbitmq/plugins"  # where Debian's package looks for additional plugins
_COMMENT = re.compile(r"%[^\n]*")
_TOKEN = re.compile(r"(?P<name>'[^'\n]+'|[a-z][\w@]*)|\s+|.")
# The grammar of `[name, name].`: the tokens that may follow each token. "" stands for the start of the file.
_FOLLOWERS = {"": ("[",), "[": ("name", "]"), "name": (",", "]"), ",": ("name",), "]": (".",), ".": ()}


def listed(file: Path) -> dict[str, int]:
    """Return the enabled plugins, each with its line number. A missing file enables none, as in RabbitMQ."""
    return listed_in(read_text(file)) if file.exists() else {}


def listed_in(content: str) -> dict[str, int]:
    """Return the plugins that this text of an `enabled_plugins` file names, each with its line number."""
    text = _COMMENT.sub("", content)
    line_by_plugin = {}
    line = 1
    counted_up_to = 0  # the offset in the text up to which lines have been counted
    for match in re.finditer(r"'([^']+)'|[a-z]\w*", text):
        line = line + text.count("\n", counted_up_to, match.start())
        counted_up_to = match.start()
        line_by_plugin[match[1] or match[0]] = line
    return line_by_plugin


def check_syntax(file: Path) -> None:
    """Check that the file is an Erlang list of names. A missing or empty file is valid too.

    Raises ConfigurationError with the line of the first error, and with what was expected there.
    """
    text = _COMMENT.sub("", read_text(file)) if file.exists() else ""
    previous_kind = ""
    line = 1
    for token in _TOKEN.finditer(text):
        line += token[0].count("\n")
        kind = "name" if token["name"] else token[0].strip()
        if kind and kind not in _FOLLOWERS[previous_kind]:
            break
        previous_kind = kind or previous_kind
    else:
        if previous_kind in ("", "."):
            return
        line = text.rstrip().count("\n") + 1
    expected = " or ".join(
        "the name of a plugin" if follower == "name" else f"`{follower}`" for follower in _FOLLOWERS[previous_kind]
    )
    raise ConfigurationError(
        f"{file} line {line}: expected {expected or 'the end of the file'}; "
        "write it like [rabbitmq_management,rabbitmq_shovel]."
    )


def places(settings: Settings, scripts: Scripts) -> tuple[Path, ...]:
    """Return the directories in which this RabbitMQ looks for plugins."""
    configured_path = dict(settings.variables).get("RABBITMQ_PLUGINS_DIR")
    return tuple(
        map(
            Path,
            configured_path.split(":")
            if configured_path
            else [f"{scripts.directory.parent}/plugins", _DEBIANS_FURTHER],
        )
    )


def check(settings: Settings, scripts: Scripts) -> None:
    """Check that every enabled plugin is installed. If no plugins can be found at all, nothing is checked.

    Raises ConfigurationError with the file and line of each plugin that is missing.
    """
    file = settings.paths.enabled_plugins
    directories = places(settings, scripts)
    entries = {entry.name for directory in directories for entry in directory.glob("*")}
    problems = []
    for name, line in listed(file).items() if entries else ():
        # Accept any suffix, because whoever builds a plugin chooses it: -4.1.0.ez, -v4.1.ez or -master.ez.
        if not any(re.match(rf"{re.escape(name)}(-|\.ez$|$)", entry) for entry in entries):
            installed_names = sorted({re.split(r"-|\.ez$", entry)[0] for entry in entries})
            hint = parse.meant(name, installed_names) or f"install it in {directories[0]}, or remove it"
            problems.append(f"{file} line {line}: there is no plugin {name}; {hint}")
    if problems:
        raise ConfigurationError("\n".join(problems))


def check_versions(file: Path, installed: Installation, version: str) -> None:
    """Check that each plugin which `file` enables is built for RabbitMQ `version`, which would otherwise skip it.

    Raises ConfigurationError, which names every plugin that is built for another version.
    """
    problems = []
    for name, line in listed(file).items():
        releases = installed.built_for(name)
        if releases and not any(
            series(release) == series(version) and not is_older(version, release) for release in releases
        ):
            problems.append(
                f"{file} line {line}: the plugin {name} is built for RabbitMQ {', '.join(releases)}, and {version} "
                f"would start without it; install its release for {version}"
            )
    if problems:
        raise ConfigurationError("\n".join(problems))
