"""`dev`, which runs a worker in the foreground on the project's own files, and reloads after an edit."""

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
from rmqcluster.cli.rollout import AppOptions, PlanOptions
from rmqcluster.cli.terminal import ended_in_order, say, waiting_for
from rmqcluster.deploy.demo import acts, app_definitions, development, layout, rabbitmq, state
from rmqcluster.deploy.demo.app import requested_app
from rmqcluster.deploy.demo.change import DemoRequest
from rmqcluster.tasks.protocol.messages import Offer, Result


def run(application: AppOptions) -> None:
    """Run a worker on the application's files until Ctrl-C, and start the demo first if need be."""
    demo_path = layout.default_directory().absolute()
    deployed_app = state.load(demo_path).app if acts.is_there(demo_path) else None
    secrets_path = Path(application.secrets) if application.secrets else None
    env_path = Path(application.env_file) if application.env_file else None
    app = requested_app(deployed_app, application.modules, Path(application.source or "."), secrets_path, env_path)
    if app.env_file:
        say(f"with the variables of {printable(app.env_file)}")
    development.enter(app)
    with waiting_for("the imports", say):
        app_definitions.in_place(app, lambda _: None)  # Try the imports before anything is started or stopped.
    _start_demo(demo_path)
    logging.basicConfig(level=logging.WARNING, format="warning: %(message)s")
    logging.getLogger("pika").setLevel(logging.CRITICAL)
    # A job that a script starts in the background begins with SIGINT ignored.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    with ended_in_order(), development.in_place_of_workers(demo_path, _show) as demo:
        _show(f'if your application does not find the demo, give it the settings:  eval "$({DemoCommand("env")})"')
        with suppress(KeyboardInterrupt, SystemExit):
            development.DevelopmentWorker(demo, app, _show, _show_run).run()


def _start_demo(demo_path: Path) -> None:
    """Create a demo with one member if there is none. If none of its members runs, do what `up --no-tasks` does."""
    with acts.exclusive(demo_path):
        if not acts.is_there(demo_path):
            with waiting_for("the demo", say) as progress:
                acts.up(demo_path, 1, progress, choice=os.environ.get("RABBITMQ") or rabbitmq.nearest_choice())
        elif not any(node.is_up for node in state.load(demo_path).nodes):
            os.environ[layout.DIRECTORY_VARIABLE] = str(demo_path)  # the working directory is now the project's
            changes.up(demo_path, DemoRequest(tasks=False), PlanOptions())


def _show_run(run: Offer | Result) -> None:
    """Print that a task has started (for an `Offer`), or how it ended and what it logged (for a `Result`)."""
    head = f"{datetime.now().astimezone():%H:%M:%S} {printable(run.name)} {run.ticket.task}"
    if isinstance(run, Offer):
        _show(f"{head} started")
        return
    if not run.error:
        outcome = "succeeded"
    elif run.again:
        outcome = "was postponed"
    else:
        outcome = "failed"
    ending = f"{head} {outcome} after {run.seconds:.2f} s: {printable(run.error)}".removesuffix(": ")
    _show("\n".join([ending, *(f"  | {printable(line)}" for line in run.log.splitlines())]))


def _show(text: str) -> None:
    # If the terminal was closed, go on, because the demo's own workers still have to be started again.
    with suppress(OSError):
        click.echo(text)
