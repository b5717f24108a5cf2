"""YAML as Docker reads it, within limits, and YAML that any version of Docker reads in the same way."""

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
        """To Docker `0400` is octal, as in YAML 1.1."""
        return int(node.value, 8) if re.fullmatch(r"[-+]?0[0-7]+", node.value) else super().construct_yaml_int(node)


_Constructor.add_constructor("tag:yaml.org,2002:int", _Constructor.construct_yaml_int)
for _tag in ("timestamp", "value"):  # a date and a lone = are text
    _Constructor.add_constructor(f"tag:yaml.org,2002:{_tag}", _Constructor.construct_yaml_str)


def parse(text: str, where: str) -> Any:
    """Raises ConfigurationError with the line, but not its content: it may hold a password."""
    try:
        return copy.deepcopy(_parsed(text))
    except MarkedYAMLError as error:
        mark = error.problem_mark or error.context_mark
        problem = printable(str(error.problem).partition(" with value ")[0], 200)
        raise ConfigurationError(f"{where} is not YAML: line {mark.line + 1 if mark else 1}: {problem}") from None
    except _TooMuch as error:
        raise ConfigurationError(f"{where}: {error}") from None
    except (YAMLError, ValueError, TypeError, KeyError, AssertionError):
        raise ConfigurationError(f"{where} is not YAML: it has a character or a value that YAML forbids") from None


class _TooMuch(Exception):
    pass


@functools.lru_cache(maxsize=8)
def _parsed(text: str) -> Any:
    _check_limits(text)
    reader = YAML(typ="safe", pure=True)
    reader.Constructor = _Constructor
    reader.composer.warn_double_anchors = False
    return reader.load(text)


def _check_limits(text: str) -> None:
    """Before anything is built: a few aliases can stand for more values than any machine holds."""
    values = 0
    anchors: dict[str, tuple[int, int]] = {}  # values and depth of what each stands for
    opened: list[tuple[str, int]] = []  # anchor, and the values before it
    deepest = [0]  # below the document, and below each open collection
    for event in YAML(typ="safe", pure=True).parse(text):
        line, depth = event.start_mark.line + 1, 0
        if isinstance(event, events.CollectionStartEvent):
            anchors.pop(event.anchor, None)
            opened.append((event.anchor, values))
            deepest.append(0)
            values += 1
        elif isinstance(event, events.CollectionEndEvent):
            (anchor, before), depth = opened.pop(), deepest.pop() + 1
            anchors[anchor] = values - before, depth
        elif isinstance(event, events.AliasEvent):
            if event.anchor not in anchors:
                raise _TooMuch(
                    f"line {line}: an alias needs an anchor that is complete above it; put text with a * in quotes"
                )
            more, depth = anchors[event.anchor]
            values += more
        elif isinstance(event, events.ScalarEvent):
            anchors[event.anchor] = 1 + len(event.value) // _CHARACTERS_OF_A_VALUE, 0
            values += anchors[event.anchor][0]
        deepest[-1] = max(deepest[-1], depth)
        if len(opened) + depth > DEPTH_MAX:
            raise _TooMuch(f"line {line}: nested deeper than {DEPTH_MAX} levels, which is the limit")
        if values > VALUES_MAX:
            raise _TooMuch(f"line {line}: more than {VALUES_MAX} values with aliases written out, which is the limit")


class _Representer(SafeRepresenter):
    """Values in quotes: in the YAML 1.1 of `docker stack deploy` a bare yes, on or 1:30 is not text."""

    def represent_str(self, data: str) -> ScalarNode:
        return self.represent_scalar("tag:yaml.org,2002:str", data, style='"')

    def ignore_aliases(self, data: Any) -> bool:  # noqa: ARG002
        return True


_Representer.add_representer(str, _Representer.represent_str)


def text(stack: dict[str, Any]) -> str:
    """YAML for `docker stack deploy`, every `$` escaped, as variables are filled in already."""
    out = io.StringIO()
    writer = YAML(typ="safe", pure=True)
    writer.Representer = _Representer
    writer.default_flow_style = False
    writer.width = 4096
    writer.dump(_escape(stack), out)
    return out.getvalue()


def _escape(value: Any) -> Any:
    if isinstance(value, str):
        return str(value).replace("$", "$$")
    if isinstance(value, list):
        return [_escape(one) for one in value]
    if isinstance(value, dict):
        return {str(key): _escape(one) for key, one in value.items()}
    return value
