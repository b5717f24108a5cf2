"""The `migrate` command, which moves definitions and messages into this cluster from another RabbitMQ, the *source*.

This module reads the options and the password, and asks for confirmation. The work is done by `operate/migration`, to
which `ask` sends requests.
"""

import json
import os
import sys
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import click

from rmqcluster.base.atomic import write_file
from rmqcluster.base.config import files
from rmqcluster.base.config.sources import Reader
from rmqcluster.base.config.table import SOURCE_PASSWORD
from rmqcluster.cli.runner import Question, RunOptions, confirm
from rmqcluster.cli.session import json_option, target_options
from rmqcluster.cli.terminal import echo_result, ended_in_order, say
from rmqcluster.errors import CommandFailed, ConfigurationError, ExitCode, RmqclusterError, WrongArgument
from rmqcluster.operate.messages.files import LocalOperator
from rmqcluster.operate.migration import addresses
from rmqcluster.operate.migration.run import MigrationRequest
from rmqcluster.operate.targets.base import ClusterTarget

Ask = Callable[[MigrationRequest], dict[str, Any]]
_SUCCESSFUL_OUTCOMES = ("forwarding", "finished", "aborted")  # the outcomes for which the exit code is 0
_PATH = click.Path(path_type=Path, dir_okay=False)
_HELP = f"""Move in from another RabbitMQ: copy its definitions, and forward its messages until the clients have moved.

Run it again to copy what is new, and to see what remains. The password of the source's administrator comes from
{SOURCE_PASSWORD.name}, the file in {SOURCE_PASSWORD.name}_FILE, or a prompt, and is stored nowhere.
"""


@click.command(help=_HELP)
@click.option(
    "--from",
    "url",
    metavar="URL",
    help="Migrate from the broker whose management API is at this URL, such as https://USER@HOST:15671.",
)
@click.option("--vhost", "vhosts", multiple=True, metavar="V", help="Migrate only this virtual host. May be repeated.")
@click.option(
    "--ca",
    type=_PATH,
    help="Verify the source with the CA certificates in this PEM file. The default is the system's certificates.",
)
@click.option(
    "--amqp",
    multiple=True,
    metavar="URL",
    help="Reach the source's AMQP listener at this URL, such as amqps://HOST:PORT. Repeat the option for each node.",
)
@click.option("--write-definitions", "file", type=_PATH, help="Also write the copied definitions to this new file.")
@click.option("--plan", "only_plan", is_flag=True, help="Only show what would happen.")
@click.option("--finish", is_flag=True, help="Stop forwarding, if the source has no messages and no publishers.")
@click.option("--abort", is_flag=True, help="Stop forwarding now. Definitions and messages stay where they are.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@json_option
@target_options()
def migrate(target: ClusterTarget, as_json: bool, file: Path | None, yes: bool, **given: Any) -> int:
    request = _request(has_file=file is not None, **given)
    ask = partial(target.ask, operator=LocalOperator(lambda _: None, say=partial(say, err=True)))
    with ended_in_order():
        request = replace(request, password=_password(ask, request))
        return _migrate(ask, request, file, yes=yes, as_json=as_json)


def _request(
    url: str | None, vhosts: tuple[str, ...], ca: Path | None, amqp: tuple[str, ...], *, has_file: bool, **flags: bool
) -> MigrationRequest:
    """Validate the options, and build the request from them, still without the password.

    `flags` are `only_plan`, `finish` and `abort`. The one that is set becomes the request's verb, which is otherwise
    "start".
    """
    verbs = [name.removeprefix("only_") for name, is_set in flags.items() if is_set]
    if len(verbs) > 1:
        raise click.UsageError("give only one of --plan, --finish and --abort")
    if (has_file or amqp) and verbs not in ([], ["plan"]):
        raise click.UsageError("--write-definitions and --amqp do not go with --finish or --abort")
    # The addresses and certificates are parsed here only to report a mistake early.
    for listener in amqp:
        addresses.amqp_address(listener)
    if url is not None:
        addresses.api_address(url)
    ca_text = files.read_text(ca) if ca else None
    if ca is not None:
        addresses.trusting(ca_text or "none")
    return MigrationRequest(verbs[0] if verbs else "start", None, url, amqp, ca_text, vhosts)


def _password(ask: Ask, request: MigrationRequest) -> str | None:
    """Return the password of the source's administrator, from the environment or from a prompt.

    The prompt always names the host that will get the password. Without `--from`, that is the source of the migration
    under way. Only `--abort` can do without a password, and may get None.
    """
    is_needed = request.verb != "abort"
    reader = Reader(os.environ, None, lenient=False)
    password = reader.optional(SOURCE_PASSWORD)
    if reader.problems:
        raise ConfigurationError("\n".join(reader.problems))
    try:
        source_address = addresses.api_address(request.url or ask(MigrationRequest("source"))["source"])
    except RmqclusterError:
        if not is_needed:
            return None
        raise
    if password is None and sys.stdin.isatty():
        return str(click.prompt(f"Password for {source_address}", hide_input=True, err=True))
    if password is None and is_needed:
        raise ConfigurationError(f"set {SOURCE_PASSWORD.name} or {SOURCE_PASSWORD.name}_FILE for {source_address}")
    return password


def _migrate(
    ask: Ask,
    request: MigrationRequest,
    file: Path | None,
    *,
    yes: bool,
    as_json: bool,
) -> int:
    """Carry out the request, print the result, and return the exit code.

    A start is planned first, and is confirmed if it has anything to do. If it has not, the migration's state is only
    shown. `file` is where `--write-definitions` writes.
    """
    if file is not None and os.path.lexists(file):
        raise WrongArgument(f"{file} exists; name a new file")
    if request.verb in ("plan", "start"):
        plan_answer = ask(replace(request, verb="plan"))
        if file is not None:
            _write(file, plan_answer["file"])
        if request.verb == "plan" or (plan_answer["is_due"] and plan_answer["plan"]["refusals"]):
            echo_result(as_json, plan_answer["plan"], plan_answer["text"])
            return int(ExitCode.DEGRADED if plan_answer["plan"]["refusals"] else ExitCode.OK)
        if plan_answer["is_due"]:
            click.echo(plan_answer["text"], err=as_json)
            confirm(Question(), RunOptions(yes=yes))
        # The digest ties the start to the plan that the operator has agreed to. With --yes, any plan is agreed
        # to.
        request = replace(
            request, verb="start" if plan_answer["is_due"] else "show", digest=None if yes else plan_answer["digest"]
        )
    result = ask(request)
    echo_result(as_json, result, result["text"])
    return int(ExitCode.OK if result["outcome"] in _SUCCESSFUL_OUTCOMES else ExitCode.DEGRADED)


def _write(file: Path, definitions: object) -> None:
    try:
        write_file(file, json.dumps(definitions, indent=2).encode() + b"\n")
    except OSError as error:
        raise CommandFailed(f"{file} cannot be written: {error.strerror}. Nothing was changed") from error
    say(f"wrote {file}; it has password hashes", err=True)
