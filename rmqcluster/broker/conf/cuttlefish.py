"""Gives the configuration to RabbitMQ's own parser, cuttlefish, in an Erlang VM without a broker, a name or a port."""

import difflib
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from rmqcluster.base.process.children import Children
from rmqcluster.base.text import printable
from rmqcluster.broker.conf import generated as conf
from rmqcluster.broker.conf.installation import Installation
from rmqcluster.broker.conf.operator_conf import ConfSetting, find
from rmqcluster.broker.erlang import SMALL_VM, called, function
from rmqcluster.errors import CommandFailed

_SECONDS = 120.0  # it takes two on an idle machine
_INSTALL = "remove it, or install the plugin that reads it"
_PROGRAM = called(function("conf/parse")) + "."


def problems(
    directory: Path, operators: Sequence[ConfSetting], installed: Installation, environment: Mapping[str, str]
) -> dict[str, bool]:
    """What RabbitMQ refuses in the files that `conf.write` put into `directory`, by the places of `operators`.

    True where a plugin may know the setting. Raises CommandFailed if the parser gave no verdict.
    """
    files = [directory / conf.OPERATORS, directory / conf.GENERATED, *installed.schemas()]
    argv = ["erl", *SMALL_VM, "-noinput", "-boot", "no_dot_erlang", "-eval", _PROGRAM, "-extra", *map(str, files)]
    libraries = ":".join([*map(str, installed.places), environment.get("ERL_LIBS", "")]).rstrip(":")
    done = Children().run(argv, env={**environment, "ERL_LIBS": libraries}, cwd=directory, deadline_seconds=_SECONDS)
    rows = [line.split("\t", 2) for line in done.stdout.decode("latin-1").split("\n") if line.count("\t") >= 2]
    if not rows or rows[-1][0] != "done":  # its output may quote a password
        how = f"did not end within {_SECONDS:g} s" if done.timed_out else f"ended with status {done.code}"
        raise CommandFailed(f"RabbitMQ's parser {how}", timed_out=done.timed_out)
    found = [(*one, kind) for kind, key, why in rows[:-1] for one in _explained(kind, key, why, operators, installed)]
    ordered = sorted(found, key=lambda one: operators.index(one[0]) if one[0] else -1)
    foreign = [one for one, _, kind in found if one and kind == "unknown" and not _meant(one.key, installed)]
    return {f"{one.place}: {words}" if one else words: one in foreign for one, words, _ in ordered}


def _explained(
    kind: str, key: str, why: str, operators: Sequence[ConfSetting], installed: Installation
) -> Iterator[tuple[ConfSetting | None, str]]:
    why = printable(why.strip().rstrip(".").replace("be converted to a(n) ", "be read as "), 400)
    culprits = _culprits(kind, key, operators, installed)
    if not culprits:
        yield None, f"rabbitmq.conf: {printable(key, 200) or 'a setting'} is refused by RabbitMQ: {why}; correct it"
    for one in culprits:
        if kind == "unknown":  # its value may be a password under a misspelt name
            yield one, f"this RabbitMQ has no setting {one.key}; {_meant(one.key, installed) or _INSTALL}"
        elif kind == "variable":
            yield one, f"{one.key}: its $(…) names no setting and no variable that the broker gets; write the value out"
        elif kind == "file":
            yield one, f"{one.key}: {printable(key, 200)} cannot be read ({why}); add the file, or correct its path"
        elif kind == "syntax":
            yield one, f"{one.key}: this RabbitMQ cannot read the value; write it in ASCII, on one line, quotes paired"
        elif one.is_secret and kind != "check":
            yield one, f"{one.key}: RabbitMQ cannot use this value; correct it"
        else:
            yield one, f"{one.shown}: {why}; correct it, or remove the line"


def _culprits(kind: str, key: str, operators: Sequence[ConfSetting], installed: Installation) -> list[ConfSetting]:
    """Cuttlefish names a key, the pattern of a key, or the Erlang term that several keys make."""
    last = {one.key: one for one in operators}.values()
    if kind == "file":
        return [one for one in operators if one.text == f"$(<{key})"]
    if kind == "syntax":
        return conf.written_at(operators, int(key))
    if exact := find(operators, key):
        return [exact]
    patterns = [known for known in installed.known() if key in (known.key, known.term)]
    return [one for one in last if one.key.replace("\\.", ".") == key or any(x.matches(one.key) for x in patterns)]


def _meant(key: str, installed: Installation) -> str:
    known = sorted({one.key for one in installed.known()})
    near = difflib.get_close_matches(key[:200].lower(), known, 1, 0.8) or [x for x in known if x.startswith(f"{key}.")]
    return f"did you mean {near[0]}?" if near else ""
