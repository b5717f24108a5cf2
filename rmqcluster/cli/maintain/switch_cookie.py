"""The `switch-cookie` command, which makes the running brokers use a new Erlang cookie.

`rotate cookie` runs it before restarting the members. On plain hosts, the operator types it.
"""

from contextlib import closing
from pathlib import Path

import click

from rmqcluster.base.config.secrets import read_secret_file
from rmqcluster.base.config.settings import Secret
from rmqcluster.base.config.table import ERLANG_COOKIE
from rmqcluster.cli.runner import Printout, Proposal, Question, RunOptions, carry_out, render, run_options
from rmqcluster.cli.session import Session, command_options
from rmqcluster.cli.terminal import echo_json
from rmqcluster.errors import OperationRefused, WrongArgument
from rmqcluster.operate.cookie_rotation import CookieRotation

QUESTION = Question("Each member has to be configured with the new cookie afterwards. Continue?")
SWITCHED = "switched. Now configure the new cookie, and restart one member at a time"


@click.command("switch-cookie")
@click.argument("file", required=False, type=click.Path(path_type=Path))
@command_options()
@run_options
def switch_cookie(session: Session, file: Path | None, options: RunOptions) -> int:
    """Switch all running members to the Erlang cookie in FILE, without a restart.

    Then configure the new cookie on each member and restart them one at a time; until then they accept both. It needs
    Erlang on this machine. On Swarm and the demo, `rotate cookie` does all of this. --plan checks that all
    members can switch, and needs no FILE.
    """
    if file is None and not options.only_plan:
        raise click.UsageError("name the FILE with the new cookie")
    with closing(CookieRotation(session, _read(file) if file else None)) as rotation:
        try:
            if options.only_plan:
                return render(_members(list(rotation.check()), "can switch to another cookie"), options)
            proposal = Proposal(
                Printout("", None), lambda _: _members(rotation.run(), SWITCHED), "the members", [QUESTION]
            )
            return carry_out(proposal, options)
        except OperationRefused as refusal:
            if options.as_json:
                echo_json({"code": refusal.code})
            raise


def _members(nodes: list[str], state: str) -> Printout:
    """Return the printout that says of these nodes that they are in `state`. No nodes means that none had to switch."""
    text = f"{', '.join(nodes)} {state}" if nodes else "the members use this cookie already"
    return Printout(text, {"members": nodes})


def _read(file: Path) -> Secret:
    """Read the new cookie from its file. Raises WrongArgument if that is unreadable, or holds no valid cookie."""
    try:
        text, _ = read_secret_file(file)
    except ValueError as error:
        raise WrongArgument(str(error)) from None
    try:
        return Secret(str(ERLANG_COOKIE.parse(text)))
    except ValueError as allowed:
        raise WrongArgument(f"{file} holds no valid cookie; give {allowed}") from None
