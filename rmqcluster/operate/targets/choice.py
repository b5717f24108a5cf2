"""Decides which cluster a command acts on: the demo, a stack on Swarm, or the hosts that the settings name.

The choice depends only on options, files and environment variables. No server is contacted, so an outage cannot
redirect a command to another cluster. `chosen` is the entry point, and `opening.py` turns its result into a target.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum, auto
from pathlib import Path
from urllib.parse import urlsplit

from rmqcluster.base.commands import shell_word
from rmqcluster.base.config import files, table
from rmqcluster.base.config.sources import Reader
from rmqcluster.base.config.table import Setting
from rmqcluster.base.text import printable
from rmqcluster.cluster.core.hosts import HOSTS_VARIABLE, STACK_VARIABLE
from rmqcluster.errors import ConfigurationError, WrongArgument

DEFAULT_STACK = "fog"
COMPOSE = "compose.yml"
DOTENV = ".env"
_STACK_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]*")
# Matches the key of the service `rabbitmq1` in a Compose file.
_FIRST_MEMBER = re.compile(r"""[\r\n][ \t]+["']?rabbitmq1["']?[ \t]*:""")
_HOSTS_LINE = re.compile(rf"(?:^|[\r\n])[^\w#\r\n]*(?:export\s+)?{HOSTS_VARIABLE}\b")
_ROLE_LABEL = "rmqcluster.role"  # In every release, `up` finds the members in its Compose file by this label.
# The usual names of a Compose or stack file that runs members without `up`.
_PLAIN_FILES = (COMPOSE, "compose.yaml", "docker-compose.yml", "docker-compose.yaml", "compose.dev.yml", "stack.yml")
_NOTHING_DONE = "Nothing was done"


class Endpoint(Enum):
    """The kind of server that a command connects to.

    It decides which settings count when no cluster is named. A command in a stack's directory normally acts on that
    stack. But if a setting that counts points elsewhere, such as a REDIS_URL with another host, the command acts on the
    cluster of the settings instead. Redis' address and the node name always count; the database's address counts only
    for DATABASE, and the brokers' addresses only for BROKERS.
    """

    REDIS = auto()
    DATABASE = auto()
    BROKERS = auto()


@dataclass(frozen=True, slots=True)
class Named:
    """The cluster that the command line names, if it names one."""

    demo: bool = False
    stack: str | None = None  # the value of `--stack`: a directory or a stack's name


@dataclass(frozen=True, slots=True)
class TheDemo:
    """The choice of the demo cluster on this machine."""


@dataclass(frozen=True, slots=True)
class TheSettings:
    """The choice of the cluster whose addresses are in the settings."""

    # A command in a stack's directory normally acts on that stack. If it does not, because a setting such as
    # REDIS_URL points to another cluster, this is that setting's name. Otherwise it is "".
    overriding: str = ""


@dataclass(frozen=True, slots=True)
class TheStack:
    """The choice of a stack on Docker Swarm.

    Without a `directory`, the stack can be operated but not deployed. `name` is None if the name is to be read from the
    directory's files.
    """

    directory: Path | None
    name: str | None = None
    option: str = ""  # the option that a suggested command needs in order to act on the same stack


@dataclass(frozen=True, slots=True)
class TheSshHosts:
    """The choice of the hosts that `up` deploys over ssh from this directory."""

    directory: Path


Choice = TheDemo | TheSettings | TheStack | TheSshHosts


@dataclass(frozen=True, slots=True)
class Directory:
    """The facts about a directory that the choice depends on, read from its files and from the environment."""

    path: Path
    is_of_stack: bool  # it has the Compose file from which `up` deploys a stack
    settings: Mapping[str, str]  # from the environment and `.env`
    stack_in_file: str  # the stack's name in `.env` or in the file that ENV_FILE names; by default DEFAULT_STACK
    has_other_env_file: bool  # ENV_FILE names a stack's settings file other than `.env`
    has_dotenv: bool
    is_of_hosts: bool = False  # its `.env` names the hosts to which `up` deploys over ssh


def chosen(named: Named, endpoint: Endpoint, path: Path, environ: Mapping[str, str]) -> Choice:
    """Read the directories' files, and return the cluster for a command that is run in the directory `path`.

    This function only gathers the facts. The decision is made by `choose`, which reads no files.

    Raises WrongArgument if the options and variables are ambiguous or contradict each other.
    """
    if named.demo:  # Read nothing else, so that the machine's settings never mix with the demo's.
        return _demo(named)
    stack_directory = None
    if named.stack and (path / named.stack).is_dir():
        stack_directory = observe(path / named.stack, environ)
    return choose(named, endpoint, observe(path, environ), stack_directory, environ)


def observe(path: Path, environ: Mapping[str, str]) -> Directory:
    """Read the facts about the directory `path` from its files and from the environment."""
    dotenv = path / DOTENV
    env_file = path / (environ.get("ENV_FILE") or DOTENV)
    file_values = _variables({}, env_file)
    # Other programs have a variable ENV_FILE too, so only a file with an Erlang cookie counts.
    has_other_env_file = (
        bool(file_values.keys() & set(table.ERLANG_COOKIE.names)) and env_file.resolve() != dotenv.resolve()
    )
    settings = _variables(environ, dotenv)
    stack = file_values.get("STACK") or DEFAULT_STACK
    # The line counts even if it is malformed, because a typo must not redirect a command to another cluster.
    is_of_hosts = dotenv.is_file() and _HOSTS_LINE.search(_text_of(dotenv)) is not None
    return Directory(path, _has_stack_file(path), settings, stack, has_other_env_file, dotenv.is_file(), is_of_hosts)


def _variables(environ: Mapping[str, str], file: Path) -> dict[str, str]:
    """Return the variables of the environment and the file. Raises ConfigurationError if ours in it are unreadable."""
    reader = Reader(environ, file, lenient=True)
    if reader.lost:  # Going on without them could choose another cluster.
        raise ConfigurationError(reader.lost)
    return reader.values


def _has_stack_file(path: Path) -> bool:
    """Tell whether the directory has the Compose file of a stack.

    The file's name is not enough: an application may have a Compose file of its own, even one that runs our image.
    """
    text = _text_of(path / COMPOSE)
    return _ROLE_LABEL in text and _FIRST_MEMBER.search(text) is not None


def plain_file(path: Path, environ: Mapping[str, str]) -> str:
    """Return the name of the Compose or stack file in `path` that runs members without `up`.

    The result is "" if there is no such file, if the directory belongs to a stack, or if a setting names another
    cluster.
    """
    here = observe(path, environ)
    if here.is_of_stack or any(_outside(endpoint, here.settings) for endpoint in Endpoint):
        return ""
    for name in _PLAIN_FILES:
        text = _text_of(path / name)
        if "rmqcluster" in text.lower() and (table.ERLANG_COOKIE.name in text or _FIRST_MEMBER.search(text)):
            return name
    return ""


def _text_of(file: Path) -> str:
    """Return the text of the file, or "" if it cannot be read."""
    try:
        # Decode leniently, because one invalid byte must not make the command choose another cluster.
        return files.searchable(files.read_bytes(file))
    except ConfigurationError:
        return ""


def choose(
    named: Named, endpoint: Endpoint, here: Directory, there: Directory | None, environ: Mapping[str, str]
) -> Choice:
    """Choose the cluster from facts that have already been read. This is the part of `chosen` that does no I/O.

    `here` is the directory in which the command runs. `there` is the directory that `--stack` names, if it names one.
    Raises WrongArgument if the options and variables are ambiguous or contradict each other.
    """
    if named.demo:
        return _demo(named)
    # This variable is set in a stack's containers, whose settings lead to that same stack.
    if enclosing_stack := environ.get(STACK_VARIABLE):
        if named.stack not in (None, enclosing_stack):
            raise WrongArgument(f"this shell is inside stack {enclosing_stack}. {_NOTHING_DONE}. Type it on a manager")
        return TheSettings()
    choice: Choice
    if named.stack is not None:
        choice = _by_option(named.stack, here, there, environ)
    else:
        choice = _by_surroundings(endpoint, here, environ)
    if isinstance(choice, TheStack | TheSshHosts) and environ.get("TARGET") == "demo":
        cluster = "a stack" if isinstance(choice, TheStack) else "this directory's hosts"
        raise WrongArgument(
            f"TARGET=demo names the demo, and this command would act on {cluster}. {_NOTHING_DONE}. "
            "Unset TARGET, or give --demo"
        )
    return choice


def _demo(named: Named) -> TheDemo:
    """Choose the demo. Raises WrongArgument if the command line names a stack as well."""
    if named.stack is not None:
        raise WrongArgument(f"both the demo and a stack are named. {_NOTHING_DONE}. Give either --demo or --stack")
    return TheDemo()


def _by_option(typed: str, here: Directory, there: Directory | None, environ: Mapping[str, str]) -> TheStack:
    """Choose the stack that `--stack` names, where `typed` is that option's value: a directory or a name."""
    option = f"--stack {shell_word(typed)}"
    shown_value = printable(typed, 200)
    is_name = _STACK_NAME.fullmatch(typed) is not None
    if typed == "." and here.is_of_stack:  # As without the option, the variable STACK wins over the file.
        return TheStack(here.path, option=option)
    if there is not None and there.is_of_stack:
        if is_name and there.stack_in_file != typed:
            raise WrongArgument(
                f"{shown_value} may be the name of a stack, and is also the directory of stack {there.stack_in_file}. "
                f"{_NOTHING_DONE}. For the directory, give --stack ./{shown_value}"
            )
        stack = TheStack(there.path, option=option)
        name = there.stack_in_file
    elif is_name:
        has_files = here.is_of_stack and (environ.get("STACK") or here.stack_in_file) == typed
        stack = TheStack(here.path if has_files else None, typed, option)
        name = typed
    else:
        raise WrongArgument(
            f"--stack {shown_value} is neither a stack's name nor a directory with its {COMPOSE}. {_NOTHING_DONE}"
        )
    if environ.get("STACK", name) not in ("", name):
        raise WrongArgument(
            f"--stack names stack {name}, and the variable STACK names {printable(environ['STACK'], 200)}. "
            f"{_NOTHING_DONE}. Unset STACK, or leave out --stack"
        )
    return stack


def _by_surroundings(endpoint: Endpoint, here: Directory, environ: Mapping[str, str]) -> Choice:
    """Choose from the current directory and the environment, for a command line that names no cluster."""
    if here.has_other_env_file:
        overriding = _outside(endpoint, environ)
        # Settings are read from `.env`, not from ENV_FILE. So if there is a `.env`, following the variable would mix
        # in the settings of a file that the operator did not name, and it is unclear which cluster is meant.
        if overriding and here.has_dotenv:
            raise WrongArgument(
                f"ENV_FILE names a stack, and {overriding} names a cluster outside it. {_NOTHING_DONE}. "
                "Unset one of them, or give --stack ."
            )
        return TheSettings(overriding) if overriding else TheStack(here.path)
    if here.is_of_stack:
        overriding = _outside(endpoint, here.settings)
        return TheSettings(overriding) if overriding else TheStack(here.path)
    if here.is_of_hosts:
        return TheSshHosts(here.path)
    # Other platforms have a variable STACK too, so it counts only where no setting could mean another cluster.
    has_settings = any(table.is_known(name) for name in here.settings)
    if (name := environ.get("STACK")) and not has_settings:
        return TheStack(None, name)
    return TheSettings()


def this_stack(path: Path, environ: Mapping[str, str]) -> TheStack:
    """Choose the stack of this directory, with the option that a command needs there if a setting points elsewhere."""
    here = observe(path, environ)
    settings = environ if here.has_other_env_file else here.settings
    return TheStack(path, option="--stack ." if any(_outside(endpoint, settings) for endpoint in Endpoint) else "")


def _outside(endpoint: Endpoint, settings: Mapping[str, str]) -> str:
    """Return the name of the first setting that points outside the stack, or "" if none does.

    Only the settings that matter for `endpoint` count.
    """
    url_and_host_settings = [(table.REDIS_URL, table.REDIS_HOST)]
    url_and_host_settings += [(table.DATABASE_URL, table.POSTGRES_HOST)] if endpoint is Endpoint.DATABASE else []
    for url, host in url_and_host_settings:
        if name := _other_host(url, host, settings):
            return name
    # A stack names its members itself, so a node name in the settings means a member on this machine instead.
    broker_settings = [table.NODENAME, *([table.SERVERS, table.BUS_URL] if endpoint is Endpoint.BROKERS else [])]
    return next((name for setting in broker_settings for name in setting.names if settings.get(name)), "")


def _other_host(url: Setting[str], host: Setting[str], settings: Mapping[str, str]) -> str:
    """Return the name of the setting that points to another host than the stack's service, or "" if neither does.

    The default of `host` is the name of that service. A URL that is in a file, or that cannot be parsed, counts as
    pointing elsewhere.
    """
    if settings.get(file_variable := f"{url.name}_FILE"):
        return file_variable
    if url_text := settings.get(url.name):
        try:
            return "" if urlsplit(url_text).hostname == host.default else url.name
        except ValueError:
            return url.name
    return host.name if settings.get(host.name, "") not in ("", host.default) else ""
