"""`bus`, `slices` and `federation`: what applications do with `rmqcluster.client`, seen from outside."""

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
from rmqcluster.cli.session import Session, command_options, echo_json
from rmqcluster.errors import BrokerUnavailable, ExitCode
from rmqcluster.operate.targets.choice import Endpoint

if TYPE_CHECKING:
    from rmqcluster.client import Bus, Message

CONNECT_SECONDS = 10.0
INTRODUCED_SECONDS = 0.5  # peers answer a newcomer within 0.2


@contextmanager
def _answered() -> Iterator[None]:
    """Raises BrokerUnavailable where the client library raises TimeoutError."""
    try:
        yield
    except TimeoutError as error:
        raise BrokerUnavailable(f"{error}. See RMQCLUSTER_SERVERS, and `{STATUS}`") from error


@contextmanager
def _joined(session: Session) -> Iterator["Bus"]:
    from rmqcluster.client import Bus  # few commands need pika

    with Bus(settings=bus_of(session), info={"command": "rmqcluster bus"}) as found:
        with _answered():
            found.wait(CONNECT_SECONDS)
        Event().wait(INTRODUCED_SECONDS)
        yield found


@click.group()
def bus() -> None:
    """The running instances of applications that use rmqcluster.client.Bus."""


@bus.command()
@command_options(Endpoint.BROKERS)
def peers(session: Session, as_json: bool) -> int:
    """List the instances on the bus."""
    with _joined(session) as here:
        found = [peer for peer in here.peers() if not peer.is_self]
    if as_json:
        echo_json([{"instance": peer.instance, "name": peer.name, **peer.hello()} for peer in found])
        return ExitCode.OK
    for peer in found:
        since = f"{datetime.fromtimestamp(peer.started_at, UTC):%Y-%m-%d %H:%M:%SZ}" if peer.started_at else "?"
        more = [peer.version, peer.console, " ".join(peer.capabilities)]
        click.echo("  ".join([peer.name, f"on {peer.host}", f"since {since}", *filter(None, more)]))
    if not found:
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

    with _joined(session) as here:
        for topic in topics:
            here.on(topic, show)
        Event().wait()
    return ExitCode.OK


def _value(text: str | None) -> Any:
    """JSON, or else the text itself."""
    try:
        return None if text is None else parse_json(text)
    except ValueError:
        return text


@bus.command()
@click.argument("topic")
@click.argument("value", required=False)
@click.option("--to", help="Only to the instances of this name.")
@command_options(Endpoint.BROKERS)
def send(session: Session, topic: str, value: str | None, to: str | None, as_json: bool) -> int:
    """Publish VALUE, JSON or a word, to all instances. Exits 1 if nobody is there."""
    with _joined(session) as here:
        reached = [peer for peer in here.peers() if not peer.is_self and to in (None, peer.name)]
        if to is None:
            here.publish(topic, _value(value))
        for peer in reached if to is not None else ():
            here.send(peer, topic, _value(value))
    names = [peer.name for peer in reached]
    echo_json(names) if as_json else click.echo(f"sent to {', '.join(names) or 'nobody'}")
    return ExitCode.OK if reached else ExitCode.DEGRADED


@bus.command()
@click.argument("topic")
@click.argument("value", required=False)
@click.option("--seconds", type=Seconds(0.1, 600), default=5.0, show_default=True, help="To wait for answers.")
@command_options(Endpoint.BROKERS)
def ask(session: Session, topic: str, value: str | None, seconds: float, as_json: bool) -> int:
    """Ask all instances, and show what each answers. Exits 1 if one of them does not."""
    with _joined(session) as here:
        answers = here.ask(topic, _value(value), seconds)
    said = sorted(((peer.name, answer) for peer, answer in answers.values.items()), key=itemgetter(0))
    silent = sorted((peer.name, words) for peer, words in answers.failures.items())
    if as_json:
        values = [{"name": name, "value": answer} for name, answer in said]
        echo_json(values + [{"name": name, "failure": words} for name, words in silent])
    else:
        for name, answer in said:
            click.echo(f"{name}: {printable(json.dumps(answer))}")
        for name, words in silent:
            click.echo(f"{name}: no answer: {words}")
    return ExitCode.OK if answers.values and not answers.failures else ExitCode.DEGRADED


@click.group()
def slices() -> None:
    """Queues that share keys, of applications that use rmqcluster.client.Slices."""


@slices.command("show")
@click.argument("name")
@command_options(Endpoint.BROKERS)
def show_slices(session: Session, name: str, as_json: bool) -> int:
    """Show the owner of each slice of ACCOUNT.NAME, and how many messages wait there."""
    from rmqcluster.client.slices import look_at

    with _joined(session) as here, _answered():
        rows = look_at(name, servers_of(session), here.peers())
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
@click.option("--queue", help="Count its messages, too.")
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
