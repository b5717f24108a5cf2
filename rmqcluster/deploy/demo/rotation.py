"""New secrets for the demo.

They wait in `secrets/next` while servers and members get them. Applications read `secrets`, so that is replaced last,
when the brokers have the new passwords.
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

POSTGRES_APP_PASS = "POSTGRES_APP_PASS"  # noqa: S105 - a name
OF_POSTGRES = (POSTGRES_PASS, POSTGRES_APP_PASS)  # no member has them
FILES = {  # the workers share a password, and PostgreSQL has the scheduler's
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
    """Those that this demo has."""
    found = [one for one, name in FILES.items() if demo.secret_file(name).exists()]
    found = [one for one in found if demo.tasks or one not in OF_POSTGRES]
    return found if demo.tls is TlsMode.OFF else [*found, CERTIFICATES]


def fresh(names: Collection[str]) -> dict[str, bytes]:
    """File name -> a new random value."""
    return {FILES[one]: f"{secrets.token_urlsafe(24)}\n".encode() for one in names if one in FILES}


def pending(demo: DemoState) -> dict[str, bytes]:
    return {name: path.read_bytes() for name in state.SECRETS if (path := demo.next_secret_file(name)).exists()}


def keep(demo: DemoState, values: dict[str, bytes], owner: Owner) -> None:
    for name, value in values.items():
        layout.make_directory(demo.next_secret_file(name).parent, owner, 0o700)
        _write(demo.next_secret_file(name), value, owner)


def changing(demo: DemoState, node: NodeState, values: dict[str, bytes]) -> list[str]:
    """The variables of which this member has another value."""
    names = {name for name, value in values.items() if demo.secret_file(name, node).read_bytes() != value}
    return [one for one, name in FILES.items() if name in names and one not in OF_POSTGRES]


def changing_in_postgres(demo: DemoState, values: dict[str, bytes]) -> list[str]:
    return [one for one in OF_POSTGRES if demo.tasks and FILES[one] in values]


def install_redis(demo: DemoState, *, keep_old: bool) -> None:
    """Raises PlatformUnavailable."""
    files = [*([demo.secret_file("redis")] if keep_old else []), demo.next_secret_file("redis")]
    settings = load(state.client_environment(demo.directory), None, role="client")
    try:
        accept_only(settings, [Secret(one.read_text().strip()) for one in files])
    except StoreUnavailable as error:
        raise PlatformUnavailable(str(error)) from error


def install_postgres(demo: DemoState, owner: Owner) -> DemoState:
    """It is started for this if need be. Raises PlatformUnavailable."""
    from rmqcluster.tasks.storage.database import change_password

    demo = tasks.with_postgres(demo, owner)
    try:
        change_password(tasks.url(demo), demo.next_secret_file("scheduler").read_text().strip())
    except StoreUnavailable as error:
        raise PlatformUnavailable(str(error)) from error
    return demo


def publish(demo: DemoState, owner: Owner, say: Say) -> None:
    """Redis forgets its old password. Schedulers and workers stop, to be started with the new ones."""
    values = pending(demo)
    if "redis" in values:
        services.write_redis_configuration(demo, values["redis"].decode().strip(), owner)
    for name, value in values.items():
        _write(demo.secret_file(name), value, owner)
    if "redis" in values:
        install_redis(demo, keep_old=False)
    if values.keys() & {"scheduler", "worker", APP_ROLE}:
        tasks.stop_clients(demo, say)
    for name in values:
        demo.next_secret_file(name).unlink()


def _write(path: Path, value: bytes, owner: Owner) -> None:
    write_file(path, value)
    shutil.chown(path, owner.uid, owner.gid)
