"""What every command shares: the selected cluster (`--demo`) and `--json`."""

import json
from collections.abc import Callable
from typing import Any, TypeVar

import click

from rmqcluster.cli import questions
from rmqcluster.cli.named_cluster import refuse_other_env_file
from rmqcluster.cli.shell import choose_shell
from rmqcluster.cli.terminal import say
from rmqcluster.errors import ExitCode
from rmqcluster.operate.session import Session as Session

F = TypeVar("F", bound=Callable[..., Any])
DEMO_KEY = "demo"


def command_options() -> Callable[[F], F]:
    """Adds `--demo` and `--json`, and passes a `Session` as the first argument."""

    def decorate(function: F) -> F:
        def with_session(*args: Any, demo: bool, **options: Any) -> Any:
            root = click.get_current_context().find_root()
            session = Session(demo or bool((root.obj or {}).get(DEMO_KEY)))
            choose_shell(for_demo=session.demo)
            if not session.demo:
                refuse_other_env_file()
            questions.name_cluster(lambda: questions.session_name(session))
            return function(session, *args, **options)

        with_session.__name__, with_session.__doc__ = function.__name__, function.__doc__
        with_session.__click_params__ = getattr(function, "__click_params__", [])  # type: ignore[attr-defined]
        decorated: Any = click.option("--demo", is_flag=True, help="Speak to the demo on this machine.")(with_session)
        return click.option("--json", "as_json", is_flag=True, help="JSON instead of text.")(decorated)  # type: ignore[no-any-return]

    return decorate


def echo_json(document: object, *, indent: int | None = 2) -> None:
    click.echo(json.dumps(document, indent=indent))


def echo_result(as_json: bool, document: object, text: str) -> int:
    """Print what a command has done, in either form; returns its exit code."""
    echo_json(document) if as_json else click.echo(text)
    return int(ExitCode.OK)


def warn(*lines: str) -> None:
    """What will follow, said before it is agreed to."""
    say("\n".join(lines), err=True)
