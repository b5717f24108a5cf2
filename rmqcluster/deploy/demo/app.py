"""Gets the user's functions into the demo: copies, checks, and only then restarts the workers."""

import os
import shutil
import sys
import sysconfig
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from secrets import token_hex
from typing import TYPE_CHECKING

import rmqcluster
from rmqcluster.base.commands import DEMO, DemoCommand
from rmqcluster.base.retry import Retry
from rmqcluster.base.text import Say, printable
from rmqcluster.deploy.demo import app_definitions, change, layout, packages, state, tasks, upgrade
from rmqcluster.deploy.demo.app_definitions import IMPORT_SECONDS
from rmqcluster.deploy.demo.layout import Owner
from rmqcluster.deploy.demo.state import DemoApp, DemoState
from rmqcluster.errors import ConfigurationError, NotRunning, OperationRefused, RmqclusterError
from rmqcluster.tasks.application import app_code, app_env, app_files, app_modules, app_project
from rmqcluster.tasks.project_name import project_name
from rmqcluster.tasks.worker.users import USERS, unreadable

if TYPE_CHECKING:
    from rmqcluster.tasks.client import Tasks
    from rmqcluster.tasks.definition import Definition

SQLITE_SUFFIXES, SQLITE_HEADER = (".db", ".sqlite", ".sqlite3"), b"SQLite format 3\0"
_READY = """
    select id from worker_extension
    where takes_direct_offers and not draining and functions @> %s::text[] and id <> all(%s::text[])"""


def deploy(
    demo: DemoState,
    owner: Owner,
    say: Say,
    modules: Sequence[str],
    source: Path,
    secrets: Path | None = None,
    names: Sequence[str] = ("scheduler", *tasks.WORKERS),
    env_file: Path | None = None,
) -> DemoState:
    """Returns when `names` run, the definitions are applied and the workers have reported the functions.

    See `requested_app` for what may be left out. Raises WrongArgument, ConfigurationError, CommandFailed or
    OperationRefused before anything is changed. After a later error, such as NotRunning, the earlier code runs again.
    """
    app = requested_app(demo.app, modules, source, secrets, env_file)
    check_ready(demo)
    _check_readable(demo)
    if not modules:
        say(f"Django's settings: {app_modules.settings_in(app.modules)}")
    try:
        app = _copied(demo, app, say)
        return _switch(demo, app, app_definitions.of_copy(demo, app, say), owner, say, names)
    finally:
        _prune(state.load(demo.directory))


def requested_app(
    earlier: DemoApp | None, modules: Sequence[str], source: Path, secrets: Path | None, env_file: Path | None
) -> DemoApp:
    """Without `modules`, Django's installed apps; without `secrets` or `env_file`, the earlier ones of this `source`.

    Raises WrongArgument and ConfigurationError.
    """
    app = DemoApp((), token_hex(4), str(source.resolve()), str(secrets.resolve()) if secrets else "")
    app = replace(app, env_file=str(env_file.absolute()) if env_file else "")
    if earlier is not None and earlier.source == app.source:
        app = replace(app, secrets=app.secrets or earlier.secrets, env_file=app.env_file or earlier.env_file)
    variables = app_env.read(Path(app.env_file)) if app.env_file else {}
    return replace(app, modules=app_modules.chosen(modules, source, variables, os.environ))


def check_ready(demo: DemoState) -> None:
    """For other workers than it has. Raises OperationRefused, and ConfigurationError for a wrong setting of theirs."""
    if not any(node.is_up for node in demo.nodes):
        raise OperationRefused(f"the demo does not run. Type: {DEMO}")
    if upgrade.lacks_accounts(demo):
        raise OperationRefused(change.TOO_OLD)
    for process in tasks.development_workers(demo):
        raise OperationRefused(f"a development worker runs on this demo (pid {process.pid}). End it first, with Ctrl-C")
    tasks.worker_settings(demo)


def _check_readable(demo: DemoState) -> None:
    """Root could import the modules, and its workers would then exit."""
    places = [*map(Path, (sys.executable, sysconfig.get_path("stdlib"), *rmqcluster.__path__)), demo.directory]
    if os.geteuid() == 0 and (closed := unreadable(places, USERS[0])):
        raise OperationRefused(
            f"root's workers run functions as other users, who cannot read {', '.join(map(str, closed))}. "
            "Run the demo as an ordinary user, or install Python and rmqcluster in a place like /opt"
        )


def _copied(demo: DemoState, app: DemoApp, say: Say) -> DemoApp:
    """Into a new revision, beside the one that runs."""
    source, me = Path(app.source), Owner(None, os.geteuid(), os.getegid())
    if app.secrets:
        app_files.check_apart(source, Path(app.secrets))
    excluded = [demo.directory, source / "rmqcluster", *(Path(path) for path in (app.secrets, app.env_file) if path)]
    selected, lines = app_code.select(source, app.modules, excluded), app_files.requirements(source)
    code = selected.files
    values = app_files.secrets(Path(app.secrets)) if app.secrets else {}
    # Only root's workers run tasks as other users.
    place = layout.make_directory(demo.app_directory(), me, 0o755 if me.uid == 0 else 0o700)
    layout.make_directory(place / app.revision, me)
    if app.env_file:
        app_env.check_left_out(Path(app.env_file), source, code)
        layout.write(tasks.env_file_of(demo, app), app_env.content_of(Path(app.env_file)), me, 0o600)
    closed = layout.make_directory(tasks.secrets_of(demo, app), me, 0o700)
    for name, value in values.items():
        layout.write(closed / name, value, me, 0o600)
    copy = layout.make_directory(tasks.code(demo, app), me)
    for directory in sorted({parent for file in code for parent in file.parents}):
        layout.make_directory(copy / directory, me)
    for file in code:
        try:
            shutil.copyfile(source / file, copy / file)
        except OSError as error:
            raise ConfigurationError(f"{printable(str(source / file))} cannot be copied: {error.strerror}") from None
        (copy / file).chmod(0o755 if os.access(source / file, os.X_OK) else 0o644)
    say(printable(f"copied from {source}: {len(code)} files; secrets: {', '.join(values) or 'none'}"))
    for note in (*selected.notes, *_sqlite_warnings(source, code)):
        say(note)
    return replace(app, packages=_installed(demo, app, code, lines, say))


def _sqlite_warnings(source: Path, code: Sequence[Path]) -> Iterator[str]:
    """Also for one that is left out, as the .dockerignore of many Django projects does."""
    for path in sorted({*code, *(Path(entry.name) for entry in source.iterdir())}):
        if path.suffix in SQLITE_SUFFIXES and _is_sqlite(source / path):
            fate = "get a copy, which your application does not share" if path in code else "do not get it"
            yield (
                f"warning: {printable(str(path))} is a SQLite database, and the workers {fate}. "
                f"If tasks use it, run the development worker instead:  {DemoCommand('dev')}"
            )


def _is_sqlite(path: Path) -> bool:
    with suppress(OSError):
        if path.is_file():
            with path.open("rb") as file:
                return file.read(len(SQLITE_HEADER)) == SQLITE_HEADER
    return False


def _installed(demo: DemoState, app: DemoApp, code: Sequence[Path], lines: Sequence[str], say: Say) -> str:
    """The project, from the copy; returns the name of the directory with the packages that it needs."""
    source, copy, target, more = Path(app.source), tasks.code(demo, app), tasks.project(demo, app), []
    if pyproject := app_project.read(source, code, app.modules, lines, say):
        metadata = app_project.metadata_of_build(
            pyproject, partial(packages.build, target, copy, lines, source, say), say
        )
        if metadata is None and pyproject.is_in_src:
            target.symlink_to(copy / app_project.SOURCES)
        more = app_project.dependencies(pyproject, metadata, say)
    provide = partial(packages.provide, demo.app_directory(), source=source, revision=app.revision, say=say)
    return app_project.install(pyproject, lines, more, provide, say)


def _switch(
    demo: DemoState, app: DemoApp, definitions: Sequence["Definition"], owner: Owner, say: Say, names: Sequence[str]
) -> DemoState:
    """Definitions change while no worker runs, so that no task meets the code of one and the limits of the other."""
    from rmqcluster.deploy.demo import stored_definitions
    from rmqcluster.tasks.client import Tasks

    running = [name for name, one in demo.tasks.items() if one.is_up]
    names = [name for name in dict.fromkeys([*names, *running]) if name != "postgres"]
    before = demo = tasks.start(tasks.switched_on(demo), owner, say, (), as_before=True)  # PostgreSQL
    with Tasks(tasks.url(demo), by="demo") as client, ExitStack() as undo:
        plan = client.plan_deploy(definitions, project_name(Path(app.source)))
        undo_definitions = ExitStack()
        demo = replace(demo, app=app)
        stop = tasks.stop_clients if tasks.outdated(demo) else tasks.stop_workers
        undo.callback(_go_back, before, undo_definitions.close, client, owner, say, names)
        stop(demo, say)
        state.save(demo)
        demo = tasks.start(demo, owner, say, [name for name in names if name not in tasks.WORKERS])
        stored = stored_definitions.read(client)  # only now, as stopping the workers may take long
        undo_definitions.callback(stored_definitions.restore, client, tasks.url(demo), plan, stored, say)
        client.deploy(plan)
        for line in plan.lines():
            say(line)
        demo = _start_workers(demo, client, definitions, owner, say, names)
        undo.pop_all()
    for note in stored_definitions.notes_on_missing_code(plan, stored):
        say(note)
    say(f"the workers run {', '.join(one.name for one in definitions)}")
    return demo


def _go_back(
    before: DemoState,
    restore_definitions: Callable[[], None],
    client: "Tasks",
    owner: Owner,
    say: Say,
    names: Sequence[str],
) -> None:
    """Reports its own errors, so that they do not hide the first. The workers start whatever else fails."""
    say("the deploy did not finish, so the workers go back to what they had")
    demo = replace(state.load(before.directory), app=before.app, worker_settings=before.worker_settings)
    tasks.stop_workers(demo, say)
    state.save(demo)
    try:
        restore_definitions()
    except RmqclusterError as error:
        say(f"the earlier definitions could not be applied again: {error}")
    finally:
        try:
            _start_workers(demo, client, (), owner, say, names)
        except RmqclusterError as error:
            say(f"the workers could not be started again: {error}\nCorrect that, and type:  {DEMO}")


def _start_workers(
    demo: DemoState, client: "Tasks", definitions: Sequence["Definition"], owner: Owner, say: Say, names: Sequence[str]
) -> DemoState:
    """Returns when they have reported these functions. Raises NotRunning."""
    demo = tasks.start(demo, owner, say, (), as_before=True)  # PostgreSQL may be what has failed
    earlier = [row["id"] for row in client.rows("select id from worker_extension")]
    demo = tasks.start(demo, owner, say, names, as_before=True)
    workers = [name for name in names if name in tasks.WORKERS]
    functions = [definition.function for definition in definitions]

    def are_ready() -> bool:
        tasks.check_running(demo, workers)
        return len(client.rows(_READY, (functions, earlier))) >= len(workers)

    if not Retry(IMPORT_SECONDS, tasks.POLL_SECONDS).until(are_ready):
        raise NotRunning(tasks.with_logs(demo, workers, f"the functions are not reported after {IMPORT_SECONDS:g} s"))
    return demo


def _prune(demo: DemoState) -> None:
    kept = (demo.app.revision, demo.app.packages) if demo.app else ()
    for directory in demo.app_directory().glob("*"):
        if directory.name not in kept:
            shutil.rmtree(directory, ignore_errors=True)
