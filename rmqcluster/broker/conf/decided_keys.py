"""The broker settings that rmqcluster decides itself, whatever the operator's files say.

Such a key in `rabbitmq.conf` or `conf.d` is left out of the copy that the broker reads, with a warning. In
`advanced.config` it is refused, because that file overrides all others and is passed on whole. A key that moves the
broker's data is refused everywhere.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from rmqcluster.base.config.settings import Paths
from rmqcluster.broker.conf.operator_conf import ConfSetting, advanced_file, read, read_text
from rmqcluster.errors import ConfigurationError


@dataclass(frozen=True, slots=True)
class Decided:
    """A group of settings that the operator cannot choose."""

    keys: str  # a regular expression that matches their whole keys in rabbitmq.conf
    terms: frozenset[str]  # the same settings in advanced.config, written as application.key
    instead: str  # tells the operator why, and what to do instead
    moves_data: bool = False  # if so it is refused, since ignoring it would start the broker without its data


DECIDED = (
    Decided(
        r"default_(user|pass|user_tags|permissions|users)(\..+)?",
        frozenset(f"rabbit.default_{name}" for name in ("user", "pass", "user_tags", "permissions", "users")),
        "accounts exist only in the committed cluster: use MQ_ADMIN_USER and RMQCLUSTER_DEFINITIONS",
    ),
    Decided(
        # This matches nothing: in rabbitmq.conf the key is allowed, and applies once the founding is committed.
        r"(?!)",
        frozenset({"rabbit.default_vhost"}),
        "a founding has its own virtual host: set default_vhost in rabbitmq.conf",
    ),
    Decided(
        r"(management\.)?load_definitions|definitions\..+",
        frozenset({"rabbit.load_definitions", "rabbit.definitions", "rabbitmq_management.load_definitions"}),
        "definitions are imported into the committed cluster: name the file in RMQCLUSTER_DEFINITIONS",
    ),
    Decided(
        r"cluster_formation\..+",
        frozenset({"rabbit.cluster_formation", "rabbit.cluster_nodes"}),
        "members find each other through Redis: remove it",
    ),
    Decided(
        r"cluster_partition_handling(\..+)?",
        frozenset({"rabbit.cluster_partition_handling"}),
        "only the side with a majority may continue: remove it",
    ),
    Decided(
        r"(raft|stream)\.data_dir",
        frozenset({"mnesia.dir", "ra.data_dir", "osiris.data_dir"}),
        "all data has to be on the member's volume: use RABBITMQ_MNESIA_BASE",
        moves_data=True,
    ),
)
# The tokens of Erlang terms. Comments, strings and character literals are matched first, so that brackets and
# words inside them are skipped.
_TOKEN = re.compile(
    r"""%[^\n]*|"(?:\\.|[^"\\])*"|\$\\?.|'(?P<quoted>(?:\\.|[^'\\])*)'|(?P<word>[\w@]+)|(?P<bracket>[\[\]{}])|,""",
    re.DOTALL,
)
# The brackets that are open at an application's name, and at one of its keys, in `[{application, [{key, value}]}]`.
_APPLICATION = ["[", "{"]
_KEY = ["[", "{", "[", "{"]


def decided(key: str) -> Decided | None:
    """Return the entry of `DECIDED` that covers this key of rabbitmq.conf, or None if the operator may set it."""
    return next((entry for entry in DECIDED if re.fullmatch(entry.keys, key)), None)


def sift(paths: Paths) -> tuple[tuple[ConfSetting, ...], list[str]]:
    """Read the operator's settings, and return those that the broker gets, plus a warning for each of the others.

    Raises ConfigurationError if any setting is refused. The message names all of them.
    """
    settings = read(paths)
    advanced = advanced_file(paths)
    refused = [
        (setting.place, setting.key, entry)
        for setting in settings
        if (entry := decided(setting.key)) and entry.moves_data
    ]
    if advanced is not None:
        advanced_terms = ((f"{advanced} line {line}", term) for line, term in terms(advanced))
        refused += [(place, term, entry) for place, term in advanced_terms for entry in DECIDED if term in entry.terms]
    if refused:
        raise ConfigurationError(
            "\n".join(f"{place}: {key} is refused; {entry.instead}" for place, key, entry in refused)
        )
    warnings = [
        f"{setting.place}: {setting.key} is not used; {entry.instead}"
        for setting in settings
        if (entry := decided(setting.key))
    ]
    return tuple(setting for setting in settings if decided(setting.key) is None), warnings


def terms(file: Path) -> Iterator[tuple[int, str]]:
    """Yield the line number and the "application.key" of each setting in a file such as advanced.config.

    This is not a full parser. It recognises the atoms in `[{application, [{key, …` by the brackets that are open around
    them. It finds every key that RabbitMQ would find, whatever the values hold. A file with invalid syntax is left for
    the broker to refuse.
    """
    text = read_text(file)
    open_brackets = list[str]()
    application = ""
    is_first_in_bracket = False
    line = 1
    counted_up_to = 0  # the offset in the text up to which lines have been counted
    for token in _TOKEN.finditer(text):
        bracket = token["bracket"]
        atom = token["word"] or token["quoted"]
        if bracket is None:
            if is_first_in_bracket and atom and open_brackets == _APPLICATION:
                application = atom
            elif is_first_in_bracket and atom and open_brackets == _KEY:
                line = line + text.count("\n", counted_up_to, token.start())
                counted_up_to = token.start()
                yield line, f"{application}.{atom}"
            is_first_in_bracket = is_first_in_bracket and token[0].startswith("%")
        elif bracket in "[{":
            open_brackets.append(bracket)
            is_first_in_bracket = True
        elif open_brackets:
            open_brackets.pop()
