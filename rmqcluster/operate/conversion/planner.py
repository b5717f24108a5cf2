"""Decides a conversion from the facts of a cluster. Pure."""

import math
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import fields, replace

from rmqcluster.base.commands import STATUS, Command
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
from rmqcluster.broker.definitions.translation import observed, quorum_arguments
from rmqcluster.broker.definitions.translation_policies import PolicyTranslation, QueuePolicy
from rmqcluster.cluster.core.queues import on_purpose
from rmqcluster.cluster.core.queues.room import MOVER_MARGIN_BYTES, RESERVE, UNKNOWN_DISK_REMEDY
from rmqcluster.cluster.core.upkeep import listed
from rmqcluster.cluster.core.versions import NEWEST_FENCED, is_older, series
from rmqcluster.operate.conversion import queues
from rmqcluster.operate.conversion.facts import ConversionFacts, VhostFacts
from rmqcluster.operate.conversion.routing import VhostRouting

# For the estimate of the pause. Every message is moved twice.
_FENCE_SECONDS, _QUEUE_SECONDS = 1.5, 0.5
_MESSAGES_PER_SECOND, _BYTES_PER_SECOND = 5000, 20 * 2**20
_FEWER = "convert fewer queues at once"
_RELAXED = "quorum_queue.property_equivalence.relaxed_checks_on_redeclaration"
_MARK = f"mark it as classic on purpose (the global parameter {on_purpose.PARAMETER})"


def decide(
    facts: ConversionFacts,
    wanted: Iterable[WantedQueue] = (),
    all_in: Collection[str] = (),
    make_default: Collection[str] = (),
) -> ConversionPlan:
    """A `wanted` queue that cannot be converted is a refusal. In the vhosts of `all_in`, such a queue stays classic.

    The vhosts of `make_default` are converted like those, and then get quorum as their default queue type.
    """
    version = facts.version
    if facts.is_too_old:
        words = f"RabbitMQ {version} would refuse the declarations of a converted queue's clients"
        return ConversionPlan(refusals=(Concern(ConcernKind.VERSION, words, "upgrade to RabbitMQ 3.13 first"),))
    if refusal := unknown_series(member.version for member in facts.members):
        return ConversionPlan(refusals=(refusal,))
    asked: dict[str, dict[str, Row | None]] = {vhost: {} for vhost in (*all_in, *make_default)}
    for queue in wanted:
        asked.setdefault(queue.vhost, {})[queue.name] = queue.arguments
    whole, safe = set(all_in), set(make_default)
    parts = [
        _VhostPlanner(facts, vhost, version, vhost.name in safe).plan(asked[vhost.name], vhost.name in whole)
        for vhost in facts.vhosts
        if vhost.name in asked
    ]
    absent = sorted(asked.keys() - {vhost.name for vhost in facts.vhosts})
    missing = tuple(Concern(ConcernKind.MISSING, "there is no such vhost", vhost=name) for name in absent)
    plan = _joined([*parts, ConversionPlan(refusals=missing)])
    if plan.is_empty:
        return plan
    refusals = (*cluster_refusals(facts, _disk_bytes(plan), _FEWER), *_failing_declarations(facts, plan))
    caveats = (*plan.caveats, *_scarce_memory(facts, plan))
    if facts.allows_unknown_disk:
        caveats += tuple(_unknown_disks(facts, plan, f"check that each has {_mib(_disk_bytes(plan))} to spare"))
    else:
        refusals += tuple(_unknown_disks(facts, plan, UNKNOWN_DISK_REMEDY))
    return replace(plan, caveats=caveats, refusals=refusals + plan.refusals)


def unknown_series(versions: Iterable[str | None]) -> Concern | None:
    """The refusal if the fence may not hold on one of these releases. None stands for a member that does not say."""
    for version in filter(None, versions):
        numbers = series(version)
        if numbers is None or numbers > NEWEST_FENCED:
            words = f"RabbitMQ {version} is none of the releases that this rmqcluster can convert queues on"
            return Concern(ConcernKind.VERSION, words, "update rmqcluster first")
    return None


def with_file_edits(plan: ConversionPlan, rows: Iterable[Row]) -> ConversionPlan:
    """Names each of these queues of the definitions file whose row would contradict the converted queue."""
    written = {(row["vhost"], row["name"]): row.get("arguments", {}) for row in rows}
    edits = []
    for queue in plan.queues:
        if (asked := written.get((queue.vhost, queue.name))) is None:
            continue
        kind = asked.get(TYPE, queue.arguments[TYPE])
        if kind not in (CLASSIC, QUORUM):
            words = f"the definitions file calls it a {kind}, but it was declared as a {queue.old_type} queue"
            fix = f"if it should be a {kind}, empty and delete it instead of converting it"
            edits.append(Concern(ConcernKind.FILE, words, fix, queue.vhost, queue.name))
        elif queue.arguments != (quorum_arguments(asked) if kind == QUORUM else {**asked, TYPE: kind}):
            words, fix = "its row in the definitions file differs", f'give it "arguments": {as_text(queue.arguments)}'
            edits.append(Concern(ConcernKind.FILE, words, fix, queue.vhost, queue.name))
    return replace(plan, caveats=(*edits, *plan.caveats))


class _VhostPlanner:
    def __init__(self, facts: ConversionFacts, vhost: VhostFacts, version: str, wants_default: bool) -> None:
        self._vhost, self._version, self._mark, self._wants_default = vhost, version, facts.mark, wants_default
        self._default_now = vhost.default or facts.default
        self._default = QUORUM if wants_default else self._default_now
        self._changes_default = wants_default and vhost.default != QUORUM
        self._facts, self._routing = facts, VhostRouting(vhost, version, facts.has_khepri)
        self._queues = {queue["name"]: queue for queue in vhost.queues}
        self._policies, self._operator_policies = (
            PolicyTranslation([QueuePolicy.of(row, self._queues) for row in rows], version, is_operator)
            for rows, is_operator in ((vhost.policies, False), (vhost.operator_policies, True))
        )
        self._converted: list[QueueConversion] = []
        self._stays: list[Concern] = []
        self._caveats: list[Concern] = []
        self._refusals: list[Concern] = []

    def plan(self, asked: Mapping[str, Row | None], is_all: bool) -> ConversionPlan:
        is_all, name = is_all or self._wants_default, self._vhost.name
        for queue_name, arguments in asked.items():
            self._named(queue_name, arguments, is_all)
        for queue in self._queues.values():
            if is_all and queue["name"] not in asked and queue["type"] == CLASSIC and not queue.get("exclusive"):
                self._unnamed(queue)
        new = [self._queues[queue.name] for queue in self._converted if queue.old_type != queue.arguments[TYPE]]
        policies, operator_policies = (self._added(kind, new) for kind in (self._policies, self._operator_policies))
        if self._converted:
            self._caveats += self._side_effects()
            self._refusals += self._queue_limits()
        if self._changes_default:
            words = (
                "new durable queues become quorum queues: declaring one with x-max-priority or x-queue-mode, or "
                "without a name, gets 406, and consuming from one with global QoS gets 540"
            )
            self._caveats.append(
                Concern(ConcernKind.NEW_DEFAULT, words, "such clients can ask for x-queue-type classic")
            )
        is_pinned = new and self._vhost.default is None and is_older(self._version, "4.0")
        return ConversionPlan(
            tuple(self._converted),
            policies,
            operator_policies,
            (name,) if self._changes_default else (),
            {name: self._default_now} if is_pinned else {},
            stays_classic=tuple(self._stays),
            caveats=tuple(self._placed(self._caveats)),
            refusals=tuple(self._placed(self._refusals)),
            pause_seconds=_pause_seconds(self._converted),
        )

    def _named(self, name: str, asked: Row | None, is_all: bool) -> None:
        queue = self._queues.get(name)
        if queue is None:
            self._refusals.append(Concern(ConcernKind.MISSING, "there is no such queue", queue=name))
            return
        if queue["type"] == QUORUM and asked is None:
            return
        arguments = queues.new_arguments(queue, asked, is_all and not self._is_marked(name))
        if arguments[TYPE] == CLASSIC == queue["type"]:
            self._meets_default(queue, is_on_purpose=True)
        if "arguments" in queue and arguments == {**queue["arguments"], TYPE: queue["type"]}:
            return
        if obstacle := self._obstacle(queue):
            self._refusals += self._placed([obstacle], name)
            return
        refusals = [*queues.refusals(queue, arguments, self._effective(queue), self._version)]
        if arguments[TYPE] == QUORUM and (asked is None or asked.get("x-overflow") != arguments.get("x-overflow")):
            refusals += queues.locked_out(queue, self._default)
        self._refusals += self._placed(refusals, name)
        if not refusals:
            self._convert(queue, arguments)

    def _unnamed(self, queue: Row) -> None:
        name = queue["name"]
        if self._is_marked(name):
            reasons = [Concern(ConcernKind.MARKED, "it is marked as classic on purpose")]
        elif obstacle := self._obstacle(queue):
            reasons = [obstacle]
        else:
            arguments, policy = queues.new_arguments(queue, None, True), self._effective(queue)
            reasons = [
                *queues.refusals(queue, arguments, policy, self._version),
                *queues.locked_out(queue, self._default),
            ]
            anyway = Command.naming("convert", name, vhost=self._vhost.name)
            losses = queues.losses(queue, policy, self._version)
            reasons = reasons or [replace(loss, fix=f"to accept that: {anyway}") for loss in losses]
            if not reasons:
                self._convert(queue, arguments)
                return
        self._stays += self._placed(reasons, name)
        self._meets_default(queue, self._is_marked(name) or "x-internal-purpose" in queue.get("arguments", {}))

    def _obstacle(self, queue: Row) -> Concern | None:
        return queues.obstacle(queue) or self._routing.obstacle(queue["name"])

    def _meets_default(self, queue: Row, is_on_purpose: bool) -> None:
        """For a queue that stays classic. Whether its clients name that type cannot be seen."""
        name = queue["name"]
        if not self._changes_default or not queues.can_be_quorum(queue) or name.startswith("amq."):
            return
        words = "once the default is quorum, a client that declares it without x-queue-type classic gets 406"
        if is_on_purpose:
            self._caveats.append(Concern(ConcernKind.REDECLARATION, words, queue=name))
        else:
            fix = f"convert it, or change its clients and {_MARK}"
            self._refusals.append(Concern(ConcernKind.REDECLARATION, words, fix, queue=name))

    def _convert(self, queue: Row, arguments: Row) -> None:
        name, backlog = queue["name"], (queue["messages"], queue["bytes"])
        old = queue["type"], queue["arguments"]
        caveats = tuple(self._placed(self._queue_caveats(queue, arguments), name))
        self._converted.append(QueueConversion(self._vhost.name, name, arguments, *backlog, caveats, *old))

    def _queue_caveats(self, queue: Row, arguments: Row) -> Iterator[Concern]:
        policy = self._effective(queue)
        yield from queues.caveats(queue, arguments, policy, self._version, self._default)
        yield from queues.of_backlog(queue)
        yield from self._routing.caveats(queue["name"])
        if self._facts.plugins is None:
            yield Concern(ConcernKind.PLUGIN, "the enabled plugins could not be read, and one may act on it")
        for plugin in unknown_plugins(self._facts.plugins or ()):
            words = f"rmqcluster does not know the plugin {plugin}, which may act on it or keep data about it"
            yield Concern(ConcernKind.PLUGIN, words, "check that it works with quorum queues")
        if queue["type"] != arguments[TYPE]:
            yield from observed({**queue["arguments"], **arguments}, policy, self._version)

    def _queue_limits(self) -> Iterator[Concern]:
        """All helpers of a vhost exist at once. The trial queue is gone before the first, and needs no further room."""
        helpers = len(self._converted)
        of_cluster = [member.queue_limit for member in self._facts.members if member.queue_limit is not None]
        for name, most, present in (
            ("the vhost's max-queues", self._vhost.queue_limit, len(self._queues)),
            ("cluster_queue_limit", min(of_cluster, default=None), self._facts.queue_count),
        ):
            if most is not None and present + helpers > most:
                words = f"{name} is {most:,}, and there are {present:,} queues, but each converted one needs a helper"
                fewer = f", or convert at most {most - present:,} at once" if most > present else ""
                yield Concern(ConcernKind.QUEUE_LIMIT, words, f"raise it to {present + helpers:,} meanwhile{fewer}")

    def _added(self, translation: PolicyTranslation, new: Sequence[Row]) -> tuple[Row, ...]:
        existing = {name for name, queue in self._queues.items() if queue["type"] == QUORUM}
        added, concerns = translation.additions(new, existing, self._changes_default)
        self._caveats += concerns
        used = (translation.applied(queue, CLASSIC) for queue in new)
        if mirroring := sorted({policy.name for policy in used if policy and policy.definition.keys() & MIRRORING}):
            words = f"mirroring in the policy {listed(tuple(mirroring))} is not needed for converted queues"
            self._caveats.append(Concern(ConcernKind.MIRRORING, words, "remove its ha-* keys before RabbitMQ 4"))
        return tuple(policy.row(self._vhost.name) for policy in added)

    def _side_effects(self) -> Iterator[Concern]:
        converted = {queue.name for queue in self._converted}
        others = (queue for name, queue in self._queues.items() if name not in converted)
        deletions = [deletion for deletion in map(queues.deletion, others) if deletion]
        yield from deletions
        rerouted = self._routing.of_deleting({deletion.queue for deletion in deletions})
        yield from dict.fromkeys((*rerouted, *self._routing.bystanders(converted)))
        for link in self._vhost.links:
            yield Concern(ConcernKind.LINK, f"the {link} restarts, and may repeat messages that were not confirmed")

    def _effective(self, queue: Row) -> Row:
        if queue["type"] not in (CLASSIC, QUORUM):
            return {}
        return merged(*(kind.applied(queue, queue["type"]) for kind in (self._policies, self._operator_policies)))

    def _is_marked(self, name: str) -> bool:
        return on_purpose.is_classic_on_purpose(self._mark, self._vhost.name, name)

    def _placed(self, concerns: Iterable[Concern], queue: str = "") -> list[Concern]:
        return [replace(concern, vhost=self._vhost.name, queue=queue or concern.queue) for concern in concerns]


def _pause_seconds(converted: Sequence[QueueConversion]) -> float:
    moves = (2 * (queue.messages / _MESSAGES_PER_SECOND + queue.bytes / _BYTES_PER_SECOND) for queue in converted)
    return round(_FENCE_SECONDS + _QUEUE_SECONDS * len(converted) + sum(moves), 1) if converted else 0.0


def _joined(parts: Sequence[ConversionPlan]) -> ConversionPlan:
    sections = [section.name for section in fields(ConversionPlan) if section.default == ()]
    return ConversionPlan(
        **{section: tuple(entry for part in parts for entry in getattr(part, section)) for section in sections},
        pinned_defaults={vhost: kind for part in parts for vhost, kind in part.pinned_defaults.items()},
        pause_seconds=max(part.pause_seconds for part in parts),
    )


def _failing_declarations(facts: ConversionFacts, plan: ConversionPlan) -> Iterator[Concern]:
    quorum = {(queue.vhost, queue.name) for queue in plan.queues if queue.arguments[TYPE] == QUORUM}
    if quorum and (strict := tuple(member.name for member in facts.members if member.is_strict)):
        words = f"clients could not declare a converted queue, since {listed(strict)} has {_RELAXED} = false"
        yield Concern(ConcernKind.SETTING, words, "remove that setting, and restart")
    for vhost in facts.vhosts:
        for queue in (queue for queue in vhost.queues if (vhost.name, queue["name"]) in quorum):
            for other in queue.get("namesakes", ()):
                if other["type"] == QUORUM or (other["vhost"], other["name"]) in quorum:
                    words = (
                        f"as a quorum queue it would have the same internal name as {other['vhost']} {other['name']}"
                    )
                    yield Concern(ConcernKind.CLASH, words, f"rename one, or {_MARK}", vhost.name, queue["name"])


def _unknown_disks(facts: ConversionFacts, plan: ConversionPlan, fix: str) -> Iterator[Concern]:
    if not plan.queues:
        return
    if unknown := [member.name for member in facts.members if member.version and member.disk_bytes is None]:
        words = f"the free disk space of {listed(tuple(unknown))} is unknown"
        yield Concern(ConcernKind.DISK, words, fix)


def _scarce_memory(facts: ConversionFacts, plan: ConversionPlan) -> Iterator[Concern]:
    """No refusal: the mover first has the log of quorum queues written out, which an idle member may never do."""
    for member in facts.members if plan.queues else ():
        if member.memory_bytes is None or member.memory_limit is None:
            continue
        if member.memory_bytes < (margin := min(MOVER_MARGIN_BYTES, math.ceil(member.memory_limit * RESERVE))):
            words = f"{member.name} is within {_mib(margin)} of its memory alarm, and no message moves while it is"
            yield Concern(ConcernKind.ALARM, words, "let consumers catch up, or give it more memory")


def cluster_refusals(facts: ConversionFacts, needed: int, less: str) -> Iterator[Concern]:
    """For work that needs so many bytes on each member. `less` says how to need less."""
    if len({series(member.version) for member in facts.members if member.version}) > 1:
        yield Concern(ConcernKind.VERSION, "the members run different series of RabbitMQ", "finish the upgrade first")
    if facts.older_members:
        words = f"an earlier release of rmqcluster runs on {listed(tuple(facts.older_members))}"
        yield Concern(ConcernKind.OLDER_RELEASE, words, "update all members first")
    for member in facts.members:
        if member.version is None:
            yield Concern(ConcernKind.MEMBER, f"{member.name} is down or does not answer", f"see: {STATUS}")
        elif member.is_drained:
            fix = f"run: {Command(f'revive {member.name}')}"
            yield Concern(ConcernKind.MEMBER, f"{member.name} is in maintenance", fix)
        elif member.disk_bytes is not None and needed > max(member.disk_bytes, 0):
            words = f"{member.name} needs {_mib(needed)} of disk, and has {_mib(member.disk_bytes)} above its alarm"
            yield Concern(ConcernKind.DISK, words, f"free some, let consumers catch up, or {less}")
    for alarm in facts.alarms:
        yield Concern(ConcernKind.ALARM, f"an alarm blocks publishing ({alarm})", f"see: {STATUS}")


def _disk_bytes(plan: ConversionPlan) -> int:
    """Any member may get a replica of both the helper queue and the new one, and Raft frees a log late."""
    written = sum(2 * (queue.bytes + queue.messages * queues.PROPERTIES_BYTES) for queue in plan.queues)
    return written + MOVER_MARGIN_BYTES if plan.queues else 0


def _mib(size_bytes: int) -> str:
    return f"{math.ceil(max(size_bytes, 0) / 2**20):,} MiB"
