"""`dev`: the development worker, in the foreground."""

import logging
import os
import signal
from contextlib import suppress
from datetime import datetime
from pathlib import Path

import click

from rmqcluster.base.commands import DemoCommand
from rmqcluster.base.text import printable
from rmqcluster.cli.demo import changes
from rmqcluster.cli.rollout import PlanOptions, app_options
from rmqcluster.cli.session import target_options
from rmqcluster.cli.terminal import ended_in_order, say, waiting_for
from rmqcluster.deploy.demo import acts, app_definitions, layout, rabbitmq, state
from rmqcluster.deploy.demo.app import requested_app
from rmqcluster.deploy.demo.change import DemoRequest
from rmqcluster.errors import WrongArgument
from rmqcluster.operate.targets.base import ClusterTarget
from rmqcluster.operate.targets.local import DemoTarget
from rmqcluster.tasks.protocol.messages import Offer, Result


@click.command()
@app_options
@target_options()
def dev(
    target: ClusterTarget, modules: tuple[str, ...], source: str | None, secrets: str | None, env_file: str | None
) -> None:
    """Run your tasks in place on the demo, and reload after an edit. Starts the demo if need be; Ctrl-C ends it.

    Tasks have your Python, user, variables and the project's directory, so they use its SQLite database and media
    files. Without MODULE, they are found in Django's installed apps. The demo's own workers stop in the meantime.
    """
    if not isinstance(target, DemoTarget):
        raise WrongArgument(
            "`dev` works only on the demo: elsewhere it would run real tasks on unfinished code. Nothing was done. "
            f"Type:  {DemoCommand('dev')}"
        )
    from rmqcluster.deploy.demo import development

    link = layout.default_directory().absolute()
    earlier = state.load(link).app if acts.is_there(link) else None
    secrets_path, env_path = Path(secrets) if secrets else None, Path(env_file) if env_file else None
    app = requested_app(earlier, modules, Path(source or "."), secrets_path, env_path)
    if app.env_file:
        say(f"with the variables of {printable(app.env_file)}")
    development.enter(app)
    with waiting_for("the imports", say):
        app_definitions.in_place(app, lambda _: None)  # before anything is started or stopped
    _start_demo(link)
    logging.basicConfig(level=logging.WARNING, format="warning: %(message)s")
    logging.getLogger("pika").setLevel(logging.CRITICAL)
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a script's background job begins by ignoring it
    with ended_in_order(), development.in_place_of_workers(link, _show) as demo:
        _show(f'if your application does not find the demo, give it the settings:  eval "$({DemoCommand("env")})"')
        with suppress(KeyboardInterrupt, SystemExit):
            development.DevelopmentWorker(demo, app, _show, _show_run).run()


def _start_demo(link: Path) -> None:
    with acts.exclusive(link):
        if not acts.is_there(link):
            with waiting_for("the demo", say) as tell:
                acts.up(link, 1, tell, choice=os.environ.get("RABBITMQ") or rabbitmq.nearest_choice())
        elif not any(node.is_up for node in state.load(link).nodes):
            os.environ[layout.DIRECTORY_VARIABLE] = str(link)  # the working directory is now the project's
            changes.up(link, DemoRequest(tasks=False), PlanOptions())


def _show_run(run: Offer | Result) -> None:
    head = f"{datetime.now().astimezone():%H:%M:%S} {printable(run.name)} {run.ticket.task}"
    if isinstance(run, Offer):
        _show(f"{head} started")
        return
    outcome = "succeeded" if not run.error else "was postponed" if run.again else "failed"
    ending = f"{head} {outcome} after {run.seconds:.2f} s: {printable(run.error)}".removesuffix(": ")
    _show("\n".join([ending, *(f"  | {printable(line)}" for line in run.log.splitlines())]))


def _show(text: str) -> None:
    with suppress(OSError):  # the terminal was closed, and the demo's workers still have to come back
        click.echo(text)
