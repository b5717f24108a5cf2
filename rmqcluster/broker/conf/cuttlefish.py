"""Checks the configuration with cuttlefish, RabbitMQ's own parser, and rewords its errors for the operator.

The parser runs in an Erlang VM that has no broker, node name or port. The Erlang program `conf/parse` prints one line
for each error, with its kind, its key and the reason separated by tabs, and finally a line `done`. Throughout this
file, `operators` are the settings from the operator's own files.
"""

import difflib
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from rmqcluster.base.process.children import Children
from rmqcluster.base.text import printable
from rmqcluster.broker.conf import generated as conf
from rmqcluster.broker.conf.installation import Installation
from rmqcluster.broker.conf.operator_conf import ConfSetting, find
from rmqcluster.broker.erlang import SMALL_VM, as_json, called, function
from rmqcluster.errors import CommandFailed

_SECONDS = 120.0  # the parser's timeout; it needs two seconds on an idle machine
_INSTALL = "remove it, or install the plugin that reads it"
_PARSE = function("conf/parse")


def problems(
    directory: Path, operators: Sequence[ConfSetting], installed: Installation, environment: Mapping[str, str]
) -> dict[str, bool]:
    """Run the parser on the files that `conf.write` has put into `directory`, and return what it refuses.

    The keys of the result are the messages, in the order of the operator's files. A value is True if the setting is
    unknown and resembles no known one, so that it may belong to a plugin that is not installed.

    Raises CommandFailed if the parser did not run to its end.
    """
    files = [directory / conf.OPERATORS, directory / conf.GENERATED, *installed.schemas()]
    aliases = {known.key: known.alias_of for known in installed.known() if known.alias_of}
    program = called(_PARSE, as_json(aliases)) + "."
    argv = ["erl", *SMALL_VM, "-noinput", "-boot", "no_dot_erlang", "-eval", program, "-extra", *map(str, files)]
    libraries = ":".join([*map(str, installed.places), environment.get("ERL_LIBS", "")]).rstrip(":")
    result = Children().run(argv, env={**environment, "ERL_LIBS": libraries}, cwd=directory, deadline_seconds=_SECONDS)
    rows = [line.split("\t", 2) for line in result.stdout.decode("latin-1").split("\n") if line.count("\t") >= 2]
    # The parser's output is left out of the error, because it may quote a password.
    if not rows or rows[-1][0] != "done":
        outcome = f"did not end within {_SECONDS:g} s" if result.timed_out else f"ended with status {result.code}"
        raise CommandFailed(f"RabbitMQ's parser {outcome}", timed_out=result.timed_out)
    errors = [
        (setting, message, kind)
        for kind, key, reason in rows[:-1]
        for setting, message in _explained(kind, key, reason, operators, installed)
    ]
    # An error that concerns none of the operator's settings comes first.
    ordered = sorted(errors, key=lambda error: operators.index(error[0]) if error[0] else -1)
    perhaps_of_plugins = [
        setting for setting, _, kind in errors if setting and kind == "unknown" and not _meant(setting.key, installed)
    ]
    return {
        (f"{setting.place}: {message}" if setting else message): setting in perhaps_of_plugins
        for setting, message, _ in ordered
    }


def _explained(
    kind: str, key: str, reason: str, operators: Sequence[ConfSetting], installed: Installation
) -> Iterator[tuple[ConfSetting | None, str]]:
    """Yield each setting that one of the parser's errors is about, with a message that says what to do.

    If the error cannot be traced to a setting of the operator, yield None with a general message.
    """
    reason = printable(reason.strip().rstrip(".").replace("be converted to a(n) ", "be read as "), 400)
    culprits = _culprits(kind, key, operators, installed)
    if not culprits:
        yield None, f"rabbitmq.conf: {printable(key, 200) or 'a setting'} is refused by RabbitMQ: {reason}; correct it"
    for setting in culprits:
        if kind == "unknown":  # The value is not shown, because it may be a password under a misspelt key.
            yield setting, f"this RabbitMQ has no setting {setting.key}; {_meant(setting.key, installed) or _INSTALL}"
        elif kind == "variable":
            yield (
                setting,
                f"{setting.key}: its $(…) names no setting and no variable that the broker gets; write the value out",
            )
        elif kind == "file":
            yield (
                setting,
                f"{setting.key}: {printable(key, 200)} cannot be read ({reason}); add the file, or correct its path",
            )
        elif kind == "syntax":
            yield (
                setting,
                f"{setting.key}: this RabbitMQ cannot read the value; write it in ASCII, on one line, quotes paired",
            )
        elif setting.is_secret and kind != "check":
            yield setting, f"{setting.key}: RabbitMQ cannot use this value; correct it"
        else:
            yield setting, f"{setting.shown}: {reason}; correct it, or remove the line"


def _culprits(kind: str, key: str, operators: Sequence[ConfSetting], installed: Installation) -> list[ConfSetting]:
    """Return the operator's settings that an error is about.

    Usually `key` is a key, a pattern of keys, or the Erlang term that several keys are translated into. For an
    unreadable file it is the path, and for a syntax error it is the line number in our copy of the settings.
    """
    effective = {setting.key: setting for setting in operators}.values()  # The last setting of each key wins.
    if kind == "file":
        return [setting for setting in operators if setting.text == f"$(<{key})"]
    if kind == "syntax":
        return conf.written_at(operators, int(key))
    if exact := find(operators, key):
        return [exact]
    patterns = [pattern for pattern in installed.known() if key in (pattern.key, pattern.term, pattern.alias_of)]
    return [
        setting
        for setting in effective
        if setting.key.replace("\\.", ".") == key or any(pattern.matches(setting.key) for pattern in patterns)
    ]


def _meant(key: str, installed: Installation) -> str:
    """Return a "did you mean" hint with a known key that resembles or extends `key`, or "" if there is none."""
    known_keys = sorted({mapping.key for mapping in installed.known()})
    candidates = difflib.get_close_matches(key[:200].lower(), known_keys, 1, 0.8) or [
        known_key for known_key in known_keys if known_key.startswith(f"{key}.")
    ]
    return f"did you mean {candidates[0]}?" if candidates else ""
