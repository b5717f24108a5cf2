"""Starts and stops the demo's backup service, and keeps its settings.

The demo remembers a `BACKUP` setting until `up` is given another value for it. The service finds the members, their
secrets and the task database in the demo's record, so it need not restart when those change.
"""

import os
import sys
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

from rmqcluster import __version__
from rmqcluster.base.atomic import write_file
from rmqcluster.base.commands import DEMO
from rmqcluster.base.config import backup_service, env_file, table
from rmqcluster.base.config.load import load
from rmqcluster.base.config.sources import Reader
from rmqcluster.base.process.procfs import ProcessId
from rmqcluster.broker.erlang import as_json
from rmqcluster.broker.erlang.modules import Modules
from rmqcluster.broker.node.remote import Remote
from rmqcluster.cluster.core.points import POINTS_PARAMETER
from rmqcluster.deploy.backups import sealing
from rmqcluster.deploy.backups.cluster_files import ENV, gather
from rmqcluster.deploy.backups.keys import KEY_FILE, POINTS_KEY_FILE, ensure_keys, find_keys
from rmqcluster.deploy.backups.service_setup import destination_of, is_wanted
from rmqcluster.deploy.demo import layout, proc, services, setups, state, tasks
from rmqcluster.deploy.demo.state import MARKER, DemoState, ServiceState
from rmqcluster.deploy.rollout.model import Companion
from rmqcluster.destinations.destination import BackupDestination
from rmqcluster.destinations.registry import KEY_FILES
from rmqcluster.errors import ConfigurationError

NAME = "backup"
STOP_SECONDS = 8.0
REMOVAL_SECONDS = 30.0
OF_NEW_DEMO = {table.BACKUP.name: "1"}
_STARTED_WITH = "started.env"  # the settings of the running service
# Starts its arguments again whenever they end. Both get the signal that stops the service.
_RESTARTING = 'while :; do "$@"; sleep 2; done'
_FORGET_RECORD = Modules("rmqcluster_parameters").call("set", as_json(POINTS_PARAMETER), "<<>>")
Values = Mapping[str, str]  # by the variable's name; "" means that it is not set


def directory(demo: DemoState) -> Path:
    return demo.directory / NAME


def volume(demo: DemoState) -> Path:
    """Return the directory that gets the points unless BACKUP_TO is set."""
    return directory(demo) / "points"


def requested(environ: Mapping[str, str]) -> dict[str, str]:
    """Return those of the service's settings that `environ` mentions. Raises ConfigurationError."""
    reader = Reader(environ, None, lenient=False)
    values = {}
    for setting in (setting for setting in table.BACKUP_SETTINGS if environ.keys() & setting.names):
        value = reader.optional(setting)
        values[setting.name] = str(value or "") if setting.secret else environ[setting.name]
    if reader.problems:
        raise ConfigurationError("\n".join(reader.problems))
    return values | {name: str(Path(values[name]).expanduser().absolute()) for name in KEY_FILES if values.get(name)}


def stored(demo: DemoState, name: str = ENV) -> dict[str, str]:
    """Return the settings that the demo remembers."""
    file = directory(demo) / name
    return env_file.parse(file.read_bytes(), str(file)).values if file.exists() else {}


def wanted(before: Values, changes: Values) -> dict[str, str]:
    """Return the settings with these changes. Raises ConfigurationError if the service could not start with them."""
    values = {name: value for name, value in {**before, **changes}.items() if value}
    if is_wanted(values):
        destination_of(Path(), values)
    return values


def offers(values: Values) -> tuple[str, ...]:
    """Return the offer of the service, unless the user has decided."""
    if table.BACKUP.name in values or is_wanted(values):
        return ()
    return (f"A new demo makes a restore point every minute. BACKUP=0 declines that. To have it:  BACKUP=1 {DEMO}",)


def store(demo: DemoState, values: Values) -> None:
    """Remember the settings, for the next start of the service."""
    if values != stored(demo):
        directory(demo).mkdir(0o700, exist_ok=True)
        write_file(directory(demo) / ENV, env_file.with_values(b"", ENV, values))


def destination(demo: DemoState) -> BackupDestination | None:
    """Return the destination in BACKUP_TO, if there is one. Raises ConfigurationError."""
    return destination_of(demo.directory, stored(demo))


def companions(demo: DemoState, values: Values) -> list[Companion]:
    """Return a list with the service if it has to be started, restarted or removed, and otherwise an empty one."""
    if not is_wanted(values):
        return [Companion(NAME, ("no longer wanted",), wanted=False)] if demo.backup else []
    if demo.backup is None or not demo.backup.is_up:
        return [Companion(NAME, ("not running",))]
    lines = state.release_differences(demo.backup)
    lines += ["its settings have changed"] if stored(demo, _STARTED_WITH) != values else []
    return [Companion(NAME, tuple(lines))] if lines else []


def start(demo: DemoState) -> DemoState:
    """Start or restart the service with the stored settings, and save the record. Its keys are created if need be.

    Like the supervisors, it runs as the current user.
    """
    stop(demo)
    values = stored(demo)
    ensure_keys(demo.directory)
    volume(demo).mkdir(0o700, exist_ok=True)
    _seal(demo)
    environment = tasks.environment(demo, None) | values
    environment |= {
        MARKER: demo.marker(NAME).partition("=")[2],
        layout.DIRECTORY_VARIABLE: str(demo.directory),
        "TMPDIR": str(directory(demo)),  # A killed service leaves a copy of the cookie there.
        f"{backup_service.IDENTITY.name}_FILE": str(demo.directory / POINTS_KEY_FILE),
        backup_service.SEALED_DIRECTORY.name: str(_sealed_file(demo)),
        backup_service.VOLUME.name: str(volume(demo)),
    }
    argv = ["/bin/sh", "-c", _RESTARTING, NAME, sys.executable, "-m", "rmqcluster", "backup-service", "--of-demo"]
    log = demo.directory / f"{NAME}.log"
    log.touch(0o640)
    process = services.spawn(argv, environment, log, demo.directory, None)
    demo = replace(demo, backup=ServiceState(0, process, __version__))
    state.save(demo)
    write_file(directory(demo) / _STARTED_WITH, (directory(demo) / ENV).read_bytes())
    return demo


def refresh(demo: DemoState) -> None:
    """Give a running service the demo's files as they are now."""
    if demo.backup is not None:
        _seal(demo)


def processes(demo: DemoState) -> list[ProcessId]:
    """Return the service's processes, with the shell that restarts it."""
    return proc.marked(demo.marker(NAME))


def stop(demo: DemoState) -> None:
    proc.end(processes(demo), term_seconds=STOP_SECONDS)
    proc.end(processes(demo), term_seconds=0)  # The shell may just have started it again.


def remove(demo: DemoState) -> DemoState:
    """Stop the service for good, and keep its points. Raises CommandFailed if the brokers cannot be told."""
    stop(demo)
    settings = load(state.client_environment(demo.directory), None, role="client")
    remote = Remote(settings, os.environ, [settings.cookie])
    remote.read(settings.node, settings.cookie, _FORGET_RECORD, REMOVAL_SECONDS)
    return replace(demo, backup=None)


def closing_lines(demo: DemoState) -> list[str]:
    """Return what `up` says in the end about restore points."""
    values = stored(demo)
    if not is_wanted(values):
        return []
    if (place := destination(demo)) is None:
        return ["Restore points stay in the demo, so its loss is not covered: set BACKUP_TO."]
    return [f"Restore points go to {place}. Keep their key elsewhere:  {demo.directory / KEY_FILE}"]


def _sealed_file(demo: DemoState) -> Path:
    return directory(demo) / "directory.age"


def _seal(demo: DemoState) -> None:
    """Seal the user's files, the secrets and the certificates, unless they are unchanged."""
    keys = find_keys(demo.directory)
    if keys is None:
        return
    paths = [*setups.wanted_files(demo), "secrets", "tls", "pki"]
    files = gather(demo.directory, directory(demo) / ENV, keys.points, paths=paths)
    fingerprint = sealing.fingerprint(files, keys).encode()
    fingerprint_file = _sealed_file(demo).with_suffix(".fingerprint")
    if not (_sealed_file(demo).exists() and fingerprint_file.exists() and fingerprint_file.read_bytes() == fingerprint):
        write_file(_sealed_file(demo), sealing.seal(files, keys))
        write_file(fingerprint_file, fingerprint)
