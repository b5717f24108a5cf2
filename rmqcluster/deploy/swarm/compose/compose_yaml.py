"""Reads and writes the YAML of stack files.

It reads YAML as Docker does, within limits on size and depth, and writes YAML that every version of Docker reads in the
same way.
"""

import copy
import functools
import io
import re
from typing import Any

from ruamel.yaml import YAML, events
from ruamel.yaml.constructor import SafeConstructor
from ruamel.yaml.error import MarkedYAMLError, YAMLError
from ruamel.yaml.nodes import ScalarNode
from ruamel.yaml.representer import SafeRepresenter

from rmqcluster.base.text import printable
from rmqcluster.errors import ConfigurationError

BYTES_MAX = 256 * 1024
DEPTH_MAX = 40
VALUES_MAX = 50_000
_CHARACTERS_OF_A_VALUE = 100  # a longer text counts as several values


class _Constructor(SafeConstructor):
    def construct_yaml_int(self, node: ScalarNode) -> Any:
        """Read a number like `0400` as octal, as Docker and YAML 1.1 do."""
        return int(node.value, 8) if re.fullmatch(r"[-+]?0[0-7]+", node.value) else super().construct_yaml_int(node)


_Constructor.add_constructor("tag:yaml.org,2002:int", _Constructor.construct_yaml_int)
for _tag in ("timestamp", "value"):  # a date, and a lone =, are read as plain strings
    _Constructor.add_constructor(f"tag:yaml.org,2002:{_tag}", _Constructor.construct_yaml_str)


def _without_value(problem: str) -> str:
    """Cut the value out of the parser's description of a problem.

    The parser takes an unquoted password that begins with ! for a tag.
    """
    if match := re.match(r".*?\b(?:tag|tag handle)(?= ['\"])", problem):
        return f"{match[0]}. If that is text, put it in quotes"
    return problem.partition(" with value ")[0]


def parse(text: str, where: str) -> Any:
    """Parse the text of the file that `where` names.

    Raises ConfigurationError. Its message has the number of the faulty line if that is known, but does not quote the
    line, which may hold a password.
    """
    try:
        return copy.deepcopy(_parsed(text))
    except MarkedYAMLError as error:
        mark = error.problem_mark or error.context_mark
        problem = printable(_without_value(str(error.problem)), 200)
        raise ConfigurationError(f"{where} is not YAML: line {mark.line + 1 if mark else 1}: {problem}") from None
    except _TooMuch as error:
        raise ConfigurationError(f"{where}: {error}") from None
    except (YAMLError, ValueError, TypeError, KeyError, AssertionError):
        raise ConfigurationError(f"{where} is not YAML: it has a character or a value that YAML forbids") from None


class _TooMuch(Exception):
    """The document exceeds a limit, or has an alias whose size cannot be told."""


@functools.lru_cache(maxsize=8)
def _parsed(text: str) -> Any:
    """Parse the text. The result is cached, so the caller has to copy it."""
    _check_limits(text)
    reader = YAML(typ="safe", pure=True)
    reader.Constructor = _Constructor
    reader.composer.warn_double_anchors = False
    return reader.load(text)


def _check_limits(text: str) -> None:
    """Raise _TooMuch if the document, with its aliases written out, would be too large or too deep.

    This counts the parser's events before anything is built, because a few aliases can stand for more values than any
    machine can hold.
    """
    value_count = 0
    anchors: dict[str, tuple[int, int]] = {}  # anchor -> number of values and depth of what it stands for
    open_collections: list[tuple[str, int]] = []  # for each open collection: its anchor, and the count when it began
    deepest = [0]  # the greatest depth seen so far below the document, and below each open collection
    for event in YAML(typ="safe", pure=True).parse(text):
        line = event.start_mark.line + 1
        depth = 0
        if isinstance(event, events.CollectionStartEvent):
            anchors.pop(event.anchor, None)
            open_collections.append((event.anchor, value_count))
            deepest.append(0)
            value_count += 1
        elif isinstance(event, events.CollectionEndEvent):
            anchor, count_before = open_collections.pop()
            depth = deepest.pop() + 1
            anchors[anchor] = value_count - count_before, depth
        elif isinstance(event, events.AliasEvent):
            if event.anchor not in anchors:
                raise _TooMuch(
                    f"line {line}: an alias needs an anchor that is complete above it; put text with a * in quotes"
                )
            aliased_count, depth = anchors[event.anchor]
            value_count += aliased_count
        elif isinstance(event, events.ScalarEvent):
            anchors[event.anchor] = 1 + len(event.value) // _CHARACTERS_OF_A_VALUE, 0
            value_count += anchors[event.anchor][0]
        deepest[-1] = max(deepest[-1], depth)
        if len(open_collections) + depth > DEPTH_MAX:
            raise _TooMuch(f"line {line}: nested deeper than {DEPTH_MAX} levels, which is the limit")
        if value_count > VALUES_MAX:
            raise _TooMuch(f"line {line}: more than {VALUES_MAX} values with aliases written out, which is the limit")


class _Representer(SafeRepresenter):
    """Writes every string in quotes, and uses no aliases.

    `docker stack deploy` reads YAML 1.1, in which a bare yes, on or 1:30 is not a string.
    """

    def represent_str(self, data: str) -> ScalarNode:
        return self.represent_scalar("tag:yaml.org,2002:str", data, style='"')

    def ignore_aliases(self, data: Any) -> bool:  # noqa: ARG002
        return True


_Representer.add_representer(str, _Representer.represent_str)


def text(stack: dict[str, Any]) -> str:
    """Return the stack as YAML for `docker stack deploy`.

    Each `$` in a value is escaped, as variables are filled in already. Keys are not escaped.
    """
    out = io.StringIO()
    writer = YAML(typ="safe", pure=True)
    writer.Representer = _Representer
    writer.default_flow_style = False
    writer.width = 4096
    writer.dump(_escape(stack), out)
    return out.getvalue()


def _escape(value: Any) -> Any:
    """Double each `$` in the strings of a nested value, so that Docker takes none for a variable. Keys are kept."""
    if isinstance(value, str):
        return str(value).replace("$", "$$")
    if isinstance(value, list):
        return [_escape(item) for item in value]
    if isinstance(value, dict):
        return {str(key): _escape(item) for key, item in value.items()}
    return value
