"""Which cluster a command means. It follows from options, files and variables, never from what answers."""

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
from rmqcluster.cluster.core.hosts import STACK_VARIABLE
from rmqcluster.errors import ConfigurationError, WrongArgument

DEFAULT_STACK, COMPOSE, DOTENV = "fog", "compose.yml", ".env"
_STACK_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]*")
_FIRST_MEMBER = re.compile(r"""[\r\n][ \t]+["']?rabbitmq1["']?[ \t]*:""")
_ROLE_LABEL = "rmqcluster.role"  # by which `up` of every release finds the members in its file
_PLAIN_FILES = (COMPOSE, "compose.yaml", "docker-compose.yml", "docker-compose.yaml", "compose.dev.yml", "stack.yml")
_NOTHING_DONE = "Nothing was done"


class Endpoint(Enum):
    """What a command connects to. A setting that names one outside the stack wins over the directory."""

    REDIS = auto()
    DATABASE = auto()
    BROKERS = auto()


@dataclass(frozen=True, slots=True)
class Named:
    """What the command line says."""

    demo: bool = False
    stack: str | None = None  # a directory or a name
    swarm: bool = False  # the spelling `swarm VERB`, which means the stack of this directory whatever the settings say


@dataclass(frozen=True, slots=True)
class TheDemo:
    pass


@dataclass(frozen=True, slots=True)
class TheSettings:
    overriding: str = ""  # the setting that won over a stack's directory


@dataclass(frozen=True, slots=True)
class TheStack:
    """Without a `directory` it can be operated, but not deployed. `name` is None where the directory's files say it."""

    directory: Path | None
    name: str | None = None
    option: str = ""  # what a printed command needs in order to mean it too


Choice = TheDemo | TheSettings | TheStack


@dataclass(frozen=True, slots=True)
class Directory:
    """What a directory's files say, together with the environment."""

    path: Path
    is_of_stack: bool
    settings: Mapping[str, str]  # of the environment and `.env`
    stack_in_file: str  # the name that its `.env`, or ENV_FILE, gives the stack
    has_other_env_file: bool  # ENV_FILE names a stack's file that is not `.env`
    has_dotenv: bool


def chosen(named: Named, endpoint: Endpoint, path: Path, environ: Mapping[str, str]) -> Choice:
    """For a command that is typed in `path`. Raises WrongArgument."""
    if named.demo:  # nothing else is read: the demo's settings never mix with the machine's
        return _demo(named)
    there = None
    if named.stack and (path / named.stack).is_dir():
        there = observe(path / named.stack, environ)
    return choose(named, endpoint, observe(path, environ), there, environ)


def observe(path: Path, environ: Mapping[str, str]) -> Directory:
    own, named = path / DOTENV, path / (environ.get("ENV_FILE") or DOTENV)
    in_file = Reader({}, named, lenient=True).values
    # Other programs have a variable ENV_FILE too, so only a file with an Erlang cookie counts.
    is_other = bool(in_file.keys() & set(table.ERLANG_COOKIE.names)) and named.resolve() != own.resolve()
    settings = Reader(environ, own, lenient=True).values
    stack = in_file.get("STACK") or DEFAULT_STACK
    return Directory(path, _has_stack_file(path), settings, stack, is_other, own.is_file())


def _has_stack_file(path: Path) -> bool:
    """An application's directory may have a Compose file of its own, even one that runs our image."""
    text = _text_of(path / COMPOSE)
    return _ROLE_LABEL in text and _FIRST_MEMBER.search(text) is not None


def plain_file(path: Path, environ: Mapping[str, str]) -> str:
    """The file in `path` that runs members without `up`; "" if there is none, or a setting names another cluster."""
    here = observe(path, environ)
    if here.is_of_stack or any(_outside(endpoint, here.settings) for endpoint in Endpoint):
        return ""
    for name in _PLAIN_FILES:
        text = _text_of(path / name)
        if "rmqcluster" in text.lower() and (table.ERLANG_COOKIE.name in text or _FIRST_MEMBER.search(text)):
            return name
    return ""


def _text_of(file: Path) -> str:
    try:
        return files.decode(files.read_bytes(file))  # a wrong byte must not choose another cluster
    except ConfigurationError:
        return ""


def choose(
    named: Named, endpoint: Endpoint, here: Directory, there: Directory | None, environ: Mapping[str, str]
) -> Choice:
    """`there` is the directory that `--stack` names, if it names one. Pure; raises WrongArgument."""
    if named.demo:
        return _demo(named)
    if (own_stack := environ.get(STACK_VARIABLE)) and not named.swarm:
        if named.stack not in (None, own_stack):
            raise WrongArgument(f"this shell is inside stack {own_stack}. {_NOTHING_DONE}. Type it on a manager")
        return TheSettings()
    choice: Choice
    if named.stack is not None:
        choice = _by_option(named.stack, here, there, environ)
    elif named.swarm:
        choice = TheStack(here.path, option=_option_for(here, environ))
    else:
        choice = _by_surroundings(endpoint, here, environ)
    if isinstance(choice, TheStack) and environ.get("TARGET") == "demo":
        raise WrongArgument(
            f"TARGET=demo names the demo, and this command would act on a stack. {_NOTHING_DONE}. "
            "Unset TARGET, or give --demo"
        )
    return choice


def _demo(named: Named) -> TheDemo:
    if named.stack is not None or named.swarm:
        raise WrongArgument(f"both the demo and a stack are named. {_NOTHING_DONE}. Give either --demo or --stack")
    return TheDemo()


def _by_option(typed: str, here: Directory, there: Directory | None, environ: Mapping[str, str]) -> TheStack:
    option, shown = f"--stack {shell_word(typed)}", printable(typed, 200)
    is_name = _STACK_NAME.fullmatch(typed) is not None
    if there is not None and there.is_of_stack:
        if is_name and there.stack_in_file != typed:
            raise WrongArgument(
                f"{shown} may be the name of a stack, and is also the directory of stack {there.stack_in_file}. "
                f"{_NOTHING_DONE}. For the directory, give --stack ./{shown}"
            )
        stack, name = TheStack(there.path, option=option), there.stack_in_file
    elif is_name:
        has_files = here.is_of_stack and (environ.get("STACK") or here.stack_in_file) == typed
        stack, name = TheStack(here.path if has_files else None, typed, option), typed
    else:
        raise WrongArgument(
            f"--stack {shown} is neither a stack's name nor a directory with its {COMPOSE}. {_NOTHING_DONE}"
        )
    if environ.get("STACK", name) not in ("", name):
        raise WrongArgument(
            f"--stack names stack {name}, and the variable STACK names {printable(environ['STACK'], 200)}. "
            f"{_NOTHING_DONE}. Unset STACK, or leave out --stack"
        )
    return stack


def _by_surroundings(endpoint: Endpoint, here: Directory, environ: Mapping[str, str]) -> Choice:
    if here.has_other_env_file:
        overriding = _outside(endpoint, environ)
        if overriding and here.has_dotenv:
            raise WrongArgument(
                f"ENV_FILE names a stack, and {overriding} names a cluster outside it. {_NOTHING_DONE}. "
                "Unset one of them, or give --stack ."
            )
        return TheSettings(overriding) if overriding else TheStack(here.path)
    if here.is_of_stack:
        overriding = _outside(endpoint, here.settings)
        return TheSettings(overriding) if overriding else TheStack(here.path)
    # Other platforms have a variable STACK too, so it counts only where no setting could mean another cluster.
    has_settings = any(table.is_known(name) for name in here.settings)
    if (name := environ.get("STACK")) and not has_settings:
        return TheStack(None, name)
    return TheSettings()


def _option_for(here: Directory, environ: Mapping[str, str]) -> str:
    """What a command that is typed here without `swarm` needs, in order to mean the same stack."""
    if not here.is_of_stack:
        return f"--stack {shell_word(environ.get('STACK') or here.stack_in_file)}"
    settings = environ if here.has_other_env_file else here.settings
    return "--stack ." if any(_outside(endpoint, settings) for endpoint in Endpoint) else ""


def _outside(endpoint: Endpoint, settings: Mapping[str, str]) -> str:
    """The first setting that leads elsewhere than to a service of the stack; "" if there is none."""
    pairs = [(table.REDIS_URL, table.REDIS_HOST)]
    pairs += [(table.DATABASE_URL, table.POSTGRES_HOST)] if endpoint is Endpoint.DATABASE else []
    for url, host in pairs:
        if name := _other_host(url, host, settings):
            return name
    # A stack names its members itself, so a node name is that of a member on this machine.
    others = [table.NODENAME, *([table.SERVERS, table.BUS_URL] if endpoint is Endpoint.BROKERS else [])]
    return next((name for setting in others for name in setting.names if settings.get(name)), "")


def _other_host(url: Setting[str], host: Setting[str], settings: Mapping[str, str]) -> str:
    """The default of `host` is the name of the stack's service. What cannot be read is not taken for it."""
    if settings.get(file_variable := f"{url.name}_FILE"):
        return file_variable
    if text := settings.get(url.name):
        try:
            return "" if urlsplit(text).hostname == host.default else url.name
        except ValueError:
            return url.name
    return host.name if settings.get(host.name, "") not in ("", host.default) else ""
