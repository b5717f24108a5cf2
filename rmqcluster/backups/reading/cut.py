"""Reads the messages of all quorum queues and streams as of one moment, without stopping anything.

A round of a *cut* takes these steps, each on all leaders at once (`erlang/backup/rmqcluster_backup_cut.erl`):

1. *List* each queue: which messages it has, and which of them no earlier cut has read.
2. When all are listed, *mark* the end of each queue's log.
3. *Read* those listed messages, and all that entered a queue between its listing and its mark, consumed or not.

A message that is in some queue between the first two steps was either listed there, or entered before the mark. So none
is missed that is moved by someone who awaits the confirm before acknowledging, or by RabbitMQ's dead-lettering. Only a
message in motion can be read twice.

If an entry leaves a log before it is read, or a leader changes, another round follows. It builds on this one as a cut
builds on the previous one (`held.py`), and so has little to read.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple

from rmqcluster.backups.model.batches import READABLE_TYPES, Omission, SavedQueue
from rmqcluster.backups.model.contents import QueueName
from rmqcluster.backups.model.held import HeldQueue
from rmqcluster.backups.reading.connection import Answer, Brokers
from rmqcluster.backups.reading.leader_reports import QueueReading, Store, failed
from rmqcluster.base.retry import Retry
from rmqcluster.base.text import printable
from rmqcluster.cluster.core.versions import MESSAGE_BACKUPS
from rmqcluster.errors import BrokerUnavailable

ROUNDS_MAX = 12  # in which entries may vanish, before the cut counts with that gap
RETRY_SECONDS = 30.0  # how long a queue may make no progress; an election takes far less
PAUSE_SECONDS = 1.0
Omit = Callable[[QueueName], Omission | None]
Held = Mapping[QueueName, HeldQueue]
Count = Callable[[int], None]  # takes a number of messages


class _Queue(NamedTuple):
    vhost: str
    name: str
    type: str
    id: str | None  # the name of its replicas

    @property
    def key(self) -> QueueName:
        return self.vhost, self.name


class _Catalog(NamedTuple):
    """What one member knows of the cluster."""

    queues: dict[QueueName, _Queue]
    members: list[str]  # those that it is connected to
    is_current: bool  # It has caught up with the majority.


def cut(
    brokers: Brokers, previous: Held, store: Store, omit: Omit = lambda _: None, progress: Count = lambda _: None
) -> list[HeldQueue]:
    """Return all durable queues that are not exclusive, sorted, and `store` those messages that `previous` lacks.

    `omit` says why a queue is not to be read, if it is not. `progress` gets the number of messages stored so far.
    A queue that cannot be read has the omission FAILED. Raises BrokerUnavailable if no member answers.
    """
    rounds = _Rounds(partial(_Round, brokers, store, omit), previous, progress)
    # The first rounds may themselves take long, and the time for more begins only after them.
    if rounds.run():
        Retry(RETRY_SECONDS, PAUSE_SECONDS, has_advanced=lambda: rounds.has_advanced).until_gone(rounds.run)
    return _with_counts(brokers, rounds.held, rounds.uncounted)


class _Rounds:
    """Takes one round upon the other."""

    def __init__(self, new_round: Callable[[Held, Count], "_Round"], previous: Held, progress: Count) -> None:
        self.held = previous
        self.uncounted: list[QueueName] = []
        self.has_advanced = False  # Messages have come from a queue that has then failed.
        self._new_round = new_round
        self._progress = progress
        self._messages = 0
        # Waiting for a queue that the previous cut has waited for in vain would delay every cut.
        self._hopeless = {key for key, queue in previous.items() if queue.saved.left_out is None}

    def run(self) -> list[QueueReading]:
        """Take rounds until nothing has vanished. Return the queues that have failed, and are worth waiting for."""
        for _ in range(ROUNDS_MAX):
            current = self._new_round(self.held, self._count)
            self.held = current.run()
            if not current.has_vanished:
                break
        self.uncounted = current.uncounted
        stuck = [reading for key, reading in current.readings.items() if reading.problem and key not in self._hopeless]
        self.has_advanced = any(reading.messages for reading in stuck)
        return [] if current.is_unknown_series else stuck

    def _count(self, messages: int) -> None:
        self._messages += messages
        self._progress(self._messages)


class _Round:
    """Takes the three steps once."""

    def __init__(self, brokers: Brokers, store: Store, omit: Omit, previous: Held, count: Count) -> None:
        self.readings: dict[QueueName, QueueReading] = {}
        self.uncounted: list[QueueName] = []  # the queues that were not even tried
        self.has_vanished = False  # An entry or a whole queue has escaped, so another round should follow at once.
        self.is_unknown_series = False  # No member has internals that we know.
        self._brokers = brokers
        self._previous = previous
        self._store = store
        self._omit = omit
        self._count = count
        self._numbered: list[QueueReading] = []
        self._marked: dict[str, list[int]] = defaultdict(list)  # the numbers of the queues that each member will read

    def run(self) -> dict[QueueName, HeldQueue]:
        queues, members, is_current = self._first_catalog()
        unreached = self._brokers.reach(members)
        versions = self._brokers.versions
        unknown = {node: version for node, version in versions.items() if not MESSAGE_BACKUPS.works_on(version)}
        known = [node for node in versions if node not in unknown]
        self.is_unknown_series = not known
        reasons = [*(_unknown_series(*member) for member in unknown.items()), *unreached.values()]
        self._list_and_mark(queues.values(), known, reasons, are_new=False)
        # A message may have moved into a queue that was declared meanwhile.
        later = self._catalog() if known else None
        if later is not None and (new := [queue for key, queue in later.queues.items() if key not in queues]):
            self._list_and_mark(new, known, reasons, are_new=True)
            queues |= {queue.key: queue for queue in new}
        self._read()
        held = {key: self._held(queue) for key, queue in queues.items()}
        lacks_new_queues = later is None and bool(known)
        self.has_vanished = lacks_new_queues or any(reading.has_vanished for reading in self._numbered)
        for key in [key for key, reading in self.readings.items() if reading.problem]:
            if later is not None and later.is_current and key not in later.queues:
                del held[key], self.readings[key]
                self.has_vanished = True
        for key in () if is_current else self._previous.keys() - held.keys():
            held[key] = failed(self._previous[key], "no member that has a majority can tell whether it was deleted")
        return held

    def _first_catalog(self) -> _Catalog:
        """Return a catalog, if possible from a member that has caught up with the majority."""
        brokers = self._brokers
        outdated = None
        reason = "none is known here"
        for node in brokers.candidates:
            try:
                brokers.connect(node)
            except BrokerUnavailable as error:
                reason = str(error)
                continue
            if (catalog := self._catalog()) is None:
                reason = f"{node} does not list the queues"
            elif catalog.is_current:
                return catalog
            else:
                outdated = node, catalog
        if outdated is None:
            raise BrokerUnavailable(f"no broker can be asked: {reason}")
        brokers.connect(outdated[0])
        return outdated[1]

    def _catalog(self) -> _Catalog | None:
        """Ask the current member for its catalog. Return None if it does not answer."""
        assert self._brokers.node is not None
        (answer,) = _step(self._brokers, "queues", {self._brokers.node: {}}).values()
        if "problem" in answer:
            return None
        queues = (_Queue(*row) for row in answer["queues"])
        return _Catalog({queue.key: queue for queue in queues}, answer["members"], answer["is_current"])

    def _omission(self, queue: _Queue) -> Omission | None:
        return self._omit(queue.key) if queue.type in READABLE_TYPES else Omission.TYPE

    def _list_and_mark(
        self, queues: Iterable[_Queue], members: list[str], reasons: list[str], *, are_new: bool
    ) -> None:
        """`reasons` says why other members cannot be asked."""
        located = _step(self._brokers, "locate", {node: {} for node in members})
        replicas, leaders = _replicas_and_leaders(located)
        reasons = reasons + [answer["problem"] for answer in located.values() if "problem" in answer]
        jobs: dict[str, list[dict[str, Any]]] = defaultdict(list)
        for queue in queues:
            if self._omission(queue):
                continue
            previous = None if are_new else self._previous.get(queue.key)
            if previous is None or previous.saved.type != queue.type:
                previous = HeldQueue(SavedQueue(*queue.key, queue.type))
            reading = self.readings[queue.key] = QueueReading(previous, replicas[queue.id])
            if queue.id in leaders:
                job = {"number": len(self._numbered), "id": queue.id, "is_new": are_new}
                jobs[leaders[queue.id]].append(reading.job() | job)
                self._numbered.append(reading)
            else:
                reading.abandon(reasons[0] if reasons else "it has no leader")
        answering = [node for node, answer in located.items() if "problem" not in answer]
        numbers = {node: [job["number"] for job in node_jobs] for node, node_jobs in jobs.items()}
        listings = _step(self._brokers, "list", {node: {"queues": jobs[node], "members": answering} for node in jobs})
        marks = _step(self._brokers, "mark", {node: {} for node in jobs})
        for number, facts in (*_by_queue(listings, numbers), *_by_queue(marks, numbers)):
            reading = self._numbered[number]
            if "problem" not in facts:
                reading.take_listing(facts)
            elif not reading.problem:
                reading.abandon(facts["problem"])
        for node in jobs:
            self._marked[node] += [number for number in numbers[node] if not self._numbered[number].problem]

    def _read(self) -> None:
        def again(numbers: list[int]) -> list[tuple[int, int]]:
            return [(number, part.last) for number in numbers if (part := self._numbered[number].straddling())]

        requests = {
            node: {"verb": "cut", "step": "read", "again": again(numbers)} for node, numbers in self._marked.items()
        }
        for number, facts in _by_queue(self._brokers.ask_all(requests, self._take_part), self._marked):
            self._numbered[number].take_end(facts)

    def _take_part(self, facts: Answer, data: memoryview) -> None:
        self._numbered[facts["queue"]].take_part(facts, self._store(bytes(data)) if facts["lanes"] else None)
        self._count(facts["messages"])

    def _held(self, queue: _Queue) -> HeldQueue:
        if queue.key not in self.readings or self.is_unknown_series:
            self.uncounted.append(queue.key)
        if queue.key in self.readings:
            return self.readings[queue.key].result(self._store)
        return HeldQueue(SavedQueue(*queue.key, queue.type, omission=self._omission(queue), left_out=None))


def _step(brokers: Brokers, step: str, arguments: Mapping[str, Mapping[str, Any]]) -> dict[str, Answer]:
    return brokers.ask_all({node: {"verb": "cut", "step": step, **argument} for node, argument in arguments.items()})


def _replicas_and_leaders(located: Mapping[str, Answer]) -> tuple[dict[str | None, list[int]], dict[str | None, str]]:
    """Return the ids of each queue's replicas, and the member of its newest leader, by the queue's id."""
    replicas: dict[str | None, list[int]] = defaultdict(list)
    claims = []
    for node, answer in located.items():
        for queue_id, replica, rank in answer.get("replicas", ()):
            replicas[queue_id].append(replica)
            if rank is not None:
                claims.append((rank, queue_id, node))
    return replicas, {queue_id: node for _, queue_id, node in sorted(claims)}


def _by_queue(answers: Mapping[str, Answer], numbers: Mapping[str, list[int]]) -> list[tuple[int, Answer]]:
    """Return the facts about each queue with its number. A member's problem is that of all its queues."""
    facts: list[tuple[int, Answer]] = []
    for node, answer in answers.items():
        facts += [(number, answer) for number in numbers[node]] if "problem" in answer else answer["queues"]
    return facts


def _unknown_series(node: str, version: str) -> str:
    return f"this rmqcluster does not know the internals of RabbitMQ {printable(version, 40)}, which {node} runs"


def _with_counts(brokers: Brokers, held: Held, uncounted: list[QueueName]) -> list[HeldQueue]:
    """Return the queues, sorted, and with the number of messages that were left out of the `uncounted` ones."""
    queues = dict(held)
    if uncounted and brokers.node is not None:
        (answer,) = _step(brokers, "count", {brokers.node: {"queues": uncounted}}).values()
        for vhost, name, _, _, messages, _ in answer.get("queues", ()):
            queue = queues[vhost, name]
            queues[vhost, name] = replace(queue, saved=replace(queue.saved, left_out=messages))
    return [queues[key] for key in sorted(queues)]
