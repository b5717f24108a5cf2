"""Runs one program on both brokers, a step at a time, and compares what its clients observe.

After each step, it looks at both brokers until they agree twice in a row. Each look passes barriers that the brokers
answer. Time counts only where they disagree: the difference stands once nothing has changed for a while.
"""

import asyncio
import secrets
import time
from collections import Counter, defaultdict
from dataclasses import dataclass, field

from tests.equivalence.allowed import endangered, excuse
from tests.equivalence.artefacts import bystanders, races_in_commit, races_in_cycle, races_with_ttl
from tests.equivalence.flows import step_name
from tests.equivalence.observations import Aspect, compare, lost_messages
from tests.equivalence.scene import Queue, Scene, settings_of
from tests.equivalence.side import Side
from tests.equivalence.steps import SHORT_TTL_MS, Policy, Publish
from tests.equivalence.wire import TooSlow

QUIET_LOOKS = 5
POLICY_SECONDS, POLL_SECONDS = 2.0, 0.1
END = "the end"  # The clients cancel, acknowledge what they hold, and empty the queues.
WEIGHT = [Aspect.CLOSED, Aspect.PUBLISHED, Aspect.DELIVERED, Aspect.CANCELLED, Aspect.READY, Aspect.ANSWERS]
WEIGHT += [Aspect.CONSUMERS, Aspect.TOLD_CONSUMERS, Aspect.TRAIT]


@dataclass(frozen=True)
class Finding:
    """The differences of one step that are not allowed, or else the messages that were lost in the end."""

    position: int  # of the step; the number of steps means the end
    title: str  # of the step
    differences: list
    error_texts: list = field(default_factory=list)
    lost: Counter = field(default_factory=Counter)

    @property
    def kind(self):
        """Names the symptom, which stays the same while a program is shrunk."""
        if not self.differences:
            return "LOSS after allowed differences"
        first = min(self.differences, key=lambda one: WEIGHT.index(one.aspect))
        if first.aspect == Aspect.TRAIT:
            return f"trait: {first.subject}"
        if not first.parts_ways:
            return str(first.aspect)
        codes = f" {_code(first.alone)} -> {_code(first.ours)}" if first.aspect == Aspect.CLOSED else ""
        return f"{'LOSS, ' * bool(self.lost)}{first.aspect}{codes} at {self.title}"


def _code(codes):
    return codes[0] if isinstance(codes, tuple) else "ok"


@dataclass
class Result:
    findings: list = field(default_factory=list)
    allowed: set = field(default_factory=set)  # the names of rows
    allowed_losses: Counter = field(default_factory=Counter)  # by row: the number of messages
    outlines: list = field(default_factory=list)  # what RabbitMQ alone has done in each step that was compared
    queue_types: Counter = field(default_factory=Counter)  # of our cluster, at the end


def has_short_ttl(step):
    values = [*getattr(step, "arguments", {}).values()]
    values += step.definition.values() if isinstance(step, Policy) else []
    values += [int(step.properties.get("expiration", 0))] if isinstance(step, Publish) else []
    return SHORT_TTL_MS in values


class Trial:
    def __init__(self, places, program, quiet_seconds):
        prefix = f"{secrets.token_hex(4)}-"
        self._sides = self._alone, self._ours = [Side(place, prefix) for place in places]
        self._program, self._quiet_seconds = program, quiet_seconds
        self._ttl_seconds = SHORT_TTL_MS / 1000 if any(map(has_short_ttl, program)) else 0
        self._result = Result()
        self._parting = None  # the finding of the step at which the brokers have parted ways
        self._endangered = {}  # as `endangered` has returned it for that step
        self._bystanders = set()  # as `bystanders` has returned it for that step
        self._queues, self._counts = {}, defaultdict(list)  # for the scene

    async def run(self):
        try:
            for position, step in enumerate(self._program):
                await self._advance(step.run, position, step.title)
                if self._parting:
                    break
            await self._end()
        finally:
            _, self._result.queue_types = await self._on_both(Side.clean_up)
        return self._result

    async def _on_both(self, act):
        """Lets both finish, even if one fails."""
        outcomes = await asyncio.gather(*map(act, self._sides), return_exceptions=True)
        for outcome in outcomes:
            if isinstance(outcome, BaseException):
                raise outcome
        return outcomes

    async def _end(self):
        position = len(self._program)
        await self._advance(Side.stop_consuming, position, END)
        queues = {side: side.existing_queues() for side in self._sides}

        async def take_all(side):
            await side.take_held()
            await side.drain(queues[side])

        await self._advance(take_all, position, END)
        if self._lost():
            await self._settle(lambda: not self._lost())
        for message, count in (self._all_lost() - self._lost()).items():
            self._result.allowed_losses[self._endangered[step_name(message)]] += count
        if parting := self._parting or (self._lost() and Finding(position, END, [])):
            parting.lost.update(self._lost())
            self._result.findings += [parting] if parting.differences or parting.lost else []

    def _lost(self):
        """Counts the lost messages that no row excuses."""
        lost = self._all_lost().items()
        return Counter({message: count for message, count in lost if step_name(message) not in self._endangered})

    def _all_lost(self):
        return lost_messages(self._alone.ledger, self._ours.ledger, self._bystanders)

    async def _advance(self, act, position, title):
        for side in self._sides:
            side.begin_step()
        began = time.monotonic()
        await self._on_both(act)
        seconds = time.monotonic() - began
        if title == Policy.__name__:
            await self._await_policies()
        await self._settle(lambda: self._parting or self._do_agree(position))
        if not self._parting:
            if any(one.parts_ways or not name for one, name in self._excuses(position)):
                await self._describe_queues()
                scene = self._scene(position)
                if races_with_ttl(scene, seconds) or races_in_cycle(scene) or races_in_commit(scene):
                    raise TooSlow
            self._judge(position, title)
            self._queues = {}

    async def _describe_queues(self):
        alone, ours = await self._on_both(Side.described_queues)
        self._queues = {
            name: Queue(settings_of(alone.get(name, row)), settings_of(row))
            for name, row in ours.items()
            if row["type"] == "quorum"
        }

    async def _await_policies(self):
        """Waits until a policy has reached the same queues on both. If it never does, its effects will show that."""
        deadline = time.monotonic() + POLICY_SECONDS
        while time.monotonic() < deadline:
            alone, ours = await self._on_both(Side.settings_from_policies)
            if alone == ours:
                return
            await asyncio.sleep(POLL_SECONDS)

    def _scene(self, position):
        step = next(iter(self._program[position:]), None)
        return Scene(self._program[:position], step, self._alone.seen, self._ours.seen, self._queues, self._counts)

    def _excuses(self, position):
        """Returns pairs of a difference in the current step and the name of the row that allows it, or None."""
        scene = self._scene(position)
        return [(difference, excuse(difference, scene)) for difference in compare(scene.alone, scene.ours)]

    def _do_agree(self, position):
        """Traits are final, so there is no point in waiting for them."""
        return all(one.aspect == Aspect.TRAIT or (name and not one.parts_ways) for one, name in self._excuses(position))

    async def _settle(self, is_reached):
        """Looks until nothing changes, and for longer if the brokers have not reached what is expected."""
        before, quiet_looks, changed_at = None, 0, 0.0
        while True:
            outlines = await self._on_both(Side.look)
            if not self._alone.ledger.published and is_reached():
                return  # Without messages, nothing is on its way that a second look could find.
            if outlines != before:
                before, quiet_looks, changed_at = outlines, 0, time.monotonic()
                await asyncio.sleep(self._ttl_seconds)
                continue
            quiet_looks += 1
            quiet_seconds = time.monotonic() - changed_at
            if is_reached() or (quiet_looks >= QUIET_LOOKS and quiet_seconds >= self._quiet_seconds):
                return
            await asyncio.sleep(min(quiet_seconds, self._quiet_seconds / QUIET_LOOKS))

    def _judge(self, position, title):
        self._result.outlines.append(self._alone.seen.outline())
        excuses = self._excuses(position)
        self._result.allowed |= {name for _, name in excuses if name}
        others = [difference for difference, name in excuses if not name]
        is_parting = any(difference.parts_ways for difference, _ in excuses)
        for difference in others:
            finding = Finding(position, title, [difference])
            is_own = difference.aspect == Aspect.TRAIT or not is_parting
            if is_own and all(known.kind != finding.kind for known in self._result.findings):
                self._result.findings.append(finding)
        if is_parting:
            self._endangered = endangered(self._scene(position))
            self._bystanders = bystanders(self._scene(position))
            texts = [f"alone: {text}" for text in self._alone.seen.error_texts[:1]]
            texts += [f"ours: {text}" for text in self._ours.seen.error_texts[:1]]
            self._parting = Finding(position, title, [one for one in others if one.aspect != Aspect.TRAIT], texts)
        for (aspect, queue), count in self._ours.seen.values.items():
            if aspect == Aspect.READY:
                self._counts[queue].append(count if isinstance(count, int) else 0)
