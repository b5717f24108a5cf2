"""The operator's other files, checked before a broker reads them: plugins, Erlang terms, definitions."""

import re
import tempfile
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from pathlib import Path

from rmqcluster.base.config.settings import Settings
from rmqcluster.base.process.children import Children
from rmqcluster.broker.account import MONITOR_USER
from rmqcluster.broker.conf import plugins
from rmqcluster.broker.conf.operator_conf import ENCODING, advanced_file, needs_cleaning, read_text
from rmqcluster.broker.definitions import reading as definitions
from rmqcluster.broker.definitions.desired import with_own_vhosts, with_policies
from rmqcluster.broker.definitions.reading import Definitions
from rmqcluster.broker.definitions.task_topology import with_tasks
from rmqcluster.broker.erlang import called, function
from rmqcluster.broker.version import Scripts
from rmqcluster.errors import CommandFailed, ConfigurationError

_ERLANG_SECONDS = 5.0
_PLAIN = re.compile(r"(\s|%[^\n]*\n)*\[\s*([a-z]\w*\s*(,\s*[a-z]\w*\s*)*)?\]\s*\.\s*")  # it needs no Erlang
_STRING = re.compile(r'".*')
_CONSULT = called(function("conf/consult")) + "."


def check(settings: Settings, scripts: Scripts) -> Definitions | None:
    """The definitions to provision. Raises ConfigurationError with the place of anything that a broker would refuse."""
    return completed(checked_file(settings, scripts), settings)


def checked_file(settings: Settings, scripts: Scripts) -> Definitions | None:
    """The same, with only what the file holds."""
    plugins.check(settings, scripts)
    found = definitions.load(settings.paths.definitions, settings.vhost)
    check_needs(settings.paths.definitions, found, settings)
    return found


def check_needs(file: Path, found: Definitions | None, settings: Settings) -> None:
    """Raises ConfigurationError for a user or a plugin that the definitions need and this member lacks."""
    if found is not None:
        definitions.check_users(file, found, account_names(settings))
        definitions.check_plugins(file, found, plugins.listed(settings.paths.enabled_plugins))


def provisioned(settings: Settings, version: str | None, found: Definitions | None) -> Definitions:
    """All that a member with this RabbitMQ makes of a file, but for its accounts."""
    return with_policies(completed(found, settings), version)


def account_names(settings: Settings) -> set[str]:
    """The users that definitions may name without defining them."""
    return {MONITOR_USER, "guest", *(one.name for one in settings.accounts)}


def completed(found: Definitions | None, settings: Settings) -> Definitions | None:
    """The file's definitions, plus the virtual hosts and the topology that the settings call for."""
    if settings.tasks:
        found = with_tasks(found, settings.vhost)
    elif settings.vhost != definitions.SHIPPED_VHOST:
        found = definitions.with_vhost(found or {}, settings.vhost)
    return with_own_vhosts(found, settings.accounts)


def check_terms(settings: Settings, runner: Children, environment: Mapping[str, str]) -> None:
    """Raises ConfigurationError with the line that Erlang cannot parse: RabbitMQ 3.10 does not report it.

    Without Erlang on this machine the broker's own message has to do.
    """
    listed = settings.paths.enabled_plugins
    try:
        plugins.check_syntax(listed)
    except ConfigurationError:  # Erlang has the last word on whether a member starts
        with suppress(CommandFailed, OSError):
            _consult(listed, runner, environment, _ERLANG_SECONDS)
    with suppress(CommandFailed, OSError):
        check_advanced(settings, runner, environment, _ERLANG_SECONDS)


def check_advanced(settings: Settings, runner: Children, environment: Mapping[str, str], seconds: float) -> None:
    """The same for advanced.config alone. Raises CommandFailed if Erlang gives no answer."""
    file = advanced_file(settings.paths)
    if file is not None and not _PLAIN.fullmatch(read_text(file)):
        _consult(file, runner, environment, seconds)


def _consult(file: Path, runner: Children, environment: Mapping[str, str], seconds: float) -> None:
    with ExitStack() as stack:
        read = file
        if needs_cleaning(file):
            read = Path(stack.enter_context(tempfile.TemporaryDirectory()), file.name)
            read.write_bytes(read_text(file).encode(ENCODING))
        argv = ["erl", "-noinput", "-boot", "no_dot_erlang", "-eval", _CONSULT, "-extra", str(read)]
        done = runner.run(argv, env=environment, deadline_seconds=seconds)
    if done.code != 0:
        raise CommandFailed(f"Erlang did not read {file}", timed_out=done.timed_out)
    found = re.match(r"(\d+): (.+)", done.out, re.DOTALL)
    if found:
        reason = _STRING.sub("a string", " ".join(found[2].split()))  # it may be a password
        raise ConfigurationError(f"{file} line {found[1]}: {reason}. Correct it.")
