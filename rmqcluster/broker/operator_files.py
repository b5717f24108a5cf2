"""The operator's other files, checked before a broker reads them: plugins, Erlang terms, definitions."""

import re
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from rmqcluster.broker import definitions, plugins
from rmqcluster.broker.account import MONITOR_USER
from rmqcluster.broker.definitions import Definitions
from rmqcluster.broker.desired import with_own_vhosts
from rmqcluster.broker.operator_conf import advanced_file, read_text
from rmqcluster.broker.version import Scripts
from rmqcluster.config.settings import Settings
from rmqcluster.errors import CommandFailed, ConfigurationError
from rmqcluster.process.children import Children

_ERLANG_SECONDS = 5.0
_PLAIN = re.compile(r"(\s|%[^\n]*\n)*\[\s*([a-z]\w*\s*(,\s*[a-z]\w*\s*)*)?\]\s*\.\s*")  # it needs no Erlang
_EMPTY = re.compile(r"(\s|%[^\n]*(\n|$))*")  # for RabbitMQ an empty list of plugins, but not an advanced.config
_CONSULT = """
[File] = init:get_plain_arguments(),
io:put_chars(case file:consult(File) of
    {ok, [Terms]} when is_list(Terms) -> "";
    {ok, _} -> "1: there must be one list, which ends with ].";
    {error, Reason} -> file:format_error(Reason) end),
halt()."""


def check(settings: Settings, scripts: Scripts) -> Definitions | None:
    """The definitions to provision. Raises ConfigurationError with the place of anything that a broker would refuse."""
    plugins.check(settings, scripts)
    file = settings.paths.definitions
    found = definitions.load(file)
    if found is not None:
        accounts = {MONITOR_USER, "guest", *(one.name for one in settings.accounts)}
        definitions.check_references(file, found, accounts, plugins.listed(settings.paths.enabled_plugins))
    return with_own_vhosts(found, settings.accounts)


def check_terms(settings: Settings, runner: Children, environment: Mapping[str, str]) -> None:
    """Raises ConfigurationError with the line that Erlang cannot parse: RabbitMQ 3.10 does not report it.

    Without Erlang on this machine the broker's own message has to do.
    """
    listed, advanced = settings.paths.enabled_plugins, advanced_file(settings.paths)
    for file, good in ((listed, (_PLAIN, _EMPTY)), (advanced, (_PLAIN,))):
        if file is not None and file.is_file() and not any(form.fullmatch(read_text(file)) for form in good):
            with suppress(CommandFailed):
                _consult(file, runner, environment)


def _consult(file: Path, runner: Children, environment: Mapping[str, str]) -> None:
    argv = ["erl", "-noinput", "-boot", "start_clean", "-eval", " ".join(_CONSULT.split()), "-extra", str(file)]
    done = runner.run(argv, env=environment, deadline_seconds=_ERLANG_SECONDS)
    found = re.match(r"(\d+): (.+)", done.stdout.decode("utf-8", "replace"), re.DOTALL)
    if found:
        raise ConfigurationError(f"{file} line {found[1]}: {found[2].strip()}. Correct it.")
