"""Gets the user's functions into the demo: copies, checks, and only then restarts the workers."""

import os
import shutil
import sys
import sysconfig
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from secrets import token_hex
from typing import TYPE_CHECKING

import rmqcluster
from rmqcluster.commands import DEMO, Command
from rmqcluster.config import app_code, app_env, app_files, app_project
from rmqcluster.demo import change, layout, packages, state, tasks, tls, upgrade
from rmqcluster.demo.layout import Owner
from rmqcluster.demo.state import DemoApp, DemoState
from rmqcluster.errors import ConfigurationError, NotRunning, OperationRefused
from rmqcluster.process import programs
from rmqcluster.retry import Retry
from rmqcluster.text import Say, printable, quoted
from rmqcluster.worker.masking import Masker
from rmqcluster.worker.users import USERS, unreadable

if TYPE_CHECKING:
    from rmqcluster.tasks.client import Tasks
    from rmqcluster.tasks.definition import Definition

IMPORT_SECONDS = 120.0
SHOWN_LINES = 30
_READY = """
    select id from worker_extension
    where takes_direct_offers and not draining and functions @> %s::text[] and id <> all(%s::text[])"""
_OTHERS = """
    select name from definition join definition_extension e using (name, version)
    where enabled and nullif(e.content ->> 'function', '') <> all(%s::text[]) order by name"""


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

    Without `secrets` or `env_file`, what was last given for this `source` is read again.
    Raises ConfigurationError, CommandFailed or OperationRefused before anything is changed, and NotRunning.
    """
    if not any(one.is_up for one in demo.nodes):
        raise OperationRefused(f"the demo does not run. Type: {DEMO}")
    if upgrade.lacks_accounts(demo):
        raise OperationRefused(change.TOO_OLD)
    _check_readable(demo)
    tasks.worker_settings(demo)  # a wrong one is refused now
    app = DemoApp(tuple(modules), token_hex(4), str(source.resolve()), str(secrets.resolve()) if secrets else "")
    app = replace(app, env_file=str(env_file.absolute()) if env_file else "")
    if demo.app is not None and demo.app.source == app.source:
        app = replace(app, secrets=app.secrets or demo.app.secrets, env_file=app.env_file or demo.app.env_file)
    try:
        app = _copied(demo, app, say)
        return _switch(demo, app, _definitions(demo, app, say), owner, say, names)
    finally:
        _prune(state.load(demo.directory))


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
    for note in selected.notes:
        say(note)
    return replace(app, packages=_installed(demo, app, code, lines, say))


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


def _definitions(demo: DemoState, app: DemoApp, say: Say) -> list["Definition"]:
    """By another process, which finds modules as a worker will."""
    from rmqcluster.tasks.definition import read

    env_file = str(tasks.env_file_of(demo, app)) if app.env_file else ""
    argv = [sys.executable, "-m", *app_files.print_command(app.modules, env_file)]
    what, code = ", ".join(app.modules), tasks.code(demo, app)
    done = programs.run(argv, IMPORT_SECONDS, env=tasks.environment(demo, app), cwd=code, umask=0o022)
    if done.timed_out:
        raise ConfigurationError(f"importing {what} took more than {IMPORT_SECONDS:g} s. Nothing was changed")
    masker = Masker(app_env.secret_values(app_env.read(Path(env_file))) if env_file else ())
    lines = quoted(masker.clean(done.err).replace(str(code), app.source), SHOWN_LINES)
    if done.code:
        advice = (
            "Nothing was changed. Workers get the directory of --from, the packages of its requirements.txt or "
            "pyproject.toml, and the variables of --env-file"
        )
        raise ConfigurationError(f"{what} cannot be loaded:\n{lines}\n{advice}")
    if lines:  # such as the warning of connections that are left open
        say(f"importing {what} said:\n{lines}")
    definitions, available = read(done.out, what), [path.name for path in tasks.secrets_of(demo, app).iterdir()]
    for task, (name, *_) in app_files.missing_secrets(done.out, available):
        file = f"{app.secrets}/{name}" if app.secrets else f"DIRECTORY/{name}, and give --secrets DIRECTORY"
        raise ConfigurationError(f"{task} needs the secret {name}: write it to {file}. Nothing was changed")
    return definitions


def _switch(
    demo: DemoState, app: DemoApp, definitions: Sequence["Definition"], owner: Owner, say: Say, names: Sequence[str]
) -> DemoState:
    """Definitions change while no worker runs, so that no task meets the code of one and the limits of the other."""
    from rmqcluster.tasks.client import Tasks

    running = [name for name, one in demo.tasks.items() if one.is_up]
    names = [name for name in dict.fromkeys([*names, *running]) if name != "postgres"]
    if not running:
        demo = replace(demo, tasks_size=len(demo.nodes), tasks_tls=tls.use(demo, demo.tls_in_use))
    demo = replace(demo, app=app, tasks_stopped=False)
    (tasks.stop_clients if tasks.outdated(demo) else tasks.stop_workers)(demo, say)
    state.save(demo)
    demo = tasks.start(demo, owner, say, [name for name in names if name not in tasks.WORKERS])
    functions = [one.function for one in definitions]
    with Tasks(tasks.url(demo), by="demo") as client:
        for line in client.differences(definitions):
            say(line)
        client.apply(definitions)
        earlier = [row["id"] for row in client.rows("select id from worker_extension")]
        demo = tasks.start(demo, owner, say, names)
        _await_workers(demo, client, [name for name in names if name in tasks.WORKERS], functions, earlier)
        for name in (row["name"] for row in client.rows(_OTHERS, (functions,))):
            note = f"{name} is in none of these modules: its tasks wait until you add it again or cancel them"
            advice = f"To stop its schedule:  {Command('task definitions disable')} {name}"
            say(f"{note}. {advice}" if client.definition(name).schedule else note)
    say(f"the workers run {', '.join(one.name for one in definitions)}")
    return demo


def _await_workers(demo: DemoState, client: "Tasks", names: list[str], functions: list[str], old: list[str]) -> None:
    def are_ready() -> bool:
        tasks.check_running(demo, names)
        return len(client.rows(_READY, (functions, old))) >= len(names)

    if not Retry(IMPORT_SECONDS, tasks.POLL_SECONDS).until(are_ready):
        raise NotRunning(tasks.with_logs(demo, names, f"the functions are not reported after {IMPORT_SECONDS:g} s"))


def _prune(demo: DemoState) -> None:
    kept = (demo.app.revision, demo.app.packages) if demo.app else ()
    for directory in demo.app_directory().glob("*"):
        if directory.name not in kept:
            shutil.rmtree(directory, ignore_errors=True)
