"""Decides what a conversion will do, from the facts of a cluster (`facts.py`). It contacts no broker.

Besides the queues to convert, a plan lists *concerns* of three sorts: refusals, which forbid the whole conversion;
caveats, which the operator should know; and the reasons why a queue stays classic. The *pause* is the time for which a
vhost's clients are kept out. Meanwhile, each queue's messages wait in a temporary *helper* queue.
"""

import math
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import fields, replace

from rmqcluster.base.commands import STATUS, Command, from_member
from rmqcluster.base.text import listed
from rmqcluster.broker.definitions.conversion import (
    CLASSIC,
    QUORUM,
    TYPE,
    Concern,
    ConcernKind,
    ConversionPlan,
    QueueConversion,
    Row,
    WantedQueue,
    as_text,
)
from rmqcluster.broker.definitions.exchange_types import unknown_plugins
from rmqcluster.broker.definitions.policy_resolver import merged
from rmqcluster.broker.definitions.support import MIRRORING
from rmqcluster.broker.definitions.translation import ADAPTED, observed, quorum_arguments
from rmqcluster.broker.definitions.translation_policies import PolicyTranslation, QueuePolicy
from rmqcluster.cluster.core.queues import on_purpose
from rmqcluster.cluster.core.queues.room import MOVER_MARGIN_BYTES, RESERVE, UNKNOWN_DISK_REMEDY
from rmqcluster.cluster.core.versions import NEWEST, is_older, series
from rmqcluster.operate.conversion import queues
from rmqcluster.operate.conversion.facts import ConversionFacts, VhostFacts
from rmqcluster.operate.conversion.rounds import pause_seconds, rounds
from rmqcluster.operate.conversion.routing import VhostRouting

REPLICA_MEMORY_BYTES = 128 * 2**10  # for one replica of an idle quorum queue
_REPLICAS = 3
_FEWER = "convert fewer queues at once"
_RELAXED = "quorum_queue.property_equivalence.relaxed_checks_on_redeclaration"
_MARK = f"mark it as classic on purpose (the global parameter {on_purpose.PARAMETER})"


def decide(
    facts: ConversionFacts,
    wanted: Iterable[WantedQueue] = (),
    all_in: Collection[str] = (),
    make_default: Collection[str] = (),
) -> ConversionPlan:
    """Return the plan that converts the `wanted` queues, and the classic queues in the vhosts of `all_in`.

    If a `wanted` queue cannot be converted, the plan has a refusal. Any other queue stays classic if it cannot be
    converted, would lose a feature, or is marked as classic on purpose.

    The vhosts of `make_default` are converted like those of `all_in`, and then get quorum as their default queue type.
    There, a queue that stays classic may cause a refusal too (see `_check_new_default`).
    """
    version = facts.version
    if facts.is_too_old:
        problem = f"RabbitMQ {version} would refuse the declarations of a converted queue's clients"
        return ConversionPlan(refusals=(Concern(ConcernKind.VERSION, problem, "upgrade to RabbitMQ 3.13 first"),))
    if refusal := unknown_series(member.version for member in facts.members):
        return ConversionPlan(refusals=(refusal,))
    wanted_by_vhost: dict[str, dict[str, Row | None]] = {vhost: {} for vhost in (*all_in, *make_default)}
    for queue in wanted:
        wanted_by_vhost.setdefault(queue.vhost, {})[queue.name] = queue.arguments
    whole_vhosts = set(all_in)
    quorum_default_vhosts = set(make_default)
    vhost_plans = [
        _VhostPlanner(facts, vhost, version, vhost.name in quorum_default_vhosts).plan(
            wanted_by_vhost[vhost.name], vhost.name in whole_vhosts
        )
        for vhost in facts.vhosts
        if vhost.name in wanted_by_vhost
    ]
    missing_vhosts = sorted(wanted_by_vhost.keys() - {vhost.name for vhost in facts.vhosts})
    missing_refusals = tuple(
        Concern(ConcernKind.MISSING, "there is no such vhost", vhost=name) for name in missing_vhosts
    )
    plan = _joined([*vhost_plans, ConversionPlan(refusals=missing_refusals)])
    if plan.is_empty:
        return plan
    refusals = (*cluster_refusals(facts, _disk_bytes(plan), _FEWER), *_failing_declarations(facts, plan))
    new_quorum_count = sum(queue.old_type != queue.arguments[TYPE] for queue in plan.queues)
    refusals += tuple(memory_refusals(facts, new_quorum_count, "convert only the queues that need replicas"))
    caveats = (*plan.caveats, *_scarce_memory(facts, plan), *_several_rounds(plan))
    if facts.allows_unknown_disk:
        caveats += tuple(_unknown_disks(facts, plan, f"check that each has {_mib(_disk_bytes(plan))} to spare"))
    else:
        refusals += tuple(_unknown_disks(facts, plan, from_member(UNKNOWN_DISK_REMEDY)))
    return replace(plan, caveats=caveats, refusals=refusals + plan.refusals)


def unknown_series(versions: Iterable[str | None]) -> Concern | None:
    """Return a refusal if one of these RabbitMQ versions is unknown or too new, and otherwise None.

    The code that keeps clients out uses RabbitMQ's internals, so it may not work on such a version. A None in
    `versions` stands for a member that did not report one, and is skipped.
    """
    for version in filter(None, versions):
        release_series = series(version)
        if release_series is None or release_series > NEWEST:
            problem = f"RabbitMQ {version} is none of the releases that this rmqcluster can convert queues on"
            return Concern(ConcernKind.VERSION, problem, "update rmqcluster first")
    return None


def with_file_edits(plan: ConversionPlan, rows: Iterable[Row]) -> ConversionPlan:
    """Return the plan with a caveat for each converted queue that its row in the definitions file would contradict.

    `rows` are the queues of that file.
    """
    arguments_in_file = {(row["vhost"], row["name"]): row.get("arguments", {}) for row in rows}
    edits = []
    for queue in plan.queues:
        if (file_arguments := arguments_in_file.get((queue.vhost, queue.name))) is None:
            continue
        file_type = file_arguments.get(TYPE, queue.arguments[TYPE])
        if file_type not in (CLASSIC, QUORUM):
            problem = f"the definitions file calls it a {file_type}, but it was declared as a {queue.old_type} queue"
            fix = f"if it should be a {file_type}, empty and delete it instead of converting it"
            edits.append(Concern(ConcernKind.FILE, problem, fix, queue.vhost, queue.name))
        elif queue.arguments != (
            quorum_arguments(file_arguments) if file_type == QUORUM else {**file_arguments, TYPE: file_type}
        ):
            problem = "its row in the definitions file differs"
            fix = f'give it "arguments": {as_text(queue.arguments)}'
            edits.append(Concern(ConcernKind.FILE, problem, fix, queue.vhost, queue.name))
    return replace(plan, caveats=(*edits, *plan.caveats))


class _VhostPlanner:
    """Builds the plan for one vhost. `wants_default` says that its default queue type is to become quorum."""

    def __init__(self, facts: ConversionFacts, vhost: VhostFacts, version: str, wants_default: bool) -> None:
        self._vhost = vhost
        self._version = version
        self._mark = facts.mark
        self._wants_default = wants_default
        self._default_now = vhost.default or facts.default
        self._default = QUORUM if wants_default else self._default_now  # after the conversion
        self._changes_default = wants_default and vhost.default != QUORUM
        self._facts = facts
        self._routing = VhostRouting(vhost, version, facts.has_khepri)
        # Whether the members will adapt the vhost's declarations and global QoS to its quorum default.
        self._adapts_clients = self._default == QUORUM and all(member.chooses_types for member in facts.members)
        overridden = {"global_qos": False} if self._adapts_clients else {}
        self._queues = {queue["name"]: {**queue, **overridden} for queue in vhost.queues}
        self._policies, self._operator_policies = (
            PolicyTranslation([QueuePolicy.of(row, self._queues) for row in rows], version, is_operator)
            for rows, is_operator in ((vhost.policies, False), (vhost.operator_policies, True))
        )
        self._converted: list[QueueConversion] = []
        self._stays: list[Concern] = []  # the reasons why queues stay classic
        self._caveats: list[Concern] = []
        self._refusals: list[Concern] = []

    def plan(self, asked: Mapping[str, Row | None], is_all: bool) -> ConversionPlan:
        """Return the plan that converts the queues in `asked` and, if `is_all`, every other classic queue.

        `asked` maps a queue's name to its new arguments, or to None if its present arguments are to be translated.
        """
        is_all = is_all or self._wants_default
        vhost_name = self._vhost.name
        for queue_name, arguments in asked.items():
            self._plan_named(queue_name, arguments, is_all)
        for queue in self._queues.values():
            if is_all and queue["name"] not in asked and queue["type"] == CLASSIC and not queue.get("exclusive"):
                self._plan_unnamed(queue)
        becoming_quorum = [
            self._queues[queue.name] for queue in self._converted if queue.old_type != queue.arguments[TYPE]
        ]
        policies, operator_policies = (
            self._added_policies(translation, becoming_quorum)
            for translation in (self._policies, self._operator_policies)
        )
        if self._converted:
            self._caveats += self._side_effects()
            self._refusals += self._queue_limits()
        if self._changes_default:
            self._caveats += [self._new_default(), *self._new_default_for_stomp()]
        # Before RabbitMQ 4.0, a converted queue can be redeclared without a type only if its vhost stores a default.
        stores_default = becoming_quorum and self._vhost.default is None and is_older(self._version, "4.0")
        return ConversionPlan(
            tuple(self._converted),
            policies,
            operator_policies,
            (vhost_name,) if self._changes_default else (),
            {vhost_name: self._default_now} if stores_default else {},
            stays_classic=tuple(self._stays),
            caveats=tuple(self._placed(self._caveats)),
            refusals=tuple(self._placed(self._refusals)),
            pause_seconds=pause_seconds(self._converted),
        )

    def _new_default(self) -> Concern:
        """Return the caveat that says what the quorum default means for the vhost's clients."""
        if self._adapts_clients:
            consequence = (
                "new durable queues become quorum queues unless they need a feature of classic ones, and global QoS "
                "becomes a prefetch for each consumer"
            )
            return Concern(ConcernKind.NEW_DEFAULT, consequence)
        consequence = (
            "new durable queues become quorum queues: declaring one with x-max-priority or x-queue-mode, or "
            "without a name, gets 406, and consuming from one with global QoS gets 540"
        )
        return Concern(ConcernKind.NEW_DEFAULT, consequence, "such clients can ask for x-queue-type classic")

    def _new_default_for_stomp(self) -> Iterator[Concern]:
        """Yield a caveat if there may be STOMP clients. From RabbitMQ 4.4 on, nothing adapts their declarations."""
        plugins = self._facts.plugins
        may_have_stomp = plugins is None or any("stomp" in plugin for plugin in plugins)
        if may_have_stomp and not is_older(self._version, "4.4.0"):
            problem = "a STOMP client that declares a classic queue or priorities without a type is refused"
            yield Concern(ConcernKind.NEW_DEFAULT, problem, "it can send the header x-queue-type: classic")

    def _plan_named(self, name: str, wanted_arguments: Row | None, is_all: bool) -> None:
        """Plan a queue that was asked for by name: convert it, leave it if it needs no change, or refuse."""
        queue = self._queues.get(name)
        if queue is None:
            self._refusals.append(Concern(ConcernKind.MISSING, "there is no such queue", queue=name))
            return
        if queue["type"] == QUORUM and wanted_arguments is None:
            return
        arguments = queues.new_arguments(queue, wanted_arguments, is_all and not self._is_marked(name))
        if arguments[TYPE] == CLASSIC == queue["type"]:
            self._check_new_default(queue, is_on_purpose=True)
        if "arguments" in queue and arguments == {**queue["arguments"], TYPE: queue["type"]}:
            return
        if obstacle := self._obstacle(queue):
            self._refusals += self._placed([obstacle], name)
            return
        refusals = [*queues.refusals(queue, arguments, self._effective_policy(queue), self._version)]
        if arguments[TYPE] == QUORUM and (
            wanted_arguments is None or wanted_arguments.get("x-overflow") != arguments.get("x-overflow")
        ):
            refusals += queues.locked_out(queue, self._default)
        self._refusals += self._placed(refusals, name)
        if not refusals:
            self._convert(queue, arguments)

    def _plan_unnamed(self, queue: Row) -> None:
        """Plan a classic queue that is included only because its whole vhost is converted.

        It stays classic if it is marked so, cannot be converted, or would lose a feature.
        """
        name = queue["name"]
        if self._is_marked(name):
            reasons = [Concern(ConcernKind.MARKED, "it is marked as classic on purpose")]
        elif obstacle := self._obstacle(queue):
            reasons = [obstacle]
        else:
            arguments = queues.new_arguments(queue, None, True)
            policy = self._effective_policy(queue)
            reasons = [
                *queues.refusals(queue, arguments, policy, self._version),
                *queues.locked_out(queue, self._default),
            ]
            convert_command = Command.naming("convert", name, vhost=self._vhost.name)
            losses = queues.losses(queue, policy, self._version, self._default)
            reasons = reasons or [replace(loss, fix=f"to accept that: {convert_command}") for loss in losses]
            if not reasons:
                self._convert(queue, arguments)
                return
        self._stays += self._placed(reasons, name)
        self._check_new_default(queue, self._is_marked(name) or "x-internal-purpose" in queue.get("arguments", {}))

    def _obstacle(self, queue: Row) -> Concern | None:
        """Return the reason why this queue or its bindings cannot be recreated, or None."""
        return queues.obstacle(queue) or self._routing.obstacle(queue["name"])

    def _check_new_default(self, queue: Row, is_on_purpose: bool) -> None:
        """Record what a new quorum default means for a queue that stays classic.

        Clients that declare the queue without a type would be refused, and we cannot see whether any do. That is a
        caveat if the queue is classic on purpose, and otherwise a refusal. Nothing is recorded if the default does not
        change or does not apply to this queue, or if the members give such a declaration the queue's type.
        """
        name = queue["name"]
        if self._adapts_clients:
            return
        if not self._changes_default or not queues.can_be_quorum(queue) or name.startswith("amq."):
            return
        problem = "once the default is quorum, a client that declares it without x-queue-type classic gets 406"
        if is_on_purpose:
            self._caveats.append(Concern(ConcernKind.REDECLARATION, problem, queue=name))
        else:
            fix = f"convert it, or change its clients and {_MARK}"
            self._refusals.append(Concern(ConcernKind.REDECLARATION, problem, fix, queue=name))

    def _convert(self, queue: Row, arguments: Row) -> None:
        """Add the queue to the plan, with its new arguments and its caveats."""
        name = queue["name"]
        backlog = (queue["messages"], queue["bytes"])
        old_type_and_arguments = queue["type"], queue["arguments"]
        caveats = tuple(self._placed(dict.fromkeys(self._queue_caveats(queue, arguments)), name))
        self._converted.append(
            QueueConversion(self._vhost.name, name, arguments, *backlog, caveats, *old_type_and_arguments)
        )

    def _queue_caveats(self, queue: Row, arguments: Row) -> Iterator[Concern]:
        policy = self._effective_policy(queue)
        yield from queues.caveats(queue, arguments, policy, self._version, self._default)
        yield from queues.of_backlog(queue)
        yield from self._routing.caveats(queue["name"])
        if self._facts.plugins is None:
            yield Concern(ConcernKind.PLUGIN, "the enabled plugins could not be read, and one may act on it")
        for plugin in unknown_plugins(self._facts.plugins or ()):
            problem = f"rmqcluster does not know the plugin {plugin}, which may act on it or keep data about it"
            yield Concern(ConcernKind.PLUGIN, problem, "check that it works with quorum queues")
        if queue["type"] != arguments[TYPE]:
            for change in observed({**queue["arguments"], **arguments}, policy, self._version):
                if not (self._adapts_clients and change.kind in ADAPTED):
                    yield change

    def _queue_limits(self) -> Iterator[Concern]:
        """Yield a refusal for each limit on the number of queues that the helper queues would exceed.

        All helpers of a vhost exist at the same time. The trial queue, which tests the new arguments, is deleted before
        the first helper is declared, so it needs no further room.
        """
        helper_count = len(self._converted)
        cluster_limits = [member.queue_limit for member in self._facts.members if member.queue_limit is not None]
        for limit_name, limit, queue_count in (
            ("the vhost's max-queues", self._vhost.queue_limit, len(self._queues)),
            ("cluster_queue_limit", min(cluster_limits, default=None), self._facts.queue_count),
        ):
            if limit is not None and queue_count + helper_count > limit:
                problem = (
                    f"{limit_name} is {limit:,}, and there are {queue_count:,} queues, "
                    "but each converted one needs a helper"
                )
                alternative = f", or convert at most {limit - queue_count:,} at once" if limit > queue_count else ""
                yield Concern(
                    ConcernKind.QUEUE_LIMIT,
                    problem,
                    f"raise it to {queue_count + helper_count:,} meanwhile{alternative}",
                )

    def _added_policies(self, translation: PolicyTranslation, becoming_quorum: Sequence[Row]) -> tuple[Row, ...]:
        """Return the rows of the policies that the new quorum queues need, and record the related caveats."""
        quorum_names = {name for name, queue in self._queues.items() if queue["type"] == QUORUM}
        new_policies, concerns = translation.additions(becoming_quorum, quorum_names, self._changes_default)
        self._caveats += concerns
        present_policies = (translation.applied(queue, CLASSIC) for queue in becoming_quorum)
        if mirroring := sorted(
            {policy.name for policy in present_policies if policy and policy.definition.keys() & MIRRORING}
        ):
            note = f"mirroring in the policy {listed(tuple(mirroring))} is not needed for converted queues"
            self._caveats.append(Concern(ConcernKind.MIRRORING, note, "remove its ha-* keys before RabbitMQ 4"))
        return tuple(policy.row(self._vhost.name) for policy in new_policies)

    def _side_effects(self) -> Iterator[Concern]:
        """Yield the caveats about the vhost's other queues, and about its shovels and federation links."""
        converted_names = {queue.name for queue in self._converted}
        other_queues = (queue for name, queue in self._queues.items() if name not in converted_names)
        deletions = [deletion for deletion in map(queues.deletion, other_queues) if deletion]
        yield from deletions
        rerouted = self._routing.of_deleting({deletion.queue for deletion in deletions})
        yield from dict.fromkeys((*rerouted, *self._routing.bystanders(converted_names)))
        for link in self._vhost.links:
            yield Concern(ConcernKind.LINK, f"the {link} restarts, and may repeat messages that were not confirmed")

    def _effective_policy(self, queue: Row) -> Row:
        """Return the settings that the queue now gets from its policy and its operator policy together."""
        if queue["type"] not in (CLASSIC, QUORUM):
            return {}
        return merged(
            *(translation.applied(queue, queue["type"]) for translation in (self._policies, self._operator_policies))
        )

    def _is_marked(self, name: str) -> bool:
        """Tell whether the operator has marked this queue as classic on purpose."""
        return on_purpose.is_classic_on_purpose(self._mark, self._vhost.name, name)

    def _placed(self, concerns: Iterable[Concern], queue: str = "") -> list[Concern]:
        """Return the concerns with this vhost filled in, and with `queue` if that is given."""
        return [replace(concern, vhost=self._vhost.name, queue=queue or concern.queue) for concern in concerns]


def _joined(plans: Sequence[ConversionPlan]) -> ConversionPlan:
    """Merge several plans into one. Vhosts are converted one after another, so its pause is their longest."""
    sections = [section.name for section in fields(ConversionPlan) if section.default == ()]
    return ConversionPlan(
        **{section: tuple(entry for plan in plans for entry in getattr(plan, section)) for section in sections},
        pinned_defaults={vhost: queue_type for plan in plans for vhost, queue_type in plan.pinned_defaults.items()},
        pause_seconds=max(plan.pause_seconds for plan in plans),
    )


def _failing_declarations(facts: ConversionFacts, plan: ConversionPlan) -> Iterator[Concern]:
    """Yield a refusal for each reason why a new quorum queue could not be declared, by us or by its clients."""
    new_quorum_queues = {(queue.vhost, queue.name) for queue in plan.queues if queue.arguments[TYPE] == QUORUM}
    if new_quorum_queues and (strict_members := tuple(member.name for member in facts.members if member.is_strict)):
        problem = f"clients could not declare a converted queue, since {listed(strict_members)} has {_RELAXED} = false"
        yield Concern(ConcernKind.SETTING, problem, "remove that setting, and restart")
    for vhost in facts.vhosts:
        for queue in (queue for queue in vhost.queues if (vhost.name, queue["name"]) in new_quorum_queues):
            for namesake in queue.get("namesakes", ()):
                if namesake["type"] == QUORUM or (namesake["vhost"], namesake["name"]) in new_quorum_queues:
                    problem = (
                        "as a quorum queue it would have the same internal name as "
                        f"{namesake['vhost']} {namesake['name']}"
                    )
                    yield Concern(ConcernKind.CLASH, problem, f"rename one, or {_MARK}", vhost.name, queue["name"])


def _unknown_disks(facts: ConversionFacts, plan: ConversionPlan, fix: str) -> Iterator[Concern]:
    """Yield a concern with the advice `fix` if queues are converted while a member's free disk space is unknown."""
    if not plan.queues:
        return
    if unmeasured_members := [member.name for member in facts.members if member.version and member.disk_bytes is None]:
        problem = f"the free disk space of {listed(tuple(unmeasured_members))} is unknown"
        yield Concern(ConcernKind.DISK, problem, fix)


def _scarce_memory(facts: ConversionFacts, plan: ConversionPlan) -> Iterator[Concern]:
    """Yield a caveat for each member that is close to its memory alarm.

    This is no refusal, because the conversion may free that memory: it first makes the quorum queues flush their
    write-ahead log, which an idle member may never do by itself.
    """
    for member in facts.members if plan.queues else ():
        if member.memory_bytes is None or member.memory_limit is None:
            continue
        if member.memory_bytes < (margin := min(MOVER_MARGIN_BYTES, math.ceil(member.memory_limit * RESERVE))):
            problem = f"{member.name} is within {_mib(margin)} of its memory alarm, and no message moves while it is"
            yield Concern(ConcernKind.ALARM, problem, "let consumers catch up, or give it more memory")


def _several_rounds(plan: ConversionPlan) -> Iterator[Concern]:
    """Yield a caveat if the plan is too large to be carried out at once."""
    if (count := len(rounds(plan))) > 1:
        problem = f"this takes {count:,} rounds; clients are let in after each, and may be disconnected again"
        yield Concern(ConcernKind.ROUNDS, problem, "if it is interrupted, run the same command again")


def memory_refusals(facts: ConversionFacts, queue_count: int, less: str) -> Iterator[Concern]:
    """Yield a refusal for each member whose memory alarm this many new quorum queues would raise, even when empty.

    `less` is advice on how to need fewer. A small need is never refused, for the reason in `_scarce_memory`.
    """
    needed = queue_count * REPLICA_MEMORY_BYTES * _REPLICAS // max(len(facts.members), _REPLICAS)
    for member in facts.members:
        if member.memory_bytes is not None and needed > max(member.memory_bytes, MOVER_MARGIN_BYTES):
            problem = (
                f"{queue_count:,} more quorum queues need about {_mib(needed)} of memory on {member.name}, "
                f"which has {_mib(member.memory_bytes)} below its alarm"
            )
            yield Concern(ConcernKind.MEMORY, problem, f"give it more memory, or {less}")


def cluster_refusals(facts: ConversionFacts, needed: int, less: str) -> Iterator[Concern]:
    """Yield the reasons why the cluster is not fit for work that takes `needed` bytes of disk on each member.

    `less` is advice on how to need less disk. Migrations use this check too.
    """
    if len({series(member.version) for member in facts.members if member.version}) > 1:
        yield Concern(ConcernKind.VERSION, "the members run different series of RabbitMQ", "finish the upgrade first")
    for member in facts.members:
        if member.version is None:
            yield Concern(ConcernKind.MEMBER, f"{member.name} is down or does not answer", f"see: {STATUS}")
        elif member.is_drained:
            fix = f"run: {Command(f'revive {member.name}')}"
            yield Concern(ConcernKind.MEMBER, f"{member.name} is in maintenance", fix)
        elif member.disk_bytes is not None and needed > max(member.disk_bytes, 0):
            problem = f"{member.name} needs {_mib(needed)} of disk, and has {_mib(member.disk_bytes)} above its alarm"
            yield Concern(ConcernKind.DISK, problem, f"free some, let consumers catch up, or {less}")
    for alarm in facts.alarms:
        yield Concern(ConcernKind.ALARM, f"an alarm blocks publishing ({alarm})", f"see: {STATUS}")


def _disk_bytes(plan: ConversionPlan) -> int:
    """Estimate the disk space that the plan needs on each member.

    Every message counts twice: any member may get a replica of both the helper queue and the new queue, and Raft frees
    a log's space late.
    """
    written_bytes = sum(2 * (queue.bytes + queue.messages * queues.PROPERTIES_BYTES) for queue in plan.queues)
    return written_bytes + MOVER_MARGIN_BYTES if plan.queues else 0


def _mib(size_bytes: int) -> str:
    return f"{math.ceil(max(size_bytes, 0) / 2**20):,} MiB"
