"""Whatever the user docs name exists: options, settings, metrics, routes, JSON fields and the libraries' names.

`test_docs.py` checks the generated tables, whole command lines and make targets.
"""

import ast
import inspect
import pkgutil
import re
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from importlib import import_module

import click
import pytest
from django.conf import settings

from rmqcluster.cli.jobs import MODULES
from rmqcluster.cli.main import cli
from rmqcluster.supervisor.api import routes
from tests.support.manual import CONTRIBUTORS_PAGES, TOP, mistake_in, written_pages

LIBRARIES = ("rmqcluster.client", "rmqcluster.tasks", "rmqcluster.tasks.testing")
SHIPPED = (
    "rmqcluster/**/*.py",
    "rmqcluster/**/*.erl",
    "*.yml",
    "*.conf",
    ".env.example",
    "monitoring/*.yml",
    "scripts/*.sh",
)
# These belong to other programs, or to the reader's application.
FOREIGN = {
    *("--build", "down --volumes", "--without-gossip"),  # Docker and Celery
    *("connect_robust", "connection_close", "if_unused", "on_connect", "pool_pre_ping", "pending_raft_commands"),
    *("eu_orders", "shop_eu", "mq_default"),
}


@cache
def shipped_words() -> frozenset[str]:
    """Return all words of the product in lower case, as the value of an enum may be its name in that case."""
    files = (file for pattern in SHIPPED for file in TOP.glob(pattern))
    return frozenset(word for file in files for word in re.findall(r"\w+", file.read_text().lower()))


def is_shipped(name: str) -> bool:
    """Tell whether the product has this name. It builds those of the ports of a stack's members from parts."""
    return name.lower() in shipped_words() or re.fullmatch(r"RABBITMQ\d_\w+_PORT", name) is not None


@cache
def options(command: click.Command = cli) -> frozenset[str]:
    """Return the options of a command and of all below it."""
    context = click.Context(command)
    own = frozenset(name for one in command.get_params(context) for name in (*one.opts, *one.secondary_opts))
    names = command.list_commands(context) if isinstance(command, click.Group) else ()
    return own.union(*(options(command.get_command(context, name)) for name in names))


@cache
def library() -> dict[str, object]:
    modules = [import_module(name) for name in LIBRARIES]
    return {name: getattr(module, name) for module in modules for name in module.__all__}


def can_import(path: str) -> bool:
    if not settings.configured:  # Django 6's backend reads the installed apps when it is imported
        settings.configure()
    with suppress(ImportError, AttributeError):
        pkgutil.resolve_name(path)
        return True
    return False


def lacks(owner: object, name: str) -> bool:
    """Tell whether `owner` is a class that has no such method or field, and gives its objects no such attribute."""
    if not inspect.isclass(owner) or hasattr(owner, name):
        return False
    return re.search(rf"\bself\.{name}\b|^    {name}:", inspect.getsource(owner), re.MULTILINE) is None


def missing_in_span(span: str) -> Iterator[str]:
    """Yield what does not exist of the text between two backticks."""
    first, *others = span.split()
    # A sentence may leave out the value of an option.
    if (
        first in MODULES
        and any(word.startswith("--") for word in others)
        and mistake_in(f"{span} VALUE")
        and mistake_in(span)
    ):
        yield span
    if first.startswith("--") and first.partition("=")[0] not in options():
        yield first
    if (name := re.fullmatch(r"([A-Za-z]\w*_\w+)(=.*|\(.*\))?", span)) and not is_shipped(name[1]):
        yield name[1]
    if (member := re.match(r"([A-Z]\w+)\.(\w+)", span)) and lacks(library().get(member[1]), member[2]):
        yield member[0]


def missing_in_python(code: str) -> Iterator[str]:
    """Yield the imports that fail, and the keywords that a function or class of the libraries does not take."""
    imported = {}
    for node in ast.walk(ast.parse(code)):
        if isinstance(node, ast.ImportFrom) and str(node.module).startswith("rmqcluster"):
            for alias in node.names:
                if can_import(path := f"{node.module}.{alias.name}"):
                    imported[alias.name] = pkgutil.resolve_name(path)
                else:
                    yield path
        elif isinstance(node, ast.Call) and (called := imported.get(ast.unparse(node.func))):
            try:
                inspect.signature(called).bind_partial(**{one.arg: None for one in node.keywords if one.arg})
            except TypeError:
                yield ast.unparse(node)
            except ValueError:  # an exception class without a signature
                pass


def missing(page: str) -> set[str]:
    """Return what the page shows, but the product does not have."""
    prose = re.sub(r"(?ms)^ *```.*?^ *```$", "", page)
    paths = {route.path for route in routes.TABLE}
    names = {name for span in re.findall(r"`([^`\n]*\w[^`\n]*)`", prose) for name in missing_in_span(span)}
    names |= {name for code in re.findall(r"(?ms)^```python\n(.*?)^```$", page) for name in missing_in_python(code)}
    names |= {name for name in re.findall(r"\b(?:RMQCLUSTER|rmqcluster)_\w*[^\W_]\b", page) if not is_shipped(name)}
    names |= set(re.findall(r"(?:\b(?:GET|POST) |:1568\d)(/[\w./-]*\w)", page)) - paths
    modules = re.findall(r"\brmqcluster\.(?:client|tasks|django|errors)\b[\w.]*(?<!\.)", page)
    return names | {path for path in modules if not can_import(path)}


def test_what_the_manual_shows_exists() -> None:
    pages = written_pages("CHANGELOG.md", "SECURITY.md", "benchmarks.md", *CONTRIBUTORS_PAGES)

    assert {page: names for page, text in pages.items() if (names := missing(text) - FOREIGN)} == {}


@pytest.mark.parametrize(
    "text",
    [
        "`drain --fast`",
        "`--no-such-option`",
        "`NO_SUCH_SETTING=1`",
        "`no_such_field`",
        "`Publisher.no_such_method()`",
        "RMQCLUSTER_NO_SUCH_SETTING",
        "rmqcluster_no_such_metric",
        "GET /nowhere",
        "rmqcluster.tasks.nothing",
        "```python\nfrom rmqcluster.client import Nothing\n```",
        "```python\nfrom rmqcluster.client import Publisher\nPublisher(colour=1)\n```",
    ],
)
def test_what_does_not_exist_is_noticed(text: str) -> None:
    assert missing(text)
