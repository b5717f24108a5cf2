"""Rotates the demo's secrets.

The new values wait in `secrets/next` while a rollout gives them to the servers and the members. Applications read the
files in `secrets`, so those are replaced last, when the brokers have the new passwords.

A secret is known to `rotate` by its variable, such as REDIS_PASS, and is stored under a file name, such as `redis`.
`values` are always by file name.
"""

import secrets
import shutil
from collections.abc import Collection
from pathlib import Path

from rmqcluster.base.atomic import write_file
from rmqcluster.base.config.load import load
from rmqcluster.base.config.settings import Secret, TlsMode
from rmqcluster.base.text import Say
from rmqcluster.cluster.store.reconfigure import accept_only
from rmqcluster.deploy.demo import layout, services, state, tasks
from rmqcluster.deploy.demo.layout import Owner
from rmqcluster.deploy.demo.state import APP_ROLE, DemoState, NodeState
from rmqcluster.deploy.rollout.model import COOKIE
from rmqcluster.deploy.rollout.rotation import CERTIFICATES, POSTGRES_PASS, REDIS_PASS
from rmqcluster.errors import PlatformUnavailable, StoreUnavailable

POSTGRES_APP_PASS = "POSTGRES_APP_PASS"  # noqa: S105 - the name of a variable
OF_POSTGRES = (POSTGRES_PASS, POSTGRES_APP_PASS)  # PostgreSQL's secrets, which no member uses
# Variable -> file name. The workers share one password, and PostgreSQL uses the scheduler's.
FILES = {
    COOKIE: "cookie",
    REDIS_PASS: "redis",
    POSTGRES_PASS: "scheduler",
    POSTGRES_APP_PASS: APP_ROLE,
    "MQ_ADMIN_PASS": "admin",
    "MQ_SCHEDULER_PASS": "scheduler",
    **{f"MQ_NODE{number}_PASS": "worker" for number in (1, 2, 3)},
    "MQ_APP1_PASS": "application",
    "RMQCLUSTER_HTTP_TOKEN": "http",
}


def variables(demo: DemoState) -> list[str]:
    """Return the variables that can be rotated in this demo, and `certificates` if it uses TLS."""
    existing = [variable for variable, name in FILES.items() if demo.secret_file(name).exists()]
    existing = [variable for variable in existing if demo.tasks or variable not in OF_POSTGRES]
    return existing if demo.tls is TlsMode.OFF else [*existing, CERTIFICATES]


def fresh(names: Collection[str]) -> dict[str, bytes]:
    """Generate a random value for each of these variables that has a file, and return the values by file name."""
    return {FILES[variable]: f"{secrets.token_urlsafe(24)}\n".encode() for variable in names if variable in FILES}


def pending(demo: DemoState) -> dict[str, bytes]:
    """Return the new values that wait in `secrets/next`."""
    return {name: path.read_bytes() for name in state.SECRETS if (path := demo.next_secret_file(name)).exists()}


def keep(demo: DemoState, values: dict[str, bytes], owner: Owner) -> None:
    """Store new values in `secrets/next`."""
    for name, value in values.items():
        layout.make_directory(demo.next_secret_file(name).parent, owner, 0o700)
        _write(demo.next_secret_file(name), value, owner)


def changing(demo: DemoState, node: NodeState, values: dict[str, bytes]) -> list[str]:
    """Return the variables for which this member does not have the new value yet, except those in `OF_POSTGRES`."""
    changed_files = {name for name, value in values.items() if demo.secret_file(name, node).read_bytes() != value}
    return [variable for variable, name in FILES.items() if name in changed_files and variable not in OF_POSTGRES]


def changing_in_postgres(demo: DemoState, values: dict[str, bytes]) -> list[str]:
    """Return PostgreSQL's variables that get a new value, if the demo has PostgreSQL."""
    return [variable for variable in OF_POSTGRES if demo.tasks and FILES[variable] in values]


def install_redis(demo: DemoState, *, keep_old: bool) -> None:
    """Make the running Redis accept the new password, and with `keep_old` the old one too.

    Raises PlatformUnavailable if Redis cannot be reached.
    """
    files = [*([demo.secret_file("redis")] if keep_old else []), demo.next_secret_file("redis")]
    settings = load(state.client_environment(demo.directory), None, role="client")
    try:
        accept_only(settings, [Secret(file.read_text().strip()) for file in files])
    except StoreUnavailable as error:
        raise PlatformUnavailable(str(error)) from error


def install_postgres(demo: DemoState, owner: Owner) -> DemoState:
    """Set the scheduler's new password in PostgreSQL, and start PostgreSQL first if it does not run.

    The restarted scheduler sets the application's password itself. Raises PlatformUnavailable if PostgreSQL cannot be
    reached.
    """
    from rmqcluster.tasks.storage.database import change_password

    demo = tasks.with_postgres(demo, owner)
    try:
        change_password(tasks.url(demo), demo.next_secret_file("scheduler").read_text().strip())
    except StoreUnavailable as error:
        raise PlatformUnavailable(str(error)) from error
    return demo


def publish(demo: DemoState, owner: Owner, say: Say) -> None:
    """Finish a rotation: move the new values into `secrets`, and make Redis forget its old password if that changed.

    If the password of the scheduler, the workers or PostgreSQL's application role has changed, the scheduler and the
    workers are stopped, so that the rollout starts them with the new one.
    """
    values = pending(demo)
    if "redis" in values:
        services.write_redis_configuration(demo, values["redis"].decode().strip(), owner)
    if "application" in values:
        _copy_application_password(demo, owner)
    for name, value in values.items():
        _write(demo.secret_file(name), value, owner)
    if "redis" in values:
        install_redis(demo, keep_old=False)
    if values.keys() & {"scheduler", "worker", APP_ROLE}:
        tasks.stop_clients(demo, say)
    for name in values:
        demo.next_secret_file(name).unlink()


def _copy_application_password(demo: DemoState, owner: Owner) -> None:
    """Give each member its own copy of the password that it was started with, since it is not restarted for a new one.

    Otherwise its next start would mix the new password with its older applications, and the cluster would not know that
    it has superseded this mixture.
    """
    for node in demo.nodes:
        own_copy = demo.files_directory(node) / f"application{state.SECRET_SUFFIX}"
        _write(own_copy, demo.secret_file("application", node).read_bytes(), owner)


def _write(path: Path, value: bytes, owner: Owner) -> None:
    write_file(path, value)
    shutil.chown(path, owner.uid, owner.gid)
