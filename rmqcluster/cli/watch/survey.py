"""The hidden command `survey`, with which a rollout reads the members' state between two steps.

A rollout runs it inside the cluster's network, and also uses its options for what else it needs there:

`--note` writes a *note* to Redis, which makes `status` show that a change is under way, and `--node` adds which member
is being restarted. `--end-note` removes the note. `--schedulers` records how many task schedulers are deployed.
`--login` tests a login at one address, and prints that result instead of the members' state. `--message` does the same
with a test message. `--reload-certificates` has a broker read its PEM files again, and `--transient` counts
the messages that one would lose by stopping.
"""

import json
from collections.abc import Sequence
from contextlib import closing, suppress
from dataclasses import asdict
from typing import Any

import click

from rmqcluster.cli.session import Session, command_options
from rmqcluster.cli.terminal import echo_json
from rmqcluster.deploy.rollout.survey import survey_of
from rmqcluster.errors import StoreUnavailable
from rmqcluster.operate.status_sources import read_sources
from rmqcluster.operate.survey_probes import login_at, message_at, reload_certificates, transient_messages

NOTE_SECONDS = 60.0


@click.command()
@click.option("--note", metavar="TEXT", help="Show this description of a change in the status for a minute.")
@click.option("--node", default="", metavar="N", help="With --note, name the member that the change is restarting now.")
@click.option("--end-note", is_flag=True, help="Remove the note from the status, because the change has ended.")
@click.option(
    "--schedulers", type=click.IntRange(0), hidden=True, help="Record how many schedulers are deployed. `up` passes it."
)
@click.option(
    "--login", type=(str, str), hidden=True, help="Only try to log in at this listener and address. `up` passes it."
)
@click.option(
    "--message", type=(str, str), hidden=True, help="Only send a message at this listener and address. `up` passes it."
)
@click.option(
    "--reload-certificates",
    "reloading",
    multiple=True,
    hidden=True,
    help="Only have this node read its PEM files again. `up` passes it.",
)
@click.option("--transient", multiple=True, hidden=True, help="Only count a node's transient messages. `up` passes it.")
@command_options()
def survey(
    session: Session,
    note: str | None,
    node: str,
    end_note: bool,
    schedulers: int | None,
    login: tuple[str, str] | None,
    message: tuple[str, str] | None,
    reloading: Sequence[str] = (),
    transient: Sequence[str] = (),
    **_: object,
) -> None:
    """Print the members' state as JSON, for a rollout."""
    if schedulers is not None:
        session.store.note_schedulers(schedulers)
    echo_json(surveyed(session, note, node, end_note, login, message, reloading, transient), indent=None)


def survey_output(session: Session, arguments: Sequence[str]) -> bytes:
    """Do what the command does with these arguments, but within this process. `--schedulers` is ignored."""
    params = survey.make_context("survey", list(arguments)).params
    with closing(session.store):
        names = ("note", "node", "end_note", "login", "message", "reloading", "transient")
        document = surveyed(session, *(params[name] for name in names))
    return json.dumps(document).encode()


def surveyed(
    session: Session,
    note: str | None,
    node: str,
    end_note: bool,
    login: tuple[str, str] | None = None,
    message: tuple[str, str] | None = None,
    reloading: Sequence[str] = (),
    transient: Sequence[str] = (),
) -> dict[str, Any]:
    """Write or remove the note about a change in Redis, if asked to, and return the members' state for JSON.

    With `login`, which is a listener and an address, only try to log in there, and return the result of that.
    With `message`, send a test message there instead. With `reloading`, only have those nodes read their PEM files.
    With `transient`, only count those nodes' transient messages.
    """
    if transient:
        return {"transient_by_node": transient_messages(session, transient)}
    if reloading:
        return {"unanswered": reload_certificates(session, reloading)}
    if login:
        return {"logins": [asdict(login_at(session.settings, *login))]}
    if message:
        return {"message": asdict(message_at(session.settings, *message))}
    with suppress(StoreUnavailable):  # the survey itself reports that Redis is unreachable
        if note:
            session.store.note_change(note, NOTE_SECONDS, node)
        elif end_note:
            session.store.end_change()
    return asdict(survey_of(read_sources(session)))
