"""The commands `task list`, `cancel`, `retry` and `release`, which select tasks by name, state and age.

The last three ask before they change a selection. They also take one task's id instead, and then do not ask.
"""

import functools
from collections.abc import Callable
from dataclasses import replace
from datetime import timedelta
from typing import TYPE_CHECKING, Any

import click

from rmqcluster.base.amounts import plural
from rmqcluster.base.text import Say
from rmqcluster.cli.durations import Seconds
from rmqcluster.cli.runner import (
    Printout,
    Proposal,
    Question,
    RunOptions,
    carry_out,
    plan_printout,
    render,
    run_options,
)
from rmqcluster.cli.session import F, Session, command_options
from rmqcluster.cli.tasks.output import WAIT_SECONDS, opened, show_table
from rmqcluster.cli.terminal import echo_result
from rmqcluster.errors import OperationRefused, WrongArgument
from rmqcluster.operate.targets.choice import Endpoint
from rmqcluster.tasks.model import State

if TYPE_CHECKING:
    from rmqcluster.tasks.client import Tasks
    from rmqcluster.tasks.storage.selection import SelectedTasks, TaskFilter

AGE = Seconds(0, 100 * 365 * 86400)
# The wording for each reason why a task is left out of a selection.
_OBSTACLES = {
    "already_cancelled": "already being cancelled",
    "already_retried": "already retried",
    "definition_deleted": "of a deleted definition",
    "submitted_again": "already submitted again with the same unique key and arguments",
    "key_in_use": "whose unique key is needed by another task; repeat this when that one has ended",
}


def _filter_options(function: F) -> F:
    """Add `--name`, `--state`, `--held`, `--older-than` and `--newer-than`. The command gets them as `wanted`."""

    @functools.wraps(function)
    def with_filter(*args: Any, names: tuple[str, ...], states: tuple[str, ...], **others: Any) -> Any:
        from rmqcluster.tasks.storage.selection import TaskFilter

        age_limits = others.pop("older_than"), others.pop("newer_than")
        ages = [None if seconds is None else timedelta(seconds=seconds) for seconds in age_limits]
        wanted = TaskFilter(names, states, ages[0], ages[1], others.pop("held"))
        return function(*args, wanted=wanted, **others)

    state = click.Choice([state.value for state in State], case_sensitive=False)
    for option in (
        click.option(
            "--newer-than",
            type=AGE,
            metavar="AGE",
            help="Select only tasks that were submitted within this time, such as 2h.",
        ),
        click.option(
            "--older-than",
            type=AGE,
            metavar="AGE",
            help="Select only tasks that were submitted longer ago than this, such as 7d.",
        ),
        click.option("--held", is_flag=True, help="Select only tasks that a restore has held."),
        click.option(
            "--state", "states", type=state, multiple=True, help="Select only tasks in this state. May be repeated."
        ),
        click.option(
            "--name",
            "names",
            metavar="NAME",
            multiple=True,
            help="Select only tasks of this definition. May be repeated.",
        ),
    ):
        option(with_filter)
    return with_filter  # type: ignore[return-value]


@click.command("list")
@click.option("--limit", type=click.IntRange(1, 10_000), default=20, show_default=True)
@command_options(Endpoint.DATABASE)
@_filter_options
def list_tasks(session: Session, wanted: "TaskFilter", limit: int, as_json: bool) -> int:
    """List the newest tasks, by name, state and age."""
    with opened(session) as tasks:
        rows = tasks.newest(wanted, limit + 1)  # the extra row shows whether there are more
    exit_code = show_table(rows[:limit], as_json, "no task")
    if len(rows) > limit and not as_json:
        click.echo(f"these are the newest {limit}; --limit shows more", err=True)
    return exit_code


@click.command()
@click.argument("id", required=False)
@command_options(Endpoint.DATABASE)
@_filter_options
@run_options
def cancel(session: Session, id: str | None, wanted: "TaskFilter", options: RunOptions) -> int:  # noqa: A002
    """End a task, or all that are selected, also while they run."""
    _check_choice(id, wanted)
    with opened(session) as tasks:
        if id is None:
            return _change_many(tasks.select_to_cancel(wanted), tasks.cancel_selected, "cancel", "cancelled", options)
        if options.only_plan:
            return _plan_single(tasks, id, "cancel", options)
        tasks.cancel(id)
        outcome = tasks.wait(id, WAIT_SECONDS)
    return echo_result(options.as_json, {"task": outcome.task, "state": outcome.state}, outcome.state)


@click.command()
@click.argument("id", required=False)
@command_options(Endpoint.DATABASE)
@_filter_options
@run_options
def retry(session: Session, id: str | None, wanted: "TaskFilter", options: RunOptions) -> int:  # noqa: A002
    """Submit a failed task once more as a new one, or all that are selected.

    A selection leaves out tasks that were retried before. It takes cancelled and expired ones only with --state.
    """
    _check_choice(id, wanted)
    with opened(session) as tasks:
        if id is None:
            return _change_many(tasks.select_to_retry(wanted), tasks.retry_selected, "retry", "retried", options)
        if options.only_plan:
            return _plan_single(tasks, id, "retry", options)
        new_id = tasks.retry(id)
    return echo_result(options.as_json, {"task": new_id}, new_id)


@click.command()
@click.argument("id", required=False)
@command_options(Endpoint.DATABASE)
@_filter_options
@run_options
def release(session: Session, id: str | None, wanted: "TaskFilter", options: RunOptions) -> int:  # noqa: A002
    """Let a task run that a restore has held, or all that are selected.

    A restore holds the unfinished tasks with retries = 0, because they may have run after the backup was taken.
    """
    _check_choice(id, wanted)
    with opened(session) as tasks:
        selected = tasks.select_to_release(wanted if id is None else id)
        options = options if id is None else replace(options, yes=True)
        return _change_many(selected, tasks.release_selected, "release", "released", options)


def _check_choice(task: str | None, wanted: "TaskFilter") -> None:
    """Raise WrongArgument unless either a task's id or a filter is given, but not both."""
    if (task is None) == wanted.is_empty:
        raise WrongArgument("give either a task's ID, or any of --name, --state, --held, --older-than and --newer-than")


def _plan_single(tasks: "Tasks", task: str, verb: str, options: RunOptions) -> int:
    """Print whether one task's state allows it to be cancelled or retried, for `--plan`. Return the exit code."""
    from rmqcluster.tasks.storage.selection import CANCELLABLE, RETRYABLE

    outcome = tasks.outcome(task)
    action = f"{verb} task {outcome.task}, whose state is {outcome.state}"
    is_allowed = outcome.state in {"cancel": CANCELLABLE, "retry": RETRYABLE}[verb]
    lines, refusal = ([f"would {action}"], None) if is_allowed else ([], OperationRefused(f"cannot {action}"))
    return render(plan_printout(lines, {"task": outcome.task, "state": outcome.state}, refusal, options), options)


def _change_many(
    selected: "SelectedTasks", change: Callable[["SelectedTasks"], int], verb: str, done: str, options: RunOptions
) -> int:
    """Show the selected tasks, get confirmation, apply `change` to them, and return the exit code.

    `change` returns how many tasks it has changed. `verb` and `done` name it in the output, as "retry" and "retried"
    do.
    """
    total = len(selected.ids)
    groups = [{"definition": name, "state": state, "tasks": count} for (name, state), count in selected.counts.items()]
    fields = {"selected": total, "groups": groups, "left_out": selected.left_out}
    lines = [f"{_counted(total)} to {verb}"]
    lines += [f"  {name}: {count} {state}" for (name, state), count in selected.counts.items()]
    lines += [f"left out: {_counted(count)} {_OBSTACLES[code]}" for code, count in selected.left_out.items()]

    def apply(_progress: Say) -> Printout:
        changed = change(selected)
        remark = f"; {total - changed} no longer qualified" if changed < total else ""
        if remark and verb == "retry":
            remark += ", as when a later task has taken the unique key"
        text = f"{_counted(changed)} {done}{remark}" if total else ""
        return Printout(text, {**fields, "outcome": "done", done: changed})

    questions = [Question(f"{verb.capitalize()} {_counted(total)}?")] if total else []
    return carry_out(Proposal(plan_printout(lines, fields, None, options), apply, "the database", questions), options)


def _counted(tasks: int) -> str:
    """Return "no task", "1 task", "2 tasks" and so on."""
    return f"{tasks} {plural(tasks, 'task')}" if tasks else "no task"
