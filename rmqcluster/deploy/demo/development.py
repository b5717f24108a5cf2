"""The development worker, which replaces the demo's workers, runs a project in place, and reloads it after an edit.

This process never imports the project. Child processes do that: those of its slots, and one that reads the task
definitions. So a reload is just a new `Worker` on a new thread, while the previous one finishes its tasks. All slots
end with this process, however it ends.
"""

import os
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path
from threading import Event
from typing import NoReturn

from rmqcluster.base.amounts import and_more, quantity
from rmqcluster.base.commands import DEMO, DemoCommand
from rmqcluster.base.config import table
from rmqcluster.base.config.sources import Reader
from rmqcluster.base.process.procfs import myself
from rmqcluster.base.text import Say, printable
from rmqcluster.client import configured
from rmqcluster.deploy.demo import acts, app_definitions, layout, state, tasks
from rmqcluster.deploy.demo.app import check_ready
from rmqcluster.deploy.demo.edits import EditWatcher, forget_bytecode
from rmqcluster.deploy.demo.state import APP_ROLE, DemoApp, DemoState, ServiceState
from rmqcluster.errors import Busy, RmqclusterError
from rmqcluster.tasks.application import app_env, app_modules
from rmqcluster.tasks.client import Tasks
from rmqcluster.tasks.project_name import project_name
from rmqcluster.tasks.protocol.messages import Offer, Result
from rmqcluster.tasks.worker.worker import Worker, WorkerSettings

POLL_SECONDS = 0.3
RELOAD_DRAIN_SECONDS = 30 * 86400.0  # in effect unlimited: only a task's own time limit ends it, never a reload
WORKERS_MAX = 100  # includes the workers of earlier loads that are still finishing tasks
SLOTS = 2
DJANGO_SLOTS = 1  # with SQLite, two tasks that write at once may fail with "database is locked"


@contextmanager
def in_place_of_workers(link: Path, say: Say) -> Iterator[DemoState]:
    """Stop the demo's workers and record this process as their replacement, until the `with` block ends.

    PostgreSQL and the scheduler are started if need be. Raises Busy if another command is changing the demo,
    OperationRefused if the demo is not ready, and NotRunning if a service does not start.
    """
    with ExitStack() as undo:
        with acts.exclusive(link):
            check_ready(demo := state.load(link))
            undo.callback(_bring_workers_back, link, say)
            if tasks.outdated(demo):
                tasks.stop_clients(demo, say)
            demo = tasks.start(tasks.switched_on(demo), layout.find_owner(), say, ["scheduler"], as_before=True)
            tasks.await_app_role(demo)
            tasks.stop_workers(demo, say)
            # Record the workers as stopped, so that `status` reports them as missing if this process is killed.
            stopped = dict.fromkeys(tasks.WORKERS, ServiceState(0))
            demo = replace(demo, tasks={**demo.tasks, **stopped}, development_worker=myself())
            # Record the current settings, or `up` would end this process in order to apply them.
            demo = replace(demo, worker_settings=tasks.worker_settings(demo))
            tasks.failed_load_marker(demo).unlink(missing_ok=True)
            state.save(demo)
        yield demo


def _bring_workers_back(link: Path, say: Say) -> None:
    """Remove the development worker from the record, and start the demo's workers again if tasks are wanted."""
    try:
        with acts.exclusive(link):
            demo = replace(state.load(link), development_worker=None)
            state.save(demo)
            if not tasks.are_wanted(demo):
                return
            tasks.start(demo, layout.find_owner(), lambda _: None, as_before=True)
    # The lock is usually held by the command that ended this one, which starts or stops the workers itself.
    except Busy:
        say(f"another command is changing the demo. If its workers are missing afterwards, type:  {DEMO}")
    else:
        which_code = "with the code that they had" if demo.app else "without your code"
        say(f"the demo's workers run again, {which_code}. To give them the current code:  {DemoCommand('app')}")


def enter(app: DemoApp) -> None:
    """Change to the project's directory, and select its Django settings as `manage.py` would.

    The processes of the slots inherit both.
    """
    os.chdir(app.source)
    if settings := app_modules.settings_in(app.modules) or app_modules.django_settings(Path()):
        os.environ.setdefault(app_modules.SETTINGS_VARIABLE, settings)


class DevelopmentWorker:
    """Runs the project's tasks, and starts a new `Worker` whenever its files change.

    The process has to call `enter` first. `on_run` gets the offer and the result of each task, and is called on other
    threads.
    """

    def __init__(self, demo: DemoState, app: DemoApp, say: Say, on_run: Callable[[Offer | Result], object]) -> None:
        self._demo = demo
        self._app = app
        self._say = say
        self._on_run = on_run
        self._reader = Reader(demo.worker_settings, None, lenient=False)
        self._threads = ThreadPoolExecutor(WORKERS_MAX, "worker")
        self._workers: dict[Future[None], Worker] = {}  # by the future of the thread that runs each

    def run(self) -> NoReturn:
        """Load the project, and reload it after each edit, until this process is interrupted.

        Running tasks then get the usual time to finish, which a second interrupt cuts short.
        """
        watcher = EditWatcher(self._app)
        pacing = Event()
        try:
            self._reload()
            while True:
                pacing.wait(POLL_SECONDS)
                for ended in [future for future in self._workers if future.done()]:
                    del self._workers[ended]
                    ended.result()  # raises what the worker's thread raised
                if edited_files := watcher.take_edited():
                    for path in edited_files:
                        forget_bytecode(path)
                    others = and_more(len(edited_files) - 1)
                    self._reload(f"reloading: {printable(os.path.relpath(edited_files[0]))}{others} changed")
        finally:
            self._end()

    def _reload(self, reason: str = "") -> None:
        """Replace the worker by one with the current code. If that cannot be loaded, say why and go on without one.

        The previous worker stops taking tasks first, so that a task that is submitted after an edit waits for the new
        code.
        """
        for worker in self._workers.values():
            worker.stop()
        if reason:
            self._say(reason)
        try:
            lines = self._load()
        except RmqclusterError as error:
            tasks.failed_load_marker(self._demo).touch()
            self._say(f"{error}\nnot loaded: tasks wait until you correct that and save a file")
        else:
            tasks.failed_load_marker(self._demo).unlink(missing_ok=True)
            self._say("\n".join(lines))

    def _load(self) -> list[str]:
        """Apply the project's task definitions, start a new worker, and return the lines to print."""
        # Read the definitions in the background, while the new worker's slots import the project.
        definitions_future = self._threads.submit(app_definitions.in_place, self._app, self._say)
        worker = Worker(self._settings(), configured(tasks.broker_settings(self._demo, tasks.WORKERS[0]), None))
        with ExitStack() as undo:
            undo.callback(worker.run)  # callbacks run in reverse, and `run` only closes a worker that was stopped
            undo.callback(worker.stop)
            definitions = definitions_future.result()
            with Tasks(tasks.url(self._demo), by="demo") as client:
                plan = client.plan_deploy(definitions, project_name(Path(self._app.source)))
                client.deploy(plan)
            undo.pop_all()
        self._workers[self._threads.submit(worker.run)] = worker
        task_count = quantity(len(definitions), "task")
        return [*plan.lines(), f"ready: {task_count} of {self._app.source}"]

    def _settings(self) -> WorkerSettings:
        """Return the settings for a new worker, with the project's variables as they are now."""
        demo = self._demo
        app = self._app
        reader = self._reader
        variables = app_env.read(Path(app.env_file)) if app.env_file else {}
        password = demo.secret_file(APP_ROLE).read_text().strip()
        slots = DJANGO_SLOTS if app_modules.SETTINGS_VARIABLE in {**os.environ, **variables} else SLOTS
        return WorkerSettings(
            reader.value(table.WORKER_TIER) if reader.given(table.WORKER_TIER) else "large",
            reader.optional(table.WORKER_SLOTS) or slots,
            tasks.programs(demo),
            RELOAD_DRAIN_SECONDS,
            tuple(app.modules),
            Path(app.secrets) if app.secrets else None,
            environment=app_env.with_database(variables, tasks.app_address(demo), password),
            in_place=True,
            on_run=self._on_run,
        )

    def _end(self) -> None:
        """Stop all workers, give their tasks the drain time to finish, and then end those that still run."""
        drain_seconds = self._reader.value(table.WORKER_DRAIN)
        try:
            for worker in self._workers.values():
                worker.stop()
            self._say(f"stopping: running tasks get up to {drain_seconds:g} s to end")
            wait(self._workers, drain_seconds)
        finally:
            for worker in self._workers.values():
                worker.stop_now()
            wait(self._workers, tasks.STOP_SECONDS)
            self._threads.shutdown(wait=False)
