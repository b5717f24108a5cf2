"""The `doctor` command, which checks settings, Redis, the members and more, and says how to fix what is wrong.

The checks are in the `doctor_*` modules of `operate`. This module runs them and prints their findings.
"""

import os
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING

import click

from rmqcluster.access.broker_choice import ask_a_broker
from rmqcluster.base.broker_statistics import read_despite_statistics
from rmqcluster.base.commands import STATUS, Advice, Here, from_member
from rmqcluster.base.config import env_file, files
from rmqcluster.base.config.applications import received, with_applications
from rmqcluster.base.steps import split_steps, step_lines
from rmqcluster.broker.admin.logins import administrator_logins
from rmqcluster.cli.forwarding import command_line
from rmqcluster.cli.session import Session, command_options
from rmqcluster.cli.terminal import echo_json, ended_in_order, fitted, say
from rmqcluster.cli.watch.reading import ManagerFacts, manager_options, read_everything
from rmqcluster.cluster.core.model import StoreView
from rmqcluster.cluster.status.model import Verdict
from rmqcluster.errors import BrokerUnavailable, ConfigurationError, ExitCode, StoreUnavailable
from rmqcluster.operate import doctor_checks
from rmqcluster.operate.doctor_brokers import USER_LIMITS, connection_limits, federation_links, logins, management_api
from rmqcluster.operate.doctor_checks import Finding, Level
from rmqcluster.operate.doctor_policies import dead_letter_strategies, queue_policies
from rmqcluster.operate.doctor_queues import QUEUES, delivery_limits
from rmqcluster.operate.doctor_run import SECONDS_VARIABLE, Check, as_they_come

if TYPE_CHECKING:
    from rmqcluster.operate.targets.stack import StackTarget

READ_SECONDS = 10.0
CUT_OFF_SECONDS = 15.0  # for all checks, unless this host reaches Redis and a cluster that serves
CONNECTED_SECONDS = 300.0  # the lists of a large cluster take their time


def _doctor_of_stack(
    target: "StackTarget", connect: bool, account: str | None, at: str | None, as_json: bool, **_: object
) -> int:
    """Check what only a manager can, and then run `doctor` inside the stack. Return the exit code."""
    from rmqcluster.cli.watch.stack_doctor import ManagerChecks
    from rmqcluster.deploy.swarm.facts import EngineUnavailable

    _check_usage(connect, account, at)
    try:
        with ended_in_order():
            manager = ManagerChecks(target)
            if not (findings := manager.run()):
                return manager.forward(command_line(click.get_current_context()), account)
    except EngineUnavailable as error:
        fix = Advice("see where its services run: ", STATUS, written_for=Here.shell)
        findings = [Finding("stack", Level.WRONG, str(error), fix)]
    _print(findings, as_json)
    return int(ExitCode.DEGRADED)


@click.command()
@click.option("--connect", is_flag=True, help="Also send a message through a broker and back.")
@click.option(
    "--account",
    metavar="NAME",
    help="With --connect, log in with this account, which has to be one of those configured here.",
)
@click.option(
    "--at", metavar="HOST:PORT", help="With --connect, connect to this broker. The default is this member's broker."
)
@click.option(
    "--applications",
    type=click.Path(path_type=Path),
    hidden=True,
    help="Read the applications' accounts from this file. A manager passes it, since a member may have older ones.",
)
@manager_options
@command_options(on_stack=_doctor_of_stack)
def doctor(
    session: Session,
    manager: ManagerFacts,
    connect: bool,
    account: str | None,
    at: str | None,
    as_json: bool,
    applications: Path | None = None,
) -> int:
    """Check settings, Redis, DNS, cookie, ports, clock and versions.

    Exits 1 if something is wrong, and 78 if the settings are invalid.
    """
    _check_usage(connect, account, at)
    survey = _ClusterChecks(session, manager)
    try:
        checks = survey.by_topic()
        if connect:
            settings = session.settings
            if applications:
                accounts, _ = received(files.read_bytes(applications, env_file.BYTES_MAX))
                settings = with_applications(settings, accounts)
            checks["client"] = partial(doctor_checks.client, settings, account, at)
        findings = _print(map(_for_this_shell, as_they_come(checks, lambda: survey.seconds)), as_json)
    except ConfigurationError as error:
        fix = "correct the variable in the environment or .env"
        findings = [Finding("configuration", Level.WRONG, line, fix) for line in str(error).splitlines()]
        _print(map(_for_this_shell, findings), as_json)
        return int(ExitCode.CONFIGURATION)
    is_wrong = any(finding.level is Level.WRONG for finding in findings)
    return int(ExitCode.DEGRADED if is_wrong else ExitCode.OK)


def _for_this_shell(finding: Finding) -> Finding:
    """Rewrite the commands in a finding, so that the operator can paste them into this shell."""
    fix = Advice(finding.fix, written_for=Here.shell) if isinstance(finding.fix, Advice) else from_member(finding.fix)
    return replace(finding, fix=fix, found=from_member(finding.found))


def _check_usage(connect: bool, account: str | None, at: str | None) -> None:
    if not connect and (account or at):
        raise click.UsageError("--account and --at go with --connect")


def _print(findings: Iterable[Finding], as_json: bool) -> list[Finding]:
    """Print each finding as it comes, or all of them as one JSON document. Return them."""
    printed = []
    for finding in findings:
        printed.append(finding)
        if not as_json:
            say(fitted(_line(finding)))
    if as_json:
        echo_json(
            [
                {"about": finding.about, "level": finding.level, "found": finding.found, "mend": finding.fix}
                for finding in printed
            ]
        )
    return printed


class _ClusterChecks:
    """The checks of one run, and the `seconds` that they may take together."""

    def __init__(self, session: Session, manager: ManagerFacts) -> None:
        self._session = session
        self._manager = manager
        seconds_left = os.environ.get(SECONDS_VARIABLE, "")
        self.seconds = min(CUT_OFF_SECONDS, float(seconds_left)) if seconds_left.isdecimal() else CUT_OFF_SECONDS

    def by_topic(self) -> dict[str, Check]:
        """Return the checks in the order in which they begin. Raises ConfigurationError."""
        settings = self._session.settings
        return {
            "configuration": partial(doctor_checks.configuration, settings),
            "redis": partial(doctor_checks.redis_server, self._session.store, settings),
            "cluster": self._cluster,
            "brokers": self._brokers,
            "this host": self._this_host,
        }

    def _cluster(self) -> Iterator[Finding]:
        status = read_everything(self._session, self._manager)
        if status.redis_reachable and status.verdict in (Verdict.HEALTHY, Verdict.DEGRADED):
            self.seconds = CONNECTED_SECONDS
        yield from doctor_checks.cluster(status)
        yield from logins(status)
        yield from doctor_checks.workload(status.workload)

    def _brokers(self) -> Iterator[Finding]:
        settings = self._session.settings
        view = _view(self._session)
        yield from doctor_checks.peers(view, settings)
        yield from doctor_checks.temporary_queues(view, settings)
        yield from management_api(self._session, view)
        ask = _asking_once(self._session, view)
        yield from delivery_limits(ask)
        yield from queue_policies(ask)
        yield from dead_letter_strategies(ask)
        yield from connection_limits(ask, settings)
        yield from federation_links(self._session, view, ask)

    def _this_host(self) -> Iterator[Finding]:
        settings = self._session.settings
        # The demo's members have their own directories and ports, which are all checked when it starts.
        if not self._session.demo:
            yield from doctor_checks.broker_files(settings)
            yield from doctor_checks.cookie_file(settings)
            yield from doctor_checks.ports(settings)
        yield from doctor_checks.versions(settings, local_broker=not self._session.demo)


def _asking_once(session: Session, view: StoreView | None) -> Callable[[str], object]:
    """Return a function that reads a path of the management API, and remembers the answers and the first failure.

    Two checks read the same lists, and brokers that hang should be waited for only once. So after a failure, any path
    that has no answer yet raises that same error without a request.
    """
    failures: list[BrokerUnavailable] = []

    @cache
    def ask(path: str) -> object:
        if not failures:
            # RabbitMQ 4.3.6 gives this list only to an administrator.
            prefer = administrator_logins(session.settings) if path == USER_LIMITS else ()
            try:
                read = partial(ask_a_broker, session, view, seconds=READ_SECONDS, prefer=prefer)
                return read_despite_statistics(read, path)[0] if path == QUEUES else read(path)
            except BrokerUnavailable as error:
                failures.append(error)
        raise failures[0]

    return ask


def _view(session: Session) -> StoreView | None:
    """Return a reading of Redis, or None if Redis is unreachable."""
    try:
        return session.store.snapshot()
    except StoreUnavailable:
        return None


def _line(finding: Finding) -> str:
    """Format a finding, with the steps of its fix on the lines below it."""
    fix = step_lines("         fix: ", split_steps([finding.fix])) if finding.fix else []
    return "\n".join([f"{finding.level.upper():8} {finding.about}: {finding.found}", *fix])
