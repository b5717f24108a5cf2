"""The command `backup-service`, which `up` runs on the cluster's hosts."""

import os
import secrets
import signal
from contextlib import ExitStack, closing, suppress
from functools import partial

import click

from rmqcluster.access.broker_choice import members_cookie
from rmqcluster.access.session import Session
from rmqcluster.backups.deciding.turn import InstanceTurn
from rmqcluster.backups.service.access import BrokerAccess
from rmqcluster.backups.service.copies import VolumeCopies
from rmqcluster.backups.service.loop import BackupService
from rmqcluster.backups.service.maker import PointMaker
from rmqcluster.backups.service.peers import peers_of
from rmqcluster.backups.service.settings import read_settings
from rmqcluster.base.config import table
from rmqcluster.base.config.host_settings import handed_over
from rmqcluster.base.config.sources import Reader
from rmqcluster.base.process.memory import share_heap
from rmqcluster.base.process.notify import ServiceManager
from rmqcluster.base.process.privileges import confine
from rmqcluster.broker.admin.admin_api import as_administrator
from rmqcluster.cli.service_log import start_log
from rmqcluster.deploy.demo import state, tasks
from rmqcluster.deploy.demo.layout import default_directory
from rmqcluster.errors import ExitCode


class _Stopped(BaseException):
    """Ends whatever the service waits for. A point that is cut short needs no cleaning up."""


@click.command()
@click.option("--of-demo", is_flag=True, help="Find the members and the task database in the demo's record.")
def backup_service(of_demo: bool) -> int:
    """Make a restore point at every interval. Any number may run; one works."""
    os.environ.update(handed_over(os.environ))
    settings = read_settings(os.environ)
    access = BrokerAccess(partial(Session, demo=of_demo))
    members_cookie(access.session)
    as_administrator(access.session.settings, "", "make restore points")
    start_log(Reader(os.environ, None, lenient=False))
    share_heap()
    if not of_demo:  # The demo finds its processes by their environment, which this would hide.
        confine()
    database = _demo_database if of_demo else _configured_database
    turn = InstanceTurn(settings.host, secrets.token_hex(16), settings.every_seconds)
    with ExitStack() as stack:
        copies = None
        if settings.is_local and not of_demo:
            peers = peers_of(settings, lambda: access.session)
            copies = stack.enter_context(closing(VolumeCopies(settings, peers, access.needed_stamps)))
        new_maker = partial(PointMaker, settings, access, database, copies.fit_aside if copies else None)
        _run(stack.enter_context(closing(BackupService(settings, access, turn, new_maker, copies=copies))))
    return ExitCode.OK


def _run(service: BackupService) -> None:
    """Run the service until SIGTERM or SIGINT."""
    is_running = True

    def stop(*_: object) -> None:
        nonlocal is_running
        if is_running:  # A second signal must not interrupt the cleaning up.
            is_running = False
            raise _Stopped

    with suppress(_Stopped), closing(ServiceManager(os.environ)) as manager:
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, stop)
        manager.alive("running")
        while is_running:
            seconds = service.step()
            _reap_orphans()
            service.rest(seconds if is_running else 0)


def _reap_orphans() -> None:
    """As PID 1, collect the helpers that each ended Erlang VM leaves behind."""
    with suppress(ChildProcessError):
        while os.getpid() == 1 and os.waitpid(-1, os.WNOHANG)[0]:
            pass


def _demo_database() -> str | None:
    demo = state.load(default_directory())
    return tasks.url(demo) if tasks.are_wanted(demo) else None


def _configured_database() -> str | None:
    reader = Reader(os.environ, None, lenient=False)
    if not (reader.given(table.DATABASE_URL) or reader.given(table.POSTGRES_PASSWORD)):
        return None
    from rmqcluster.tasks.storage.database import configured_database

    return configured_database(os.environ, None)
