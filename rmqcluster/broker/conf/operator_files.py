"""Checks the operator's `enabled_plugins`, `advanced.config` and definitions file before a broker gets them.

It also adds to the file's definitions what rmqcluster's settings call for. In the signatures here, `found` holds the
definitions from the file, or None if there is no file, and `scripts` locates the installed RabbitMQ.
"""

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
from rmqcluster.broker.definitions.task_rows import with_task_rows
from rmqcluster.broker.definitions.task_topology import with_tasks
from rmqcluster.broker.erlang import called, function
from rmqcluster.broker.version import Scripts
from rmqcluster.errors import CommandFailed, ConfigurationError

_ERLANG_SECONDS = 5.0
# A list of plain atoms, or an empty one. Such a file is known to be valid without starting Erlang.
_PLAIN = re.compile(r"(\s|%[^\n]*\n)*\[\s*([a-z]\w*\s*(,\s*[a-z]\w*\s*)*)?\]\s*\.\s*")
_STRING = re.compile(r'".*')  # everything from the first quotation mark of an error message
_CONSULT = called(function("conf/consult")) + "."


def check(settings: Settings, scripts: Scripts) -> Definitions | None:
    """Check the plugins and the definitions file, and return the definitions to provision.

    Raises ConfigurationError, with the place in the file, for a plugin that is not installed, for invalid definitions,
    and for a user or plugin that they need but that is not configured. Erlang's syntax is left to `check_terms`.
    """
    return completed(checked_file(settings, scripts), settings)


def checked_file(settings: Settings, scripts: Scripts) -> Definitions | None:
    """Make the same checks as `check`, but return only the definitions that are in the file."""
    plugins.check(settings, scripts)
    file_definitions = definitions.load(settings.paths.definitions, settings.vhost)
    check_needs(settings.paths.definitions, file_definitions, settings)
    return file_definitions


def check_needs(file: Path, found: Definitions | None, settings: Settings) -> None:
    """Check that the users and plugins which the definitions need are configured. Raises ConfigurationError if not."""
    if found is not None:
        definitions.check_users(file, found, account_names(settings))
        definitions.check_plugins(file, found, plugins.listed(settings.paths.enabled_plugins))


def provisioned(settings: Settings, version: str | None, found: Definitions | None) -> Definitions:
    """Return all that a member with this RabbitMQ version provisions for these definitions, except its accounts."""
    filled = with_policies(completed(found, settings), version)
    return with_task_rows(filled, settings.vhost, copies_results=settings.copy_results is not False)


def account_names(settings: Settings) -> set[str]:
    """Return the users that definitions may refer to without defining them."""
    return {MONITOR_USER, "guest", *(account.name for account in settings.accounts)}


def completed(found: Definitions | None, settings: Settings) -> Definitions | None:
    """Return the file's definitions, plus the virtual hosts and the tasks' topology that the settings call for."""
    if settings.tasks:
        found = with_tasks(found, settings.vhost)
    elif settings.vhost != definitions.SHIPPED_VHOST:
        found = definitions.with_vhost(found or {}, settings.vhost)
    return with_own_vhosts(found, settings.accounts)


def check_terms(settings: Settings, runner: Children, environment: Mapping[str, str]) -> None:
    """Check the Erlang syntax of `enabled_plugins` and `advanced.config`.

    Raises ConfigurationError with the line that Erlang cannot parse, which RabbitMQ 3.10 would not report. If Erlang
    cannot be run, nothing is raised, and the broker's own message has to do.
    """
    plugins_file = settings.paths.enabled_plugins
    try:
        plugins.check_syntax(plugins_file)
    # Our own check may be stricter than Erlang, so only Erlang's result may keep a member from starting.
    except ConfigurationError:
        with suppress(CommandFailed, OSError):
            _consult(plugins_file, runner, environment, _ERLANG_SECONDS)
    with suppress(CommandFailed, OSError):
        check_advanced(settings, runner, environment, _ERLANG_SECONDS)


def check_advanced(settings: Settings, runner: Children, environment: Mapping[str, str], seconds: float) -> None:
    """Check the Erlang syntax of `advanced.config`, if there is one, within `seconds`.

    Raises ConfigurationError for a syntax error, and CommandFailed if Erlang gives no answer.
    """
    file = advanced_file(settings.paths)
    if file is not None and not _PLAIN.fullmatch(read_text(file)):
        _consult(file, runner, environment, seconds)


def _consult(file: Path, runner: Children, environment: Mapping[str, str], seconds: float) -> None:
    """Have Erlang parse the file with `file:consult`, or a cleaned copy if the broker would get one too.

    Raises ConfigurationError for a syntax error, and CommandFailed if Erlang gives no answer.
    """
    with ExitStack() as stack:
        file_to_parse = file
        if needs_cleaning(file):
            file_to_parse = Path(stack.enter_context(tempfile.TemporaryDirectory()), file.name)
            file_to_parse.write_bytes(read_text(file).encode(ENCODING))
        argv = ["erl", "-noinput", "-boot", "no_dot_erlang", "-eval", _CONSULT, "-extra", str(file_to_parse)]
        result = runner.run(argv, env=environment, deadline_seconds=seconds)
    if result.code != 0:
        raise CommandFailed(f"Erlang did not read {file}", timed_out=result.timed_out)
    syntax_error = re.match(r"(\d+): (.+)", result.out, re.DOTALL)
    if syntax_error:
        # Hide any string that Erlang quotes, because it may be a password.
        reason = _STRING.sub("a string", " ".join(syntax_error[2].split()))
        raise ConfigurationError(f"{file} line {syntax_error[1]}: {reason}. Correct it.")
