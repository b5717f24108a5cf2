"""A request of the `migrate` command, and the context that its handlers (`starting.py`, `ending.py`) share.

That context gives access to the *source* (the old broker), to the *journal* that describes the migration under way, and
to the report of the *forwarder*, the process that moves the messages. See `journal.py` for the last two.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import cached_property, partial
from typing import Any

from rmqcluster.access.broker_choice import administrator
from rmqcluster.access.session import Session
from rmqcluster.base.commands import MIGRATE
from rmqcluster.base.config.settings import Secret
from rmqcluster.base.config.signatures import Signer, signer
from rmqcluster.base.text import Say, listed, printable
from rmqcluster.broker.admin.admin_api import AdminApi
from rmqcluster.broker.definitions.export import BYTES_MAX
from rmqcluster.broker.http import ManagementClient
from rmqcluster.cluster.control import guards
from rmqcluster.cluster.control.request import refuse
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.queues.helpers import MIGRATION
from rmqcluster.errors import BrokerUnavailable, OperationRefused, WrongArgument
from rmqcluster.operate.command_record import CommandRecord
from rmqcluster.operate.conversion.planning import read_facts
from rmqcluster.operate.migration import addresses, journal, planner
from rmqcluster.operate.migration.binding_types import with_keys
from rmqcluster.operate.migration.journal import ForwarderReport, JournalTrust, Migration
from rmqcluster.operate.migration.plan import MigrationPlan
from rmqcluster.operate.migration.progress import MigrationProgress, progress
from rmqcluster.operate.migration.queues import TargetFacts
from rmqcluster.operate.migration.source import REPLY_SECONDS, QueueName, SourceBroker
from rmqcluster.operate.operation_progress import operator
from rmqcluster.operate.transfer.forwarding import CONNECTION_NAME, Backlog, Counts
from rmqcluster.operate.transfer.link import RawLink, TransferFailed

POLL_SECONDS = 0.25


@dataclass(frozen=True, slots=True)
class MigrationRequest:
    """One request of `migrate`.

    If `url`, `amqp`, `ca` or `vhosts` is not given, it is usually taken from the migration under way. The password
    never is, because the journal does not have it.
    """

    verb: str  # source, plan, start, show, finish or abort
    password: str | None = field(default=None, repr=False)  # of the source's administrator
    url: str | None = None  # of the source's management API
    amqp: Sequence[str] = ()  # the URLs of its listeners
    ca: str | None = None  # the PEM certificates that verify it
    vhosts: Sequence[str] = ()
    digest: str | None = None  # of the plan that the operator has agreed to


class MigrationRun:
    """The context in which one request is handled.

    `begun` is the migration that was under way when the request arrived, or the one that the request has started.

    The administrator's password is sent only to an address that the operator has given, either now or when the journal
    was signed. `knows_source` says whether there is such an address.
    """

    def __init__(self, session: Session, request: MigrationRequest, say: Say) -> None:
        self.session = session
        self.request = request
        self.say = say
        self.begun = self._stored = journal.read(self.admin, self.signer)[0]
        if self.begun is None and (request.url is None or request.verb in ("show", "finish", "abort")):
            raise WrongArgument(f"no migration is under way. Begin one:  {MIGRATE} --from URL --plan")
        if request.url is None and request.verb == "plan" and not (self.begun and self.begun.vhosts):
            raise WrongArgument(f"a migration was interrupted. Repeat its command, or end it:  {MIGRATE} --abort")
        self.address = addresses.api_address(request.url or self.migration.url)
        signed = self.begun if self.begun and self.begun.trust is JournalTrust.SIGNED else None
        self.knows_source = bool(request.url or signed)
        if request.ca is not None:
            self.ca = request.ca
        else:
            self.ca = signed.ca if signed else ""

    @property
    def signer(self) -> Signer:
        return signer(self.session.settings, MIGRATION)

    @property
    def admin(self) -> ManagementClient:
        """A new client for this cluster's management API, at the first member that answers."""
        return administrator(self.session)

    @property
    def migration(self) -> Migration:
        """`begun`, for callers that know that a migration is under way."""
        assert self.begun is not None
        return self.begun

    @cached_property
    def vhosts(self) -> tuple[str, ...]:
        """The vhosts under migration that the request names, or all of them if it names none.

        Raises WrongArgument if it names another one while some are being migrated.
        """
        if unknown := sorted(set(self.request.vhosts) - self.migration.vhosts.keys()):
            if self.migration.vhosts:
                raise WrongArgument(
                    printable(f"{unknown[0]} is not being migrated, only {listed(tuple(self.migration.vhosts))}")
                )
            return ()
        return tuple(sorted(set(self.request.vhosts) or self.migration.vhosts))

    @cached_property
    def source(self) -> SourceBroker:
        """The source, logged in to. If the journal is not signed, this also checks it against the source.

        Raises OperationRefused if the source's address cannot be trusted, or if a migration from another broker is
        under way.
        """
        self.check_source_is_known()
        source = SourceBroker(self.address, Secret(self.request.password or ""), self.ca)
        begun = self.begun
        is_elsewhere = begun is not None and addresses.api_address(begun.url).endpoint != self.address.endpoint
        if begun is not None and is_elsewhere and not source.has_account(begun.user):
            raise OperationRefused(f"a migration from {begun.url} is under way. End it first, with --finish or --abort")
        if begun is not None and begun.trust is not JournalTrust.SIGNED:
            self.begun = self._confirmed(begun, source)
        return source

    def check_source_is_known(self) -> None:
        """Raise OperationRefused if the source's address comes only from a journal that no command has signed."""
        if not self.knows_source:
            problem = f"the journal of the migration from {self.address.endpoint} has no signature of its command"
            why = "an earlier release began it, or a policymaker has written it"
            fix = f"Name the source with --from URL, and its CA with --ca; or end it:  {MIGRATE} --abort"
            raise OperationRefused(f"{problem}: {why}. No password was sent. {fix}", code="unsigned")

    def _confirmed(self, begun: Migration, source: SourceBroker) -> Migration:
        """Return a trusted version of an unsigned journal, with only what the operator and the source confirm.

        Anybody may have written such a journal. So its account must have permissions at the source that the operator
        has named. Its listeners are kept only if they are on that host, and the request names none.
        """
        if not begun.vhosts.keys() <= source.rights_of(begun.user).keys():
            problem = f"the journal of the migration names an account that {self.address.endpoint} has not admitted"
            raise OperationRefused(
                f"{problem}. End that migration, and begin again:  {MIGRATE} --abort", code="unsigned"
            )
        listeners_on_host = [url for url in begun.amqp if addresses.amqp_address(url).host == self.address.host]
        listeners = self.request.amqp or listeners_on_host or [str(addresses.listener(self.address, source.overview))]
        confirmed = replace(begun, url=str(self.address), amqp=listeners, ca=self.ca, trust=JournalTrust.SIGNED)
        return confirmed if begun.vhosts else Migration(confirmed.url, listeners, self.ca, begun.user)

    def is_stored(self, migration: Migration | None) -> bool:
        """Tell whether this migration equals the journal as this run last read or wrote it, apart from `copied`."""
        return essence(migration) == essence(self._stored)

    def store(self, migration: Migration) -> None:
        """Write this migration to the journal."""
        journal.write(self.admin, migration, self.signer)
        self._stored = migration

    def decided(self, selected: Sequence[str], *, keeps_to_its_own: bool) -> MigrationPlan:
        """Read the source and this cluster, and return the plan for the `selected` vhosts.

        If none is selected, all vhosts of the source are planned or, with `keeps_to_its_own`, only those that are being
        migrated already.
        """
        admin = self.admin
        source_facts = self.source.facts()
        api = AdminApi(self.session.settings, admin.address)
        exchange_types = admin.get("/api/overview?disable_stats=true&columns=exchange_types")["exchange_types"]
        definitions = api.definitions()
        list_bindings = partial(replace(admin, bytes_max=BYTES_MAX, seconds=REPLY_SECONDS).rows, "/api/bindings")
        definitions["bindings"] = with_keys(definitions["bindings"], list_bindings)
        target_fields = definitions, [row["name"] for row in exchange_types], api.plugins()
        source_vhosts = {row["name"] for row in source_facts.definitions["vhosts"]}
        if keeps_to_its_own and not selected and not source_vhosts <= (under_way := self.migration.vhosts.keys()):
            selected = sorted(source_vhosts & under_way or under_way)
        target = TargetFacts(read_facts(self.session, []), *target_fields)
        return planner.decide(self.address.endpoint, source_facts, target, selected, self.begun)

    def report(self) -> ForwarderReport:
        """Read the forwarder's latest report."""
        return journal.read(self.admin, self.signer)[1]

    def has_started(self, vhosts: Sequence[str]) -> bool:
        """Tell whether the forwarder has connected for all these vhosts, or has reported trouble."""
        report = self.report()
        return bool(report.troubles) or set(vhosts) <= set(report.links)

    def progress(self) -> MigrationProgress:
        """Read what remains at the source for the request's vhosts."""
        activity = self.source.activity()
        admin = self.admin
        routes = {vhost: self.migration.vhosts[vhost] for vhost in self.vhosts}
        version = admin.get("/api/overview?disable_stats=true&columns=rabbitmq_version")["rabbitmq_version"]
        backlogs: dict[QueueName, Backlog] = {}
        for vhost in routes:
            with suppress(BrokerUnavailable):  # If the queues cannot be asked, the statistics have to do.
                backlogs |= self._asked(vhost, [name for name in routes[vhost] if (vhost, name) in activity.queues])
        return progress(routes, activity, backlogs, self.report(), version)

    def _asked(self, vhost: str, names: Sequence[str]) -> Mapping[QueueName, Backlog]:
        """Ask these queues of the source for their counts over AMQP, and skip those that do not answer."""
        backlogs = {}
        with closing(RawLink(self.migration.servers(vhost), CONNECTION_NAME)) as link:
            counts = Counts(link)
            for name in names:
                with suppress(TransferFailed):
                    backlogs[vhost, name] = counts.of(name)
        return backlogs

    @contextmanager
    def recorded(self, done: str) -> Iterator[None]:
        """Run the block as an operation of the cluster, which locks out all others. `done` is its text in the
        history.

        Raises Busy or OperationRefused if the operation may not begin, or if another command has changed the journal
        meanwhile.
        """
        store = self.session.store
        refuse(guards.by_command(store.snapshot(), OperationKind.MIGRATE))
        record = CommandRecord(store, OperationKind.MIGRATE, operator(), self.address.endpoint, self.say)
        with record.held():
            if not self.is_stored(journal.read(self.admin, self.signer)[0]):
                raise OperationRefused("another command has changed the migration just now: run this one again")
            yield
        record.end("done", done)


def essence(migration: Migration | None) -> object:
    """Return the migration in a form for comparisons, which ignores the digests of the copied rows."""
    return migration and replace(migration, amqp=list(migration.amqp), copied={})


def result(outcome: str, now: MigrationProgress, last_line: str) -> dict[str, Any]:
    """Return a request's answer: its outcome, and the progress `now` both as data and as text."""
    return {"outcome": outcome, "text": "\n".join([*now.lines(), printable(last_line)]), **now.as_json()}
