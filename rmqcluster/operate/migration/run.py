"""One request of `migrate`, and what all of its verbs read: the journal, the source, and the forwarder's report."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

from rmqcluster.broker.admin.admin_api import AdminApi
from rmqcluster.broker.http import ManagementClient
from rmqcluster.commands import MIGRATE
from rmqcluster.config.settings import Secret
from rmqcluster.control import guards
from rmqcluster.control.request import refuse
from rmqcluster.core.operations import OperationKind
from rmqcluster.core.upkeep import listed
from rmqcluster.errors import BrokerUnavailable, OperationRefused, WrongArgument
from rmqcluster.operate.command_record import CommandRecord
from rmqcluster.operate.conversion.planning import read_facts
from rmqcluster.operate.migration import addresses, journal, planner
from rmqcluster.operate.migration.journal import ForwarderReport, Migration
from rmqcluster.operate.migration.plan import MigrationPlan
from rmqcluster.operate.migration.progress import MigrationProgress, progress
from rmqcluster.operate.migration.queues import TargetFacts
from rmqcluster.operate.migration.source import QueueName, SourceBroker
from rmqcluster.operate.operation_progress import operator
from rmqcluster.operate.session import Session
from rmqcluster.operate.vhost_access import administrator
from rmqcluster.text import Say, printable
from rmqcluster.transfer.forwarding import CONNECTION_NAME, Backlog, Counts
from rmqcluster.transfer.link import RawLink, TransferFailed

POLL_SECONDS = 0.25


@dataclass(frozen=True, slots=True)
class MigrationRequest:
    """What is not given is that of the migration under way."""

    verb: str  # plan, start, show, finish or abort
    password: str | None = field(default=None, repr=False)
    url: str | None = None
    amqp: Sequence[str] = ()
    ca: str | None = None
    vhosts: Sequence[str] = ()
    digest: str | None = None  # of the plan that the operator has agreed to


class MigrationRun:
    """`begun` is the migration that was under way when the request arrived, or that it has started."""

    def __init__(self, session: Session, request: MigrationRequest, say: Say) -> None:
        self.session, self.request, self.say = session, request, say
        self.begun, _ = journal.read(self.admin)
        if self.begun is None and (request.url is None or request.verb in ("show", "finish", "abort")):
            raise WrongArgument(f"no migration is under way. Begin one:  {MIGRATE} --from URL --plan")
        if request.url is None and request.verb == "plan" and not (self.begun and self.begun.vhosts):
            raise WrongArgument(f"a migration was interrupted. Repeat its command, or end it:  {MIGRATE} --abort")
        given = request.url or (self.begun.url if self.begun else "")
        self.address = addresses.api_address(given)
        self.ca = request.ca if request.ca is not None else self.begun.ca if self.begun else ""

    @property
    def admin(self) -> ManagementClient:
        return administrator(self.session)

    @property
    def migration(self) -> Migration:
        assert self.begun is not None
        return self.begun

    @cached_property
    def vhosts(self) -> tuple[str, ...]:
        """Those of the migration that the request is about."""
        if unknown := sorted(set(self.request.vhosts) - self.migration.vhosts.keys()):
            if self.migration.vhosts:
                raise WrongArgument(
                    printable(f"{unknown[0]} is not being migrated, only {listed(tuple(self.migration.vhosts))}")
                )
            return ()
        return tuple(sorted(set(self.request.vhosts) or self.migration.vhosts))

    @cached_property
    def source(self) -> SourceBroker:
        source, begun = SourceBroker(self.address, Secret(self.request.password or ""), self.ca), self.begun
        is_elsewhere = begun is not None and addresses.api_address(begun.url).endpoint != self.address.endpoint
        if begun is not None and is_elsewhere and not source.has_account(begun.user):
            raise OperationRefused(f"a migration from {begun.url} is under way. End it first, with --finish or --abort")
        return source

    def decided(self, selected: Sequence[str], *, keeps_to_its_own: bool) -> MigrationPlan:
        admin, facts = self.admin, self.source.facts()
        api = AdminApi(self.session.settings, admin.address)
        types = admin.get("/api/overview?disable_stats=true&columns=exchange_types")["exchange_types"]
        here = api.definitions(), [row["name"] for row in types], api.plugins()
        present = {row["name"] for row in facts.definitions["vhosts"]}
        if keeps_to_its_own and not selected and not present <= (under_way := self.migration.vhosts.keys()):
            selected = sorted(present & under_way or under_way)
        target = TargetFacts(read_facts(self.session, []), *here)
        return planner.decide(self.address.endpoint, facts, target, selected, self.begun)

    def report(self) -> ForwarderReport:
        return journal.read(self.admin)[1]

    def has_started(self, vhosts: Sequence[str]) -> bool:
        report = self.report()
        return bool(report.troubles) or set(vhosts) <= set(report.links)

    def progress(self) -> MigrationProgress:
        routes = {vhost: self.migration.vhosts[vhost] for vhost in self.vhosts}
        activity, admin = self.source.activity(), self.admin
        version = admin.get("/api/overview?disable_stats=true&columns=rabbitmq_version")["rabbitmq_version"]
        asked: dict[QueueName, Backlog] = {}
        for vhost in routes:
            with suppress(BrokerUnavailable):  # the statistics remain
                asked |= self._asked(vhost, [name for name in routes[vhost] if (vhost, name) in activity.queues])
        return progress(routes, activity, asked, journal.read(admin)[1], version)

    def _asked(self, vhost: str, names: Sequence[str]) -> Mapping[QueueName, Backlog]:
        backlogs = {}
        with closing(RawLink(self.migration.servers(vhost), CONNECTION_NAME)) as link:
            counts = Counts(link)
            for name in names:
                with suppress(TransferFailed):
                    backlogs[vhost, name] = counts.of(name)
        return backlogs

    @contextmanager
    def recorded(self, done: str) -> Iterator[None]:
        store = self.session.store
        refuse(guards.by_command(store.snapshot(), OperationKind.MIGRATE))
        record = CommandRecord(store, OperationKind.MIGRATE, operator(), self.address.endpoint)
        with record.held():
            if essence(journal.read(self.admin)[0]) != essence(self.begun):
                raise OperationRefused("another command has changed the migration just now: run this one again")
            yield
        record.end("done", done)


def essence(migration: Migration | None) -> object:
    return migration and (migration.url, list(migration.amqp), migration.ca, migration.user, migration.vhosts)


def result(outcome: str, now: MigrationProgress, last_line: str) -> dict[str, Any]:
    return {"outcome": outcome, "text": "\n".join([*now.lines(), printable(last_line)]), **now.as_json()}
