"""The command group `task`, which submits tasks, shows them, and administers their database.

`selecting.py` and `definitions.py` declare more of its commands. `opened` yields the task client, which talks to
PostgreSQL.
"""

import os
import sys
from pathlib import Path
from typing import TYPE_CHECKING

import click

from rmqcluster.base.config import files
from rmqcluster.base.text import printable
from rmqcluster.cli.durations import Seconds, point_in_time
from rmqcluster.cli.forwarding import TextOrFile, command_line, forward
from rmqcluster.cli.runner import Question, RunOptions, confirm
from rmqcluster.cli.session import Session, command_options
from rmqcluster.cli.tasks.definitions import dead, definitions
from rmqcluster.cli.tasks.output import WAIT_SECONDS, opened, plain, show_table, word
from rmqcluster.cli.tasks.selecting import cancel, list_tasks, release, retry
from rmqcluster.cli.terminal import echo_json, echo_result
from rmqcluster.errors import ExitCode, WrongArgument
from rmqcluster.operate.targets.choice import Endpoint
from rmqcluster.tasks.protocol.values import as_plain_json
from rmqcluster.tasks.storage import listings

if TYPE_CHECKING:
    from rmqcluster.operate.targets.stack import StackTarget
    from rmqcluster.tasks.outcomes import TaskOutcome

PRIORITY = click.Choice(["high", "normal", "low"], case_sensitive=False)


@click.group()
def task() -> None:
    """Tasks that workers run at least once, each with its whole history."""


def _submit_to_stack(target: "StackTarget", payload: str, **_: object) -> int:
    """Run `task submit` in a scheduler's container of the stack, and return its exit code.

    A payload's file is read on this host, with the same size limit and errors as for any other cluster.
    """
    from rmqcluster.operate.targets.stack_commands import SentFile

    context = click.get_current_context()
    if not payload.startswith("@"):
        return forward(target, command_line(context), "scheduler")
    group, verb, *rest = command_line(context, without={"payload"})
    return forward(target, [group, verb, SentFile("payload", _payload(payload), "--payload=@"), *rest], "scheduler")


@task.command()
@click.argument("name")
@click.option(
    "--payload",
    type=TextOrFile(),
    default="",
    help="Pass this text to the task on its standard input. Give @FILE to read it from a file, or - to read it "
    "from this command's standard input.",
)
@click.option(
    "--key", help="Avoid duplicates: submitting the same key with the same payload again returns the existing task."
)
@click.option(
    "--unique-key", help="Avoid duplicates as --key does, but allow the key to be used again once its task has ended."
)
@click.option("--priority", type=PRIORITY)
@click.option(
    "--not-before",
    help="Do not start the task before this time. Give it in UTC, such as 2026-12-24T18:00, or from now, such as "
    "+60 or +5m.",
)
@click.option("--deadline", help="Let the task expire after this time, which is written as for --not-before.")
@click.option("--wait", is_flag=True, help="Wait until the task has ended, and print its output.")
@command_options(Endpoint.DATABASE, on_stack=_submit_to_stack)
def submit(
    session: Session,
    name: str,
    payload: str,
    key: str | None,
    unique_key: str | None,
    priority: str | None,
    not_before: str | None,
    deadline: str | None,
    wait: bool,
    as_json: bool,
) -> int:
    """Submit a task of the definition NAME."""
    with opened(session) as tasks:
        earliest, latest = (None if text is None else point_in_time(text, tasks.now) for text in (not_before, deadline))
        task_id = tasks.submit(
            name,
            _payload(payload),
            key=key,
            unique_key=unique_key,
            priority=priority,
            not_before=earliest,
            deadline=latest,
        )
        if wait:
            return _print_outcome(tasks.wait(task_id, WAIT_SECONDS), as_json)
    return echo_result(as_json, {"task": task_id}, task_id)


@task.command()
@click.argument("id")
@click.option("--seconds", type=Seconds(0, 86400), default=WAIT_SECONDS, show_default=True)
@command_options(Endpoint.DATABASE)
def wait(session: Session, id: str, seconds: float, as_json: bool) -> int:  # noqa: A002 - the name of the argument
    """Wait until a task has ended, and print what it wrote."""
    with opened(session) as tasks:
        return _print_outcome(tasks.wait(id, seconds), as_json)


def _print_outcome(outcome: "TaskOutcome", as_json: bool) -> int:
    """Print a task's output if it succeeded, and otherwise its state and error. Return the exit code.

    The JSON has all of these in either case.
    """
    succeeded = outcome.state == "succeeded"
    if as_json:
        output = as_plain_json(outcome.output).decode("utf-8", "replace")
        error = outcome.error
        traceback = outcome.traceback
        echo_json(
            {"task": outcome.task, "state": outcome.state, "output": output, "error": error, "traceback": traceback}
        )
    elif succeeded:
        sys.stdout.buffer.write(as_plain_json(outcome.output))
    else:
        click.echo(f"task {outcome.task} {outcome.state}: {printable(outcome.error)}", err=True)
        for line in outcome.traceback.splitlines():
            click.echo(printable(line), err=True)
    return ExitCode.OK if succeeded else ExitCode.DEGRADED


@task.command()
@click.argument("id")
@command_options(Endpoint.DATABASE)
def show(session: Session, id: str, as_json: bool) -> int:  # noqa: A002
    """Show a task and its history, line by line."""
    with opened(session) as tasks:
        details = tasks.look(id)
    if as_json:
        echo_json(plain(details))
        return ExitCode.OK
    for name, value in details["task"].items():
        if value not in (None, "", b""):
            click.echo(f"{name:<14}{word(value)}")
    for row in details["history"]:
        rule = f"[{row['rule']}] " if row["rule"] else ""
        reason = f"{rule}{printable(row['reason'])} ({printable(row['actor'])})"
        click.echo(f"{row['at']:%H:%M:%S.%f}  {row['after']:<11} try {row['attempt']}  {reason}")
    return ExitCode.OK


@task.command()
@click.argument("id")
@command_options(Endpoint.DATABASE)
def logs(session: Session, id: str, as_json: bool) -> int:  # noqa: A002
    """Show what each try of a task wrote to its standard error, also while it runs."""
    with opened(session) as tasks:
        details = tasks.look(id)
    tries = {row["number"]: row for row in details["attempts_without_result"] + details["attempts"]}
    rows = [tries[number] for number in sorted(tries)]
    if as_json:
        echo_json(plain(rows))
        return ExitCode.OK
    for row in rows:
        time_label = "log as of" if row["exit_code"] is None else "took"
        click.echo(
            f"try {row['number']} ({time_label} {row['seconds']:.2f} s): {printable(row['error']) or 'succeeded'}"
        )
        for line in row["log"].splitlines():
            click.echo(f"  {printable(line)}")
    return ExitCode.OK


@task.command()
@click.argument("id")
@command_options(Endpoint.DATABASE)
def explain(session: Session, id: str, as_json: bool) -> int:  # noqa: A002
    """Say what a task waits for, or why it has ended."""
    with opened(session) as tasks:
        explanation = tasks.explain(id)
    return echo_result(as_json, {"explanation": explanation}, printable(explanation))


@task.command()
@command_options(Endpoint.DATABASE)
def workers(session: Session, as_json: bool) -> int:
    """List the workers that were heard of lately."""
    with opened(session) as tasks:
        return show_table(tasks.rows(listings.WORKERS), as_json, "no worker was heard of within a minute")


@task.command()
@command_options(Endpoint.DATABASE)
def summary(session: Session, as_json: bool) -> int:
    """Count the tasks of each definition by their state."""
    with opened(session) as tasks:
        return show_table(tasks.rows(listings.SUMMARY), as_json, "no task")


@task.command()
@click.option("--limit", type=click.IntRange(1, 10_000), default=20, show_default=True)
@command_options(Endpoint.DATABASE)
def audit(session: Session, limit: int, as_json: bool) -> int:
    """List what operators did, which scheduler led, and whose messages were refused; the newest first."""
    with opened(session) as tasks:
        rows = tasks.rows(listings.AUDIT, (limit,))
    brief_rows = [{name: row[name] for name in ("at", "actor", "what", "subject")} for row in rows]
    return show_table(rows if as_json else brief_rows, as_json, "nothing has happened yet")


@task.command("accept-empty")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@command_options(Endpoint.DATABASE)
def accept_empty(session: Session, yes: bool, as_json: bool) -> int:
    """Go on with a PostgreSQL that has started empty, instead of restoring a backup."""
    with opened(session) as tasks:
        confirm(Question("Keep this database, and let backups of it replace earlier ones?"), RunOptions(yes=yes))
        tasks.accept_empty()
    return echo_result(as_json, {"outcome": "done"}, "this is the cluster's task database from now on")


@task.command()
@click.argument("role")
@command_options(Endpoint.DATABASE)
def grant(session: Session, role: str, as_json: bool) -> int:
    """Let the PostgreSQL role ROLE submit, read and cancel tasks."""
    with opened(session) as tasks:
        tasks.grant(role)
    return echo_result(as_json, {"outcome": "done"}, f"{role} may submit, read and cancel tasks")


for _command in (list_tasks, cancel, retry, release, definitions, dead):
    task.add_command(_command)


def _payload(argument: str) -> bytes:
    """Return the payload that `--payload` gives: standard input for `-`, a file for `@FILE`, or else the text."""
    from rmqcluster.tasks.protocol.messages import PAYLOAD_BYTES_MAX

    if argument == "-":
        return files.read_stream(sys.stdin.buffer, "the payload", PAYLOAD_BYTES_MAX)
    if argument.startswith("@"):
        path = Path(argument[1:])
        try:
            with path.open("rb") as stream:
                return files.read_stream(stream, f"the payload {path}", PAYLOAD_BYTES_MAX)
        except OSError as error:
            raise WrongArgument(f"{argument[1:]}: {error.strerror}") from None
    return os.fsencode(argument)
