"""Deploys the user's project to the demo's workers, so that they can run its functions as tasks.

The project is copied into a new directory, a *revision*, and checked there. Only then are the workers restarted.
*Definitions* here are those of tasks, such as their limits and schedules, which are stored in PostgreSQL.
"""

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
from rmqcluster.tasks.application import app_code, app_env, app_files, app_modules, app_packages, app_project
from rmqcluster.tasks.project_name import project_name
from rmqcluster.tasks.worker.users import USERS, unreadable

if TYPE_CHECKING:
    from rmqcluster.tasks.client import Tasks
    from rmqcluster.tasks.definition import Definition

# Stored format: a revision without this file is from 0.18.2 or before, and may hold databases and what git ignores.
FOLLOWS_GIT = "follows-git"
SQLITE_SUFFIXES = (".db", ".sqlite", ".sqlite3")
SQLITE_HEADER = b"SQLite format 3\0"
# Selects the ready workers that have all the functions in the first parameter, except those whose id is in the second.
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
    """Deploy the project in `source`, and wait until the workers have reported its functions.

    By then the definitions are applied, and the services in `names` run. `requested_app` says which arguments may be
    left out.

    Raises WrongArgument, ConfigurationError, CommandFailed or OperationRefused before anything is changed. After a
    later error, such as NotRunning, `_go_back` tries to restart the workers with the earlier code.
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
    """Describe the project that the arguments ask for, under a new revision.

    Without `modules`, Django's installed apps are used. Without `secrets` or `env_file`, those of the `earlier` deploy
    are kept, if it had the same `source`. Raises WrongArgument or ConfigurationError if the modules or the variables
    cannot be determined.
    """
    app = DemoApp((), token_hex(4), str(source.resolve()), str(secrets.resolve()) if secrets else "")
    app = replace(app, env_file=str(env_file.absolute()) if env_file else "")
    if earlier is not None and earlier.source == app.source:
        app = replace(app, secrets=app.secrets or earlier.secrets, env_file=app.env_file or earlier.env_file)
    variables = app_env.read(Path(app.env_file)) if app.env_file else {}
    return replace(app, modules=app_modules.chosen(modules, source, variables, os.environ))


def check_ready(demo: DemoState) -> None:
    """Check that the demo's workers can be replaced now.

    Raises OperationRefused if no member runs, or if the demo is too old for tasks or has a development worker. Raises
    ConfigurationError if a setting for the workers is invalid.
    """
    if not any(node.is_up for node in demo.nodes):
        raise OperationRefused(f"the demo does not run. Type: {DEMO}")
    if upgrade.lacks_accounts(demo):
        raise OperationRefused(change.TOO_OLD)
    for process in tasks.development_workers(demo):
        raise OperationRefused(f"a development worker runs on this demo (pid {process.pid}). End it first, with Ctrl-C")
    tasks.worker_settings(demo)  # called only to validate them


def _check_readable(demo: DemoState) -> None:
    """Raise OperationRefused if root's tasks, which run as other users, cannot read Python, rmqcluster or the demo.

    Otherwise root could import the modules during the check, and the workers would then exit.
    """
    needed_paths = [*map(Path, (sys.executable, sysconfig.get_path("stdlib"), *rmqcluster.__path__)), demo.directory]
    if os.geteuid() == 0 and (unreadable_paths := unreadable(needed_paths, USERS[0])):
        raise OperationRefused(
            f"root's workers run functions as other users, who cannot read {', '.join(map(str, unreadable_paths))}. "
            "Run the demo as an ordinary user, or install Python and rmqcluster in a place like /opt"
        )


def _copied(demo: DemoState, app: DemoApp, say: Say) -> DemoApp:
    """Copy the project's code, secrets and variables into its new revision, and install its requirements.

    The revision that runs stays as it is. Return `app` with the name of its packages' directory.
    """
    source = Path(app.source)
    current_user = Owner(None, os.geteuid(), os.getegid())
    if app.secrets:
        app_files.check_apart(source, Path(app.secrets))
    excluded = [demo.directory, source / "rmqcluster", *(Path(path) for path in (app.secrets, app.env_file) if path)]
    selection = app_code.select(source, app.modules, excluded)
    app_code.check_nothing_lost(source, selection, _unfiltered_files(demo, app))
    requirements = app_files.requirements(source)
    code_files = selection.files
    secret_values = app_files.secrets(Path(app.secrets)) if app.secrets else {}
    # Other users need access only if the workers run as root, because only then do tasks run as other users.
    app_directory = layout.make_directory(demo.app_directory(), current_user, 0o755 if current_user.uid == 0 else 0o700)
    (layout.make_directory(app_directory / app.revision, current_user) / FOLLOWS_GIT).touch()
    if app.env_file:
        app_env.check_left_out(Path(app.env_file), source, code_files)
        layout.write(tasks.env_file_of(demo, app), app_env.content_of(Path(app.env_file)), current_user, 0o600)
    secrets_directory = layout.make_directory(tasks.secrets_of(demo, app), current_user, 0o700)
    for name, value in secret_values.items():
        layout.write(secrets_directory / name, value, current_user, 0o600)
    code_directory = layout.make_directory(tasks.code(demo, app), current_user)
    for directory in sorted({parent for file in code_files for parent in file.parents}):
        layout.make_directory(code_directory / directory, current_user)
    for file in code_files:
        try:
            shutil.copyfile(source / file, code_directory / file)
        except OSError as error:
            raise ConfigurationError(f"{printable(str(source / file))} cannot be copied: {error.strerror}") from None
        (code_directory / file).chmod(0o755 if os.access(source / file, os.X_OK) else 0o644)
    say(printable(f"copied from {source}: {len(code_files)} files; secrets: {', '.join(secret_values) or 'none'}"))
    for note in (*selection.notes, *_sqlite_warnings(source, code_files)):
        say(note)
    return replace(app, packages=_installed(demo, app, requirements, say))


def _unfiltered_files(demo: DemoState, app: DemoApp) -> list[str]:
    """Return the workers' files, if 0.18.2 has deployed them from the same directory as `app`."""
    earlier = demo.app
    if earlier is None or earlier.source != app.source:
        return []
    if (demo.app_directory() / earlier.revision / FOLLOWS_GIT).exists():
        return []
    code = tasks.code(demo, earlier)
    return [str(path.relative_to(code)) for path in code.rglob("*")]


def _sqlite_warnings(source: Path, code: Sequence[Path]) -> Iterator[str]:
    """Yield a warning for each SQLite database among the copied files, `code`, because the workers do not share it.

    A database at the top of `source` gets one even if it is not copied, since a Django project's tasks then find no
    tables. Only files with one of the `SQLITE_SUFFIXES` are examined.
    """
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


def _installed(demo: DemoState, app: DemoApp, requirements: Sequence[str], say: Say) -> str:
    """Install the copied project and its requirements, and return the name of the directory with the packages."""
    source = Path(app.source)
    code_directory = tasks.code(demo, app)
    project_directory = tasks.project(demo, app)
    lock = app_packages.lock_file(source, requirements)
    metadata = None
    if pyproject := app_project.read(source, app.modules, requirements, is_locked=lock is not None):
        metadata = app_project.metadata_of_build(
            pyproject, partial(packages.build, project_directory, code_directory, requirements, source, say), say
        )
        if metadata is None and pyproject.is_in_src:
            project_directory.symlink_to(code_directory / app_project.SOURCES)
    installation = app_packages.plan(source, lock, requirements, pyproject, metadata)
    return packages.provide(demo.app_directory(), installation, source, code_directory, app.revision, say)


def _switch(
    demo: DemoState, app: DemoApp, definitions: Sequence["Definition"], owner: Owner, say: Say, names: Sequence[str]
) -> DemoState:
    """Stop the workers, apply the definitions, and start the workers with the new code. Undo that after an error.

    The definitions change while no worker runs, so that no task gets the code of one revision and the limits of the
    other. The scheduler is restarted too if `tasks.outdated` finds another change, such as a new setting or release.
    """
    from rmqcluster.deploy.demo import stored_definitions
    from rmqcluster.tasks.client import Tasks

    running = [name for name, service in demo.tasks.items() if service.is_up]
    names = [name for name in dict.fromkeys([*names, *running]) if name != "postgres"]
    before = demo = tasks.start(tasks.switched_on(demo), owner, say, (), as_before=True)  # starts only PostgreSQL
    with Tasks(tasks.url(demo), by="demo") as client, ExitStack() as undo:
        plan = client.plan_deploy(definitions, project_name(Path(app.source)))
        undo_definitions = ExitStack()
        demo = replace(demo, app=app)
        stop = tasks.stop_clients if tasks.outdated(demo) else tasks.stop_workers
        undo.callback(_go_back, before, undo_definitions.close, client, owner, say, names)
        stop(demo, say)
        state.save(demo)
        demo = tasks.start(demo, owner, say, [name for name in names if name not in tasks.WORKERS])
        stored = stored_definitions.read(client)  # read this late, because stopping the workers may take long
        undo_definitions.callback(stored_definitions.restore, client, tasks.url(demo), plan, stored, say)
        client.deploy(plan)
        for line in plan.lines():
            say(line)
        demo = _start_workers(demo, client, definitions, owner, say, names)
        undo.pop_all()
    for note in stored_definitions.notes_on_missing_code(plan, stored):
        say(note)
    say(f"the workers run {', '.join(definition.name for definition in definitions)}")
    return demo


def _go_back(
    before: DemoState,
    restore_definitions: Callable[[], None],
    client: "Tasks",
    owner: Owner,
    say: Say,
    names: Sequence[str],
) -> None:
    """Undo a failed deploy: restore the definitions, and restart the workers with the earlier code.

    An RmqclusterError from restoring or from starting is printed instead of raised, so that it does not hide the
    original error. The workers are started even if the definitions cannot be restored.
    """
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
    """Start the services in `names`, and wait until the new workers report these definitions' functions.

    Raises NotRunning if a worker exits, or does not report them in time.
    """
    demo = tasks.start(demo, owner, say, (), as_before=True)  # start PostgreSQL first, in case it is what has failed
    earlier_worker_ids = [row["id"] for row in client.rows("select id from worker_extension")]
    demo = tasks.start(demo, owner, say, names, as_before=True)
    workers = [name for name in names if name in tasks.WORKERS]
    functions = [definition.function for definition in definitions]

    def are_ready() -> bool:
        tasks.check_running(demo, workers)
        return len(client.rows(_READY, (functions, earlier_worker_ids))) >= len(workers)

    if not Retry(IMPORT_SECONDS, tasks.POLL_SECONDS).until(are_ready):
        raise NotRunning(tasks.with_logs(demo, workers, f"the functions are not reported after {IMPORT_SECONDS:g} s"))
    return demo


def _prune(demo: DemoState) -> None:
    """Delete the revisions and package directories that the deployed project does not use."""
    kept = (demo.app.revision, demo.app.packages) if demo.app else ()
    for directory in demo.app_directory().glob("*"):
        if directory.name not in kept:
            shutil.rmtree(directory, ignore_errors=True)
