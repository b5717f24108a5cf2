"""`switch-cookie`: what `rotate cookie` does before it restarts the members, and what plain hosts type."""

from contextlib import closing
from pathlib import Path

import click

from rmqcluster.cli import questions
from rmqcluster.cli.session import Session, command_options, echo_json
from rmqcluster.config.secrets import read_secret_file
from rmqcluster.config.settings import Secret
from rmqcluster.config.table import ERLANG_COOKIE
from rmqcluster.errors import OperationRefused, WrongArgument
from rmqcluster.operate.cookie_rotation import CookieRotation


@click.command("switch-cookie")
@click.argument("file", required=False, type=click.Path(path_type=Path))
@click.option("--plan", is_flag=True, help="Only check that all members can switch; change nothing.")
@click.option("--yes", is_flag=True, help="Do not ask.")
@command_options()
def switch_cookie(session: Session, file: Path | None, plan: bool, yes: bool, as_json: bool) -> None:
    """Switch all running members to the Erlang cookie in FILE, without a restart.

    Then configure the new cookie on each member and restart them one at a time; until then they accept both. It needs
    Erlang on this machine. On Swarm and the demo, `rotate cookie` does all of this.
    """
    if file is None and not plan:
        raise click.UsageError("name the FILE with the new cookie")
    with closing(CookieRotation(session, _read(file) if file else None)) as rotation:
        if not (plan or yes):
            questions.confirm("Each member has to be configured with the new cookie afterwards. Continue?")
        try:
            nodes = list(rotation.check()) if plan else rotation.run()
        except OperationRefused as refusal:
            if as_json:
                echo_json({"code": refusal.code})
            raise
    switched = "switched. Now configure the new cookie, and restart one member at a time"
    words = "can switch to another cookie" if plan else switched
    if as_json:
        echo_json({"members": nodes})
    else:
        click.echo(f"{', '.join(nodes)} {words}" if nodes else "the members use this cookie already")


def _read(file: Path) -> Secret:
    try:
        text, _ = read_secret_file(file)
    except ValueError as error:
        raise WrongArgument(str(error)) from None
    try:
        return Secret(str(ERLANG_COOKIE.parse(text)))
    except ValueError as allowed:
        raise WrongArgument(f"{file} holds no valid cookie; give {allowed}") from None
