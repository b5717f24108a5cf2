"""What every command shares: the selected cluster (`--demo`), its settings, its store, and `--json`."""

import json
import os
import uuid
from collections.abc import Callable
from dataclasses import dataclass
from functools import cached_property
from typing import Any, TypeVar

import click

from rmqcluster.broker.files import DataVolume
from rmqcluster.config.load import load
from rmqcluster.config.settings import Settings
from rmqcluster.core.node_address import MEMBERS_VARIABLE, own_address
from rmqcluster.demo import state
from rmqcluster.demo.layout import default_directory
from rmqcluster.errors import RmqclusterError
from rmqcluster.store.redis_store import RedisStore

F = TypeVar("F", bound=Callable[..., Any])
DEMO_KEY = "demo"


@dataclass(frozen=True)
class Session:
    """One invocation. Settings are read on first use, which may raise ConfigurationError."""

    demo: bool = False

    @cached_property
    def settings(self) -> Settings:
        """Settings for a client: a member's own may be missing. The demo's settings never mix with the machine's."""
        if self.demo:
            return load(state.client_environment(default_directory()), None, role="client")
        return load(os.environ, role="client")

    @cached_property
    def store(self) -> RedisStore:
        """For reads and the operator's actions; it never writes a heartbeat."""
        return RedisStore(self.settings, node=self.settings.node, instance=f"cli-{uuid.uuid4().hex}")

    @cached_property
    def brokers(self) -> dict[str, str]:
        """Node name -> "host:port" of the management APIs that may be asked with our account.

        My own, and those that my own disk names: Redis and other supervisors must not decide where a password goes.
        """
        if self.demo:
            return {node.name: f"127.0.0.1:{node.management_port}" for node in state.load(default_directory()).nodes}
        if _stack_members():
            return {node: f"{host}:{self.settings.management_port}" for node, host in _stack_members().items()}
        try:
            marker = DataVolume(self.settings).read().marker
        except RmqclusterError:
            marker = None  # the disk belongs to another user
        found = {node: own_address(node, address) for node, address in (marker.peers if marker else ())}
        own = {self.settings.node: f"127.0.0.1:{self.settings.management_port}"}
        return {node: address for node, address in found.items() if address} | own

    @property
    def supervisors(self) -> dict[str, str]:
        """ "host:port" -> node name of the supervisors that are known without Redis."""
        if self.demo:
            return {f"127.0.0.1:{node.http_port}": node.name for node in state.load(default_directory()).nodes}
        if _stack_members():
            return {f"{host}:{self.settings.http_port}": node for node, host in _stack_members().items()}
        bind = self.settings.http_bind
        local = "127.0.0.1" if bind in ("0.0.0.0", "::", "[::]") else bind  # noqa: S104 - compared, not bound
        return {f"{local}:{self.settings.http_port}": self.settings.node}


def _stack_members() -> dict[str, str]:
    """Node name -> host."""
    return {node: node.partition("@")[2] for node in os.environ.get(MEMBERS_VARIABLE, "").split(",") if "@" in node}


def command_options() -> Callable[[F], F]:
    """Adds `--demo` and `--json`, and passes a `Session` as the first argument."""

    def decorate(function: F) -> F:
        def with_session(*args: Any, demo: bool, **options: Any) -> Any:
            root = click.get_current_context().find_root()
            return function(Session(demo or bool((root.obj or {}).get(DEMO_KEY))), *args, **options)

        with_session.__name__, with_session.__doc__ = function.__name__, function.__doc__
        with_session.__click_params__ = getattr(function, "__click_params__", [])  # type: ignore[attr-defined]
        decorated: Any = click.option("--demo", is_flag=True, help="Speak to the demo on this machine.")(with_session)
        return click.option("--json", "as_json", is_flag=True, help="JSON instead of text.")(decorated)  # type: ignore[no-any-return]

    return decorate


def echo_json(document: object, *, indent: int | None = 2) -> None:
    click.echo(json.dumps(document, indent=indent))


def warn(*lines: str) -> None:
    """What will follow, said before it is agreed to."""
    click.echo("\n".join(lines), err=True)
