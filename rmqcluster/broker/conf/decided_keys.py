"""The settings of the broker that rmqcluster decides, whatever the operator's files say.

In `rabbitmq.conf` and `conf.d` such a key is left out with a warning. `advanced.config` overrides every other file and
cannot be left out in part, so such a key there is refused.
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
    """`keys` matches whole keys of rabbitmq.conf; `terms` are the same in advanced.config, as application.key."""

    keys: str
    terms: frozenset[str]
    instead: str
    moves_data: bool = False  # leaving it out would start the broker without its data


DECIDED = (
    Decided(
        r"default_(user|pass|user_tags|permissions|users)(\..+)?",
        frozenset(f"rabbit.default_{name}" for name in ("user", "pass", "user_tags", "permissions", "users")),
        "accounts exist only in the committed cluster: use MQ_ADMIN_USER and RMQCLUSTER_DEFINITIONS",
    ),
    Decided(
        r"(?!)",  # in rabbitmq.conf it applies from the commit on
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
# Comments, strings and characters first, as they hide their content; then atoms and brackets.
_TOKEN = re.compile(
    r"""%[^\n]*|"(?:\\.|[^"\\])*"|\$\\?.|'(?P<quoted>(?:\\.|[^'\\])*)'|(?P<word>[\w@]+)|(?P<bracket>[\[\]{}])|,""",
    re.DOTALL,
)
_APPLICATION, _KEY = ["[", "{"], ["[", "{", "[", "{"]


def decided(key: str) -> Decided | None:
    """The decision about this key of rabbitmq.conf, if any."""
    return next((one for one in DECIDED if re.fullmatch(one.keys, key)), None)


def sift(paths: Paths) -> tuple[tuple[ConfSetting, ...], list[str]]:
    """The operator's settings that the broker gets, and a warning for each that is left out.

    Raises ConfigurationError naming every one that is refused.
    """
    given, advanced = read(paths), advanced_file(paths)
    refused = [(one.place, one.key, why) for one in given if (why := decided(one.key)) and why.moves_data]
    if advanced is not None:
        found = ((f"{advanced} line {line}", term) for line, term in terms(advanced))
        refused += [(place, term, one) for place, term in found for one in DECIDED if term in one.terms]
    if refused:
        raise ConfigurationError("\n".join(f"{place}: {key} is refused; {why.instead}" for place, key, why in refused))
    warnings = [f"{one.place}: {one.key} is not used; {why.instead}" for one in given if (why := decided(one.key))]
    return tuple(one for one in given if decided(one.key) is None), warnings


def terms(file: Path) -> Iterator[tuple[int, str]]:
    """Line and application.key of every `[{application, [{key, …` in a file of Erlang terms.

    Not a full parser: an atom counts by its place between the brackets. Whatever the values hold, a key that RabbitMQ
    would find is found; a file that is no valid term is refused by the broker itself.
    """
    text, within, application, first = read_text(file), list[str](), "", False
    line, counted = 1, 0
    for token in _TOKEN.finditer(text):
        bracket, atom = token["bracket"], token["word"] or token["quoted"]
        if bracket is None:
            if first and atom and within == _APPLICATION:
                application = atom
            elif first and atom and within == _KEY:
                line, counted = line + text.count("\n", counted, token.start()), token.start()
                yield line, f"{application}.{atom}"
            first = first and token[0].startswith("%")
        elif bracket in "[{":
            within.append(bracket)
            first = True
        elif within:
            within.pop()
