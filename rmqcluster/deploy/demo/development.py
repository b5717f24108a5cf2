"""The development worker: runs a project in place, instead of the demo's workers, and reloads it after an edit.

This process never imports the project; slots do. So a reload is a new `Worker` on a new thread, while the last one
finishes its tasks, and all slots end with this process, however that ends.
"""

import os
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path
from threading import Event
from typing import NoReturn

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
RELOAD_DRAIN_SECONDS = 30 * 86400.0  # a reload ends no task; its own time limit does
WORKERS_MAX = 100  # those of earlier loads that still finish tasks count too
SLOTS, DJANGO_SLOTS = 2, 1  # with SQLite, two tasks that write at once may fail with "database is locked"


@contextmanager
def in_place_of_workers(link: Path, say: Say) -> Iterator[DemoState]:
    """Starts PostgreSQL and the scheduler if need be. Raises Busy, OperationRefused and NotRunning."""
    with ExitStack() as undo:
        with acts.exclusive(link):
            check_ready(demo := state.load(link))
            undo.callback(_bring_workers_back, link, say)
            if tasks.outdated(demo):
                tasks.stop_clients(demo, say)
            demo = tasks.start(tasks.switched_on(demo), layout.find_owner(), say, ["scheduler"], as_before=True)
            tasks.await_app_role(demo)
            tasks.stop_workers(demo, say)
            stopped = dict.fromkeys(tasks.WORKERS, ServiceState(0))  # so that `status` misses them after a kill
            demo = replace(demo, tasks={**demo.tasks, **stopped}, development_worker=myself())
            demo = replace(demo, worker_settings=tasks.worker_settings(demo))  # or `up` would end it to apply them
            tasks.failed_load_marker(demo).unlink(missing_ok=True)
            state.save(demo)
        yield demo


def _bring_workers_back(link: Path, say: Say) -> None:
    try:
        with acts.exclusive(link):
            demo = replace(state.load(link), development_worker=None)
            state.save(demo)
            if not tasks.are_wanted(demo):
                return
            tasks.start(demo, layout.find_owner(), lambda _: None, as_before=True)
    except Busy:  # usually with the command that has ended this one, and that starts or stops them itself
        say(f"another command is changing the demo. If its workers are missing afterwards, type:  {DEMO}")
    else:
        code = "with the code that they had" if demo.app else "without your code"
        say(f"the demo's workers run again, {code}. To give them the current code:  {DemoCommand('app')}")


def enter(app: DemoApp) -> None:
    """Gives this process the directory and the settings that `manage.py` has; the slots inherit them."""
    os.chdir(app.source)
    if settings := app_modules.settings_in(app.modules) or app_modules.django_settings(Path()):
        os.environ.setdefault(app_modules.SETTINGS_VARIABLE, settings)


class DevelopmentWorker:
    """For a process that has entered the project. `on_run` is called on other threads."""

    def __init__(self, demo: DemoState, app: DemoApp, say: Say, on_run: Callable[[Offer | Result], object]) -> None:
        self._demo, self._app, self._say, self._on_run = demo, app, say, on_run
        self._reader = Reader(demo.worker_settings, None, lenient=False)
        self._threads = ThreadPoolExecutor(WORKERS_MAX, "worker")
        self._workers: dict[Future[None], Worker] = {}

    def run(self) -> NoReturn:
        """Until it is interrupted; running tasks then get the usual time to end, or until a second interrupt."""
        watcher, pacing = EditWatcher(self._app), Event()
        try:
            self._reload()
            while True:
                pacing.wait(POLL_SECONDS)
                for ended in [future for future in self._workers if future.done()]:
                    del self._workers[ended]
                    ended.result()
                if edited := watcher.take_edited():
                    for path in edited:
                        forget_bytecode(path)
                    more = f" and {len(edited) - 1} more" if edited[1:] else ""
                    self._reload(f"reloading: {printable(os.path.relpath(edited[0]))}{more} changed")
        finally:
            self._end()

    def _reload(self, reason: str = "") -> None:
        """The last worker stops first, so that a task which is submitted after an edit waits for the new code."""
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
        """Returns what to report."""
        reading = self._threads.submit(app_definitions.in_place, self._app, self._say)  # while the slots import
        worker = Worker(self._settings(), configured(tasks.broker_settings(self._demo, tasks.WORKERS[0]), None))
        with ExitStack() as undo:
            undo.callback(worker.run)  # once it is stopped, that only closes it
            undo.callback(worker.stop)
            definitions = reading.result()
            with Tasks(tasks.url(self._demo), by="demo") as client:
                plan = client.plan_deploy(definitions, project_name(Path(self._app.source)))
                client.deploy(plan)
            undo.pop_all()
        self._workers[self._threads.submit(worker.run)] = worker
        count = f"{len(definitions)} {'task' if len(definitions) == 1 else 'tasks'}"
        return [*plan.lines(), f"ready: {count} of {self._app.source}"]

    def _settings(self) -> WorkerSettings:
        demo, app, reader = self._demo, self._app, self._reader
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
        seconds = self._reader.value(table.WORKER_DRAIN)
        try:
            for worker in self._workers.values():
                worker.stop()
            self._say(f"stopping: running tasks get up to {seconds:g} s to end")
            wait(self._workers, seconds)
        finally:
            for worker in self._workers.values():
                worker.stop_now()
            wait(self._workers, tasks.STOP_SECONDS)
            self._threads.shutdown(wait=False)
