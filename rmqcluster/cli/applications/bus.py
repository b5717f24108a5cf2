"""The commands `bus`, `slices` and `federation`, which inspect applications that use `rmqcluster.client`.

The *bus* carries messages between the running instances of applications, which are its *peers*. *Slices* are queues
among which keys are divided, each consumed by one instance. A *federation* is a set of independent brokers.
"""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from operator import itemgetter
from threading import Event
from typing import TYPE_CHECKING, Any

import click

from rmqcluster.base.commands import STATUS
from rmqcluster.base.strict_json import parse_json
from rmqcluster.base.text import printable
from rmqcluster.cli.applications.brokers import bus_of, servers_of
from rmqcluster.cli.durations import Seconds
from rmqcluster.cli.session import Session, command_options
from rmqcluster.cli.terminal import echo_json
from rmqcluster.errors import BrokerUnavailable, ExitCode
from rmqcluster.operate.targets.choice import Endpoint

if TYPE_CHECKING:
    from rmqcluster.client import Bus, Message

CONNECT_SECONDS = 10.0
INTRODUCED_SECONDS = 0.5  # how long to wait for the peers to introduce themselves, which takes them up to 0.2 s


@contextmanager
def _answered() -> Iterator[None]:
    """Turn a TimeoutError of the client library into BrokerUnavailable, with advice."""
    try:
        yield
    except TimeoutError as error:
        raise BrokerUnavailable(f"{error}. See RMQCLUSTER_SERVERS, and `{STATUS}`") from error


@contextmanager
def _joined(session: Session) -> Iterator["Bus"]:
    """Join the bus, wait for the peers to introduce themselves, and yield the `Bus`."""
    from rmqcluster.client import Bus  # few commands need pika

    with Bus(settings=bus_of(session), info={"command": "rmqcluster bus"}) as joined_bus:
        with _answered():
            joined_bus.wait(CONNECT_SECONDS)
        Event().wait(INTRODUCED_SECONDS)
        yield joined_bus


@click.group()
def bus() -> None:
    """The running instances of applications that use rmqcluster.client.Bus."""


@bus.command()
@command_options(Endpoint.BROKERS)
def peers(session: Session, as_json: bool) -> int:
    """List the instances on the bus."""
    with _joined(session) as joined_bus:
        other_peers = [peer for peer in joined_bus.peers() if not peer.is_self]
    if as_json:
        echo_json([{"instance": peer.instance, "name": peer.name, **peer.hello()} for peer in other_peers])
        return ExitCode.OK
    for peer in other_peers:
        since = f"{datetime.fromtimestamp(peer.started_at, UTC):%Y-%m-%d %H:%M:%SZ}" if peer.started_at else "?"
        details = [peer.version, peer.console, " ".join(peer.capabilities)]
        click.echo("  ".join([peer.name, f"on {peer.host}", f"since {since}", *filter(None, details)]))
    if not other_peers:
        click.echo("no instance is on the bus")
    return ExitCode.OK


@bus.command()
@click.argument("topics", nargs=-1, required=True)
@command_options(Endpoint.BROKERS)
def tail(session: Session, topics: tuple[str, ...], as_json: bool) -> int:
    """Show what is published on these topics, until Ctrl-C."""

    def show(message: "Message") -> None:
        value = json.dumps(message.value)
        if as_json:
            echo_json({"from": message.sender.name, "topic": message.topic, "value": message.value}, indent=None)
        else:
            click.echo(f"{datetime.now(UTC):%H:%M:%SZ} {message.sender.name} {message.topic} {printable(value)}")

    with _joined(session) as joined_bus:
        for topic in topics:
            joined_bus.on(topic, show)
        Event().wait()
    return ExitCode.OK


def _value(text: str | None) -> Any:
    """Parse the text as JSON. If it is not JSON, return the text itself."""
    try:
        return None if text is None else parse_json(text)
    except ValueError:
        return text


@bus.command()
@click.argument("topic")
@click.argument("value", required=False)
@click.option("--to", help="Send only to the instances that have this name.")
@command_options(Endpoint.BROKERS)
def send(session: Session, topic: str, value: str | None, to: str | None, as_json: bool) -> int:
    """Publish VALUE, JSON or a word, to all instances. Exits 1 if nobody is there."""
    with _joined(session) as joined_bus:
        recipients = [peer for peer in joined_bus.peers() if not peer.is_self and to in (None, peer.name)]
        if to is None:
            joined_bus.publish(topic, _value(value))
        for peer in recipients if to is not None else ():
            joined_bus.send(peer, topic, _value(value))
    names = [peer.name for peer in recipients]
    echo_json(names) if as_json else click.echo(f"sent to {', '.join(names) or 'nobody'}")
    return ExitCode.OK if recipients else ExitCode.DEGRADED


@bus.command()
@click.argument("topic")
@click.argument("value", required=False)
@click.option(
    "--seconds", type=Seconds(0.1, 600), default=5.0, show_default=True, help="Wait this many seconds for answers."
)
@command_options(Endpoint.BROKERS)
def ask(session: Session, topic: str, value: str | None, seconds: float, as_json: bool) -> int:
    """Ask all instances, and show what each answers. Exits 1 if one of them does not."""
    with _joined(session) as joined_bus:
        answers = joined_bus.ask(topic, _value(value), seconds)
    replies = sorted(((peer.name, answer) for peer, answer in answers.values.items()), key=itemgetter(0))
    failures = sorted((peer.name, reason) for peer, reason in answers.failures.items())
    if as_json:
        values = [{"name": name, "value": answer} for name, answer in replies]
        echo_json(values + [{"name": name, "failure": reason} for name, reason in failures])
    else:
        for name, answer in replies:
            click.echo(f"{name}: {printable(json.dumps(answer))}")
        for name, reason in failures:
            click.echo(f"{name}: no answer: {reason}")
    return ExitCode.OK if answers.values and not answers.failures else ExitCode.DEGRADED


@click.group()
def slices() -> None:
    """Inspect the queues among which applications divide their keys with rmqcluster.client.Slices."""


@slices.command("show")
@click.argument("name")
@command_options(Endpoint.BROKERS)
def show_slices(session: Session, name: str, as_json: bool) -> int:
    """Show the owner of each slice of ACCOUNT.NAME, and how many messages wait there."""
    from rmqcluster.client.slices import look_at

    with _joined(session) as joined_bus, _answered():
        rows = look_at(name, servers_of(session), joined_bus.peers())
    if as_json:
        echo_json([{"slice": row.queue, "owner": row.owner, "messages": row.messages} for row in rows])
    else:
        for row in rows:
            click.echo(f"{row.queue}  {row.messages} waiting  {row.owner or 'no runner'}")
    return ExitCode.OK if rows and all(row.owner for row in rows) else ExitCode.DEGRADED


@click.group()
def federation() -> None:
    """Independent brokers, as applications use them with rmqcluster.client.Federation."""


@federation.command("show")
@click.option("--queue", help="Also count the messages in this queue.")
@command_options(Endpoint.BROKERS)
def show_federation(session: Session, queue: str | None, as_json: bool) -> int:
    """Try each of RMQCLUSTER_SERVERS. Exits 1 if one cannot be used."""
    from rmqcluster.client.federation import look_at

    rows = look_at(servers_of(session), queue)
    if as_json:
        echo_json([{"server": str(row.server), "trouble": row.trouble, "messages": row.messages} for row in rows])
    else:
        for row in rows:
            waiting = f"  {row.messages} in {queue}" if row.messages is not None else ""
            click.echo(f"{row.server}  {row.trouble or 'works'}{waiting}")
    return ExitCode.DEGRADED if any(row.trouble for row in rows) else ExitCode.OK
