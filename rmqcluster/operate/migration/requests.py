"""What `migrate` asks of the source and of this cluster. Each request may be killed at any point, and repeated.

It runs where the members are, which on Swarm is not where the terminal is: requests and answers are JSON.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import cached_property, partial
from typing import Any

from rmqcluster.broker.admin.admin_api import AdminApi
from rmqcluster.broker.definitions.rows import in_words
from rmqcluster.commands import MIGRATE, STATUS
from rmqcluster.config.settings import Secret
from rmqcluster.control import guards
from rmqcluster.control.request import refuse
from rmqcluster.core.operations import OperationKind
from rmqcluster.core.upkeep import listed
from rmqcluster.errors import BrokerRefused, BrokerUnavailable, OperationRefused, RmqclusterError, WrongArgument
from rmqcluster.operate.command_record import CommandRecord
from rmqcluster.operate.conversion.planning import read_facts
from rmqcluster.operate.messages import piped
from rmqcluster.operate.migration import addresses, journal, planner
from rmqcluster.operate.migration.journal import ForwarderReport, Migration
from rmqcluster.operate.migration.plan import MigrationPlan
from rmqcluster.operate.migration.progress import MigrationProgress, blockers, progress
from rmqcluster.operate.migration.queues import TargetFacts
from rmqcluster.operate.migration.source import QueueName, SourceBroker
from rmqcluster.operate.operation_progress import operator
from rmqcluster.operate.session import Session
from rmqcluster.operate.vhost_access import administrator, vhost_access
from rmqcluster.retry import Retry
from rmqcluster.text import Say, printable
from rmqcluster.transfer.forwarding import CONNECTION_NAME, FAILED_SECONDS, Backlog, Counts
from rmqcluster.transfer.link import RawLink, TransferFailed

PROGRAM = ("python3", "-m", "rmqcluster.operate.migration.requests")
STATISTICS_SECONDS = 6.0  # RabbitMQ's are up to 5 s old
START_SECONDS, STOP_SECONDS, POLL_SECONDS = 45.0, 20.0, 0.25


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


def answer(session: Session, request: MigrationRequest, say: Say) -> dict[str, Any]:
    """With its "text"."""
    steps = _Steps(session, request, say)
    verbs = {"plan": steps.plan, "start": steps.start, "show": steps.show, "finish": steps.finish, "abort": steps.abort}
    return verbs[request.verb]()


class _Steps:
    def __init__(self, session: Session, request: MigrationRequest, say: Say) -> None:
        self._session, self._request, self._say = session, request, say
        self._begun, _ = journal.read(administrator(session))
        if self._begun is None and (request.url is None or request.verb in ("show", "finish", "abort")):
            raise WrongArgument(f"no migration is under way. Begin one:  {MIGRATE} --from URL --plan")
        if request.url is None and request.verb == "plan" and not (self._begun and self._begun.vhosts):
            raise WrongArgument(f"a migration was interrupted. Repeat its command, or end it:  {MIGRATE} --abort")
        given = request.url or (self._begun.url if self._begun else "")
        self._address = addresses.api_address(given)
        self._ca = request.ca if request.ca is not None else self._begun.ca if self._begun else ""

    def plan(self) -> dict[str, Any]:
        plan, wanted = self._planned()
        is_due = any(plan.additions.values()) or self._begun is None or _essence(wanted) != _essence(self._begun)
        about = {"digest": plan.digest, "is_due": is_due, "file": plan.as_file()}
        return {"plan": plan.as_json(), "text": "\n".join(plan.lines()), **about}

    def start(self) -> dict[str, Any]:
        plan, wanted = self._planned()
        refuse(str(plan.refusals[0]) if plan.refusals else None)
        if self._request.digest not in (None, plan.digest):
            raise OperationRefused("the source has changed since this plan was made: run the command again")
        with self._recorded(f"{listed(plan.vhosts)} copied from {self._address.endpoint}"):
            self._admit(wanted, plan.vhosts)
            self._copy(plan)
            journal.write(administrator(self._session), wanted)
        self._begun = wanted
        self._say("waiting for the forwarder")
        Retry(START_SECONDS, POLL_SECONDS, (BrokerUnavailable,)).until(partial(self._has_started, plan.vhosts))
        # The forwarder may have missed a queue that is here now.
        Retry(FAILED_SECONDS + 3, POLL_SECONDS).until_gone(lambda: self._report().troubles)
        return self.show()

    def show(self) -> dict[str, Any]:
        now = self._progress()
        has_started = self._has_started(self._vhosts)
        state = f"Forwarding goes on. When the clients have moved:  {MIGRATE} --finish"
        state = state if has_started else f"The forwarder has not connected yet. See: {STATUS}"
        return _result("forwarding" if has_started and not now.troubles else "link_down", now, state)

    def finish(self) -> dict[str, Any]:
        if not self._vhosts:
            return _result("finished", self._end("finished"), "Nothing was being forwarded. What was left is removed.")
        self._say("checking that the source has no messages and no publishers")
        looks: list[MigrationProgress] = []

        def is_quiet() -> bool:
            looks.append(self._progress())
            return len(looks) > 1 and not blockers(looks[-1], looks[-2])

        if not Retry(2 * STATISTICS_SECONDS, STATISTICS_SECONDS).until(is_quiet) and len(looks) == 1:
            is_quiet()  # the first look took all the time
        last = looks[-1]
        if left := [*blockers(last, looks[-2]), *self._uncopied()]:
            text = "\n".join(["not finished, and forwarding goes on:", *(f"  {reason}" for reason in left)])
            return {"outcome": "refused", "text": text, "blockers": left, **last.as_json()}
        last = self._end("finished")
        if blockers(last):
            return _result("incomplete", last, f"Finished, but the source is in use again. Begin again:  {self._again}")
        return _result("finished", last, f"Finished: {listed(self._vhosts)}. No message waits at the source.")

    def abort(self) -> dict[str, Any]:
        """Also if the source is gone for good."""
        if self._request.password is None:
            return self._abort_without_source("its password was not given")
        try:
            self._source.has_account(self._migration.user)
        except BrokerRefused:
            raise
        except BrokerUnavailable as error:
            return self._abort_without_source(str(error))
        where = "Forwarded messages stay here, with the copied definitions. The others are at the source."
        return _result("aborted", self._end("aborted"), f"Stopped forwarding. {where}")

    def _abort_without_source(self, why: str) -> dict[str, Any]:
        migration, vhosts = self._migration, self._vhosts
        with self._recorded(f"{listed(vhosts)} from {self._address.endpoint}: aborted"):
            rest = self._stop_forwarding()
            report = self._report()
            forwarded = {vhost: report.forwarded.get(vhost, {}) for vhost in vhosts}
            if not rest.vhosts:
                journal.remove(administrator(self._session))
        lines = [f"{vhost} {name}: {count:,} forwarded" for vhost in vhosts for name, count in forwarded[vhost].items()]
        lines += ["Stopped forwarding. Forwarded messages stay here, and the others are at the source."]
        lines += [f"The source was not asked: {why}"]
        if not rest.vhosts:
            lines.append(f"Delete the forwarder's account there:  rabbitmqctl delete_user {migration.user}")
        return {"outcome": "aborted", "text": "\n".join(map(printable, lines)), "forwarded": forwarded}

    @property
    def _migration(self) -> Migration:
        assert self._begun is not None
        return self._begun

    @cached_property
    def _vhosts(self) -> tuple[str, ...]:
        """Those of the migration that the request is about."""
        if unknown := sorted(set(self._request.vhosts) - self._migration.vhosts.keys()):
            if self._migration.vhosts:
                raise WrongArgument(
                    printable(f"{unknown[0]} is not being migrated, only {listed(tuple(self._migration.vhosts))}")
                )
            return ()
        return tuple(sorted(set(self._request.vhosts) or self._migration.vhosts))

    @property
    def _again(self) -> str:
        return f"{MIGRATE} --from {self._address}"

    @cached_property
    def _source(self) -> SourceBroker:
        source, begun = SourceBroker(self._address, Secret(self._request.password or ""), self._ca), self._begun
        is_elsewhere = begun is not None and addresses.api_address(begun.url).endpoint != self._address.endpoint
        if begun is not None and is_elsewhere and not source.has_account(begun.user):
            raise OperationRefused(f"a migration from {begun.url} is under way. End it first, with --finish or --abort")
        return source

    def _planned(self) -> tuple[MigrationPlan, Migration]:
        """Without --from and --vhost, a migration under way keeps to its vhosts."""
        begun, source = self._begun, self._source
        under_way = dict(begun.vhosts) if begun else {}
        plan = self._decided(self._request.vhosts, keeps_to_its_own=self._request.url is None)
        listeners = [addresses.amqp_address(url) for url in self._request.amqp or (begun.amqp if begun else ())]
        listeners = listeners or [addresses.listener(self._address, source.overview)]
        if self._request.amqp or not under_way:
            for listener in listeners:
                source.check_listener(listener)
        before = begun or Migration("", (), "")
        wanted = replace(before, url=str(self._address), amqp=list(map(str, listeners)), ca=self._ca)
        return plan, replace(wanted, vhosts=under_way | plan.routes, copied={**before.copied, **plan.copied})

    def _decided(self, selected: Sequence[str], *, keeps_to_its_own: bool) -> MigrationPlan:
        admin, facts = administrator(self._session), self._source.facts()
        api = AdminApi(self._session.settings, admin.address)
        types = admin.get("/api/overview?disable_stats=true&columns=exchange_types")["exchange_types"]
        here = api.definitions(), [row["name"] for row in types], api.plugins()
        present = {row["name"] for row in facts.definitions["vhosts"]}
        if keeps_to_its_own and not selected and not present <= (under_way := self._migration.vhosts.keys()):
            selected = sorted(present & under_way or under_way)
        target = TargetFacts(read_facts(self._session, []), *here)
        return planner.decide(self._address.endpoint, facts, target, selected, self._begun)

    def _uncopied(self) -> list[str]:
        """Without a binding that was added at the source, for one, messages would be dropped here."""
        additions = self._decided(self._request.vhosts, keeps_to_its_own=True).additions
        labels = tuple(in_words(name, row) for name, rows in additions.items() for row in rows)
        return [f"not copied yet: {listed(labels, 20)}. Copy that first:  {MIGRATE}"] if labels else []

    def _admit(self, wanted: Migration, vhosts: Sequence[str]) -> None:
        """The journal names the account before it exists. Its login proves that the listener is the source's."""
        admin, is_first = administrator(self._session), not (self._begun and self._begun.vhosts)
        if is_first:
            journal.write(admin, replace(wanted, vhosts={}, copied={}))
        self._say(f"adding the account {wanted.user} to the source")
        try:
            self._source.admit(wanted.user, Secret(wanted.password), vhosts)
            for vhost in vhosts:
                RawLink(wanted.servers(vhost), CONNECTION_NAME).close()
        except BrokerUnavailable as error:
            if is_first:
                with suppress(RmqclusterError):  # the journal stays for --abort
                    self._source.dismiss(wanted.user)
                    journal.remove(admin)
            fix = "Check that --amqp names the source, and that it accepts accounts of its internal database"
            raise BrokerUnavailable(f"the forwarder cannot log in: {error}. {fix}. Nothing was copied") from error

    def _copy(self, plan: MigrationPlan) -> None:
        api = AdminApi(self._session.settings, administrator(self._session).address)
        for section, rows in plan.additions.items():
            if rows:
                self._say(f"copying {section.replace('_', ' ')}: {len(rows):,}")
                api.declare({section: rows})
        present = {(row["vhost"], row["name"]) for row in api.queues()}
        if absent := [row for row in plan.additions["queues"] if (row["vhost"], row["name"]) not in present]:
            words = f"RabbitMQ has not declared the {in_words('queues', absent[0])}; its log says why. Run this again"
            raise BrokerUnavailable(words)

    def _report(self) -> ForwarderReport:
        return journal.read(administrator(self._session))[1]

    def _has_started(self, vhosts: Sequence[str]) -> bool:
        report = self._report()
        return bool(report.troubles) or set(vhosts) <= set(report.links)

    def _progress(self) -> MigrationProgress:
        routes = {vhost: self._migration.vhosts[vhost] for vhost in self._vhosts}
        activity, admin = self._source.activity(), administrator(self._session)
        version = admin.get("/api/overview?disable_stats=true&columns=rabbitmq_version")["rabbitmq_version"]
        asked: dict[QueueName, Backlog] = {}
        for vhost in routes:
            with suppress(BrokerUnavailable):  # the statistics remain
                asked |= self._asked(vhost, [name for name in routes[vhost] if (vhost, name) in activity.queues])
        return progress(routes, activity, asked, journal.read(admin)[1], version)

    def _asked(self, vhost: str, names: Sequence[str]) -> Mapping[QueueName, Backlog]:
        backlogs = {}
        with closing(RawLink(self._migration.servers(vhost), CONNECTION_NAME)) as link:
            counts = Counts(link)
            for name in names:
                with suppress(TransferFailed):
                    backlogs[vhost, name] = counts.of(name)
        return backlogs

    def _end(self, outcome: str) -> MigrationProgress:
        """Removes links, helpers and the account, and returns what the source has then."""
        migration = self._migration
        with self._recorded(f"{listed(self._vhosts)} from {self._address.endpoint}: {outcome}"):
            rest = self._stop_forwarding()
            # The statistics may still count what the forwarder had in hand.
            Retry(STATISTICS_SECONDS, 1.0).until_gone(
                lambda: any(row.unacknowledged for row in self._progress().queues)
            )
            last = self._progress()
            self._source.dismiss(migration.user, self._vhosts if rest.vhosts else None)
            if not rest.vhosts:
                journal.remove(administrator(self._session))
        return replace(last, troubles=())

    def _stop_forwarding(self) -> Migration:
        """Returns what remains of the migration."""
        vhosts, migration = self._vhosts, self._migration
        self._say("stopping the forwarder")
        rest = replace(
            migration, vhosts={name: routes for name, routes in migration.vhosts.items() if name not in vhosts}
        )
        journal.write(administrator(self._session), rest)
        Retry(STOP_SECONDS, POLL_SECONDS).until_gone(lambda: set(vhosts) & set(self._report().links))
        for vhost in vhosts:
            with suppress(WrongArgument), vhost_access(self._session, vhost):  # it removes what killed forwarders left
                pass
        return rest

    @contextmanager
    def _recorded(self, done: str) -> Iterator[None]:
        store = self._session.store
        refuse(guards.by_command(store.snapshot(), OperationKind.MIGRATE))
        record = CommandRecord(store, OperationKind.MIGRATE, operator(), self._address.endpoint)
        with record.held():
            if _essence(journal.read(administrator(self._session))[0]) != _essence(self._begun):
                raise OperationRefused("another command has changed the migration just now: run this one again")
            yield
        record.end("done", done)


def _essence(migration: Migration | None) -> object:
    return migration and (migration.url, list(migration.amqp), migration.ca, migration.user, migration.vhosts)


def _result(outcome: str, now: MigrationProgress, last_line: str) -> dict[str, Any]:
    return {"outcome": outcome, "text": "\n".join([*now.lines(), printable(last_line)]), **now.as_json()}


def _in_container(fields: dict[str, Any], distant: piped.Operator) -> dict[str, Any]:
    def say(line: str) -> None:
        distant.write(line.encode())
        distant.progress(0)

    return answer(Session(), MigrationRequest(**fields), say)


if __name__ == "__main__":
    piped.serve(_in_container)
