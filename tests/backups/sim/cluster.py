"""A cluster in memory. Its quorum queues have logs, and it answers what the Erlang in a broker would."""

import json
import math
import random
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field

from rmqcluster.backups.model.contents import NEEDED_PARAMETER
from rmqcluster.backups.model.held import ROW, ROW_COUNT
from rmqcluster.backups.reading import brokers, definitions
from rmqcluster.broker.definitions.reading import identity
from rmqcluster.broker.node import purge_detector
from rmqcluster.errors import BrokerUnavailable, CommandFailed
from tests.backups.sim.ledger import Cut, Entry, Ledger, Loss

NODE = "rabbit@a"
VERSION = "4.3.6"
RECORD_BYTES = 200
PART_MESSAGES = 10
CLASSIC = "legacy"


@dataclass
class Queue:
    replica: int
    index: int = 1  # the last one of its log
    ready: list[Entry] = field(default_factory=list)
    held: list[Entry] = field(default_factory=list)  # by consumers
    entered: list[Entry] = field(default_factory=list)  # all that it ever had
    has_leader: bool = True
    progress: tuple[str, int] | None = None  # an unfinished restore's id and position


class Cluster:
    def __init__(self, name: str, ledger: Ledger, rng: random.Random, true_seconds: Callable[[], float]) -> None:
        self.name = name
        self.queues: dict[str, Queue] = {}
        self.rows: dict[str, list[dict]] = {"users": [{"name": "admin", "tags": []}], "vhosts": [{"name": "/"}]}
        self.parameters: dict[str, object] = {"rmqcluster": {"cluster_id": name, "stamp": "provisioned"}}
        self.points_record = ""
        self.point_request = ""
        self.classic_messages: int | None = 0  # of the queue CLASSIC; None while its member is dead
        self.is_reachable = True
        self.site: dict | None = None  # its state; None if it has no gate
        self.asking_until = -math.inf
        self.skew_seconds = 0.0
        self.places_losses = True  # The detector of an earlier release knows neither replicas nor indexes.
        self.lag_seconds = 0.0  # until the detector reports a loss
        self.written: list[tuple[str, bytes]] = []  # by restores
        self.marked: list[float] = []  # the stamps of the points that they have said they need
        self._ledger = ledger
        self._rng = rng
        self._true_seconds = true_seconds
        self._started_at = true_seconds() - 3600
        self._reports: list[tuple[float, dict]] = []

    def clock(self) -> float:
        return self._true_seconds() + self.skew_seconds

    @property
    def role(self) -> str:
        return (self.site or {}).get("role", "serving")

    @property
    def is_asking(self) -> bool:
        return self.role == "serving" and self._true_seconds() < self.asking_until

    @property
    def admits_applications(self) -> bool:
        return self.is_reachable and self.role == "serving" and not self.is_asking

    def swap_site(self, state: dict) -> dict | None:
        if state["serial"] != self.site.get("serial", 0):
            return None
        self.site = json.loads(json.dumps(state)) | {"serial": state["serial"] + 1}
        self.asking_until = self.asking_until if self.role == "serving" else -math.inf
        return self.site

    def remove(self, role: str, rows: list) -> None:
        self._require_role(role)
        for section, row in rows:
            if section == "queues":
                self.queues.pop(row["name"], None)
            else:
                self.rows[section] = [
                    old for old in self.rows[section] if identity(section, old) != identity(section, row)
                ]

    def empty(self, role: str) -> None:
        self._require_role(role)
        self.classic_messages = 0
        for queue in self.queues.values():
            queue.index += 1
            queue.ready = []

    def _require_role(self, role: str) -> None:
        if role != self.role:
            raise BrokerUnavailable("the site has another role")

    def declare(self, name: str) -> Queue:
        return self.queues.setdefault(name, Queue(self._rng.getrandbits(32)))

    def publish(self, name: str, count: int) -> None:
        self.enqueue(name, [self._rng.randbytes(RECORD_BYTES) for _ in range(count)])

    def enqueue(self, name: str, records: list[bytes]) -> None:
        queue = self.declare(name)
        for record in records if queue.has_leader else ():
            queue.index += 1
            queue.ready.append(Entry(self._ledger.next(), queue.index, record))
            queue.entered.append(queue.ready[-1])

    def consume(self, name: str, count: int, *, keeps: int = 0) -> list[bytes]:
        """Acknowledge what consumers hold and `count` more. They then hold `keeps` others."""
        queue = self.queues.get(name)
        if queue is None or not queue.has_leader:
            return []
        done = queue.held + queue.ready[:count]
        queue.held, queue.ready = queue.ready[count : count + keeps], queue.ready[count + keeps :]
        queue.index += 1
        return [entry.record for entry in done]

    def purge(self, name: str) -> None:
        if (queue := self.queues.get(name)) and queue.has_leader:
            queue.index += 1
            self._lose(name, "purge", queue, queue.ready, index=queue.index)
            queue.ready = []

    def delete(self, name: str) -> None:
        if queue := self.queues.pop(name, None):
            place = {"index": queue.index + 1} if queue.has_leader else {}
            self._lose(name, "deletion", queue, queue.ready + queue.held, **place)

    def restart(self) -> None:
        """All brokers stop at once, and so forget the losses."""
        self._reports, self._started_at = [], self._true_seconds()
        for loss in self._ledger.losses:
            loss.is_known &= loss.cluster != self.name

    def _lose(self, name: str, kind: str, queue: Queue, removed: list[Entry], **place: int) -> None:
        order, row = self._ledger.next(), None
        if queue.ready or not queue.has_leader:
            row = {"messages": len(queue.ready) if queue.has_leader else None}
            row |= {"id": f"loss-{order}", "kind": kind, "at_ms": int(1000 * self.clock()), "vhost": "/", "queue": name}
            row |= {"account": "ada", "node": NODE, "is_classic": False}
            row |= {"replicas": [queue.replica], **place} if self.places_losses else {}
            self._reports.append((self._true_seconds() + self.lag_seconds, row))
        if removed or row:
            self._ledger.losses.append(Loss(self.name, name, order, set(removed), row, is_known=row is not None))

    def parameter_rows(self) -> list[dict]:
        return [{"name": name, "value": value} for name, value in self.parameters.items()]

    def export(self) -> dict:
        kinds = dict.fromkeys(self.queues, "quorum") | {CLASSIC: "classic"}
        names = [{"vhost": "/", "name": name, "durable": True, "auto_delete": False} for name in kinds]
        rows = {
            "rabbitmq_version": VERSION,
            **self.rows,
            "queues": [row | {"arguments": {"x-queue-type": kinds[row["name"]]}} for row in names],
            "global_parameters": self.parameter_rows(),
        }
        queues = [{"vhost": "/", "name": name, "type": kind, "members": [NODE]} for name, kind in kinds.items()]
        found = {"definitions": rows, "queues": queues, "nodes": {NODE: True}, "internal_exchanges_included": True}
        return json.loads(json.dumps(found | {"is_exact": True}))

    def import_rows(self, sections: dict[str, list[dict]]) -> None:
        for section, rows in json.loads(json.dumps(sections)).items():
            for row in rows:
                if section == "queues":
                    self.declare(row["name"])
                elif section == "global_parameters":
                    self.parameters[row["name"]] = row["value"]
                    self.marked += row["value"].values() if row["name"] == NEEDED_PARAMETER else ()
                else:
                    others = [
                        old for old in self.rows.get(section, ()) if identity(section, old) != identity(section, row)
                    ]
                    self.rows[section] = [*others, row]

    def evaluate(self, expression: str) -> object:
        if expression == definitions.CHECKSUM:
            return repr((list(self.queues), self.rows, self.parameters))
        if expression == brokers._UPTIMES:
            return [1000 * (self._true_seconds() - self._started_at)]
        if expression == purge_detector.TIME:
            return int(1000 * self.clock())
        assert "rmqcluster_purges" in expression
        return [[row for due, row in self._reports if due <= self._true_seconds()]]

    def counts(self) -> list[list]:
        rows = [["/", CLASSIC, "classic", NODE, self.classic_messages, self.classic_messages]]
        for name, queue in self.queues.items():
            messages = len(queue.ready) + len(queue.held) if queue.has_leader else None
            rows.append(["/", name, "quorum", NODE, messages, messages and messages * RECORD_BYTES])
        return rows

    def positions(self) -> dict[str, list]:
        found: dict[str, list] = {}
        for name, queue in self.queues.items():
            if queue.progress:
                found.setdefault(queue.progress[0], []).append(["/", name, queue.progress[1], None, bool(queue.held)])
        return found


class Brokers:
    """One process's connection. Anything can happen in `step`, which precedes each request."""

    node = NODE
    candidates = (NODE,)
    versions = {NODE: VERSION}  # noqa: RUF012

    def __init__(self, cluster: Cluster, ledger: Ledger, step: Callable[[str], None]) -> None:
        self.cut: Cut | None = None
        self._cluster = cluster
        self._ledger = ledger
        self._step = step
        self._listed: dict[int, tuple[str, Queue, int, list[tuple[Entry, int]]]] = {}
        self._marked: dict[int, tuple[list[tuple[Entry, int]], list[tuple[Entry, int]]]] = {}
        self._answers: deque[dict | CommandFailed] = deque()
        self._broken: set[str] = set()

    def reached(self, what: str) -> Cluster:
        self._step(what)
        if not self._cluster.is_reachable:
            raise BrokerUnavailable("no broker answers")
        return self._cluster

    def connect(self, _node: str | None = None) -> None:
        self.reached("connect")

    def reach(self, _nodes: object) -> dict:
        return {}

    def evaluate(self, expression: str) -> object:
        cluster = self.reached("evaluate")
        if self.cut and not self.cut.arrived:
            self.cut.ended = self._ledger.next()
        return cluster.evaluate(expression)

    def call(self, request: dict) -> dict:
        cluster = self.reached(request["verb"])
        for queue in cluster.queues.values() if request["verb"] == "forget" else ():
            if queue.progress and queue.progress[0] == request["restore"]:
                queue.progress = None
        return {"queues": cluster.counts(), "disks": [], "positions": cluster.positions(), "is_locked": True}

    def send(self, request: dict, records: bytes) -> None:
        """Write a batch. Its position is stored in a second step, as in a broker."""
        cluster, name = self.reached("write"), request["name"]
        queue = cluster.queues.get(name)
        if queue and request["position"] == 0:
            queue.progress = request["restore"], 0
        if name in self._broken or not (queue and queue.has_leader and queue.progress):
            self._broken.add(name)
            self._answers.append(CommandFailed("it was deleted, or has no leader"))
            return
        messages = [bytes(records[start : start + RECORD_BYTES]) for start in range(0, len(records), RECORD_BYTES)]
        cluster.enqueue(name, messages)
        cluster.written += [(name, message) for message in messages]
        self.reached("advance")
        queue.progress = request["restore"], request["position"] + request["messages"]
        self._answers.append({})

    def receive(self) -> tuple[dict, bytes]:
        if isinstance(answer := self._answers.popleft(), CommandFailed):
            raise answer
        return answer, b""

    def ask_all(self, requests: dict, take_part: Callable | None = None) -> dict:
        """Take a step of a cut."""
        if not requests:
            return {}
        request = requests[NODE]
        cluster = self.reached(request["step"])
        if cluster.role == "returning" and request["step"] == "queues":  # No ledger has this cut.
            self.cut = Cut(cluster.name, 0, 0)
        match request["step"]:
            case "queues":
                rows = [["/", name, "quorum", name] for name in cluster.queues] + [["/", CLASSIC, "classic", None]]
                return {NODE: {"queues": rows, "members": [NODE], "is_current": True}}
            case "locate":
                rows = [[name, each.replica, 1 if each.has_leader else None] for name, each in cluster.queues.items()]
                return {NODE: {"replicas": rows}}
            case "list":
                return {NODE: {"queues": [[job["number"], self._list(job)] for job in request["queues"]]}}
            case "mark":
                return {NODE: {"queues": self._mark()}}
            case "read":
                return {NODE: {"queues": self._read(take_part)}}
        return {NODE: {"queues": [row for row in cluster.counts() if ("/", row[1]) in request["queues"]]}}

    def _list(self, job: dict) -> dict:
        name = job["id"]
        queue = self.reached("list one").queues.get(name)
        if queue is None or not queue.has_leader:
            return {"problem": "its leader has stopped"}
        ready, held, applied = ([], [], 0) if job["is_new"] else (queue.ready, queue.held, queue.index)
        continues = bool(job["bookmark"]) and queue.replica in job["replicas"] and not job["is_new"]
        rows = [(entry, 255) for entry in held] + [(entry, 1) for entry in ready]
        unread = [row for row in rows if not continues or row[0].index > job["read_to"]]
        self._listed[job["number"]] = name, queue, applied, unread
        self.cut.listed[name] = self._ledger.next()
        self.cut.indexes[name] = queue.index
        self.cut.entries[name] = [entry for entry, _ in rows]
        listing = {"replica": queue.replica, "read_to": applied}
        if continues and job["read_to"] == applied:
            return listing | {"is_unchanged": True}
        listing |= {"continues": continues, "heads": [[1, entry.index] for entry in ready[:1]], "unlisted": 0}
        listing |= {"irregular": [entry.index for entry in held], "messages": len(rows), "unread": len(unread)}
        return listing | {"bookmark": "" if job["is_new"] else "read", "has_consumers": bool(held)}

    def _mark(self) -> list:
        failed = []
        for number, (name, queue, applied, unread) in self._listed.items():
            if self._cluster.queues.get(name) is queue and queue.has_leader:
                in_motion = [entry for entry in queue.entered if entry.index > applied]
                self.cut.entries[name] += in_motion
                self._marked[number] = unread, [(entry, 255) for entry in in_motion]
            else:
                del self.cut.listed[name], self.cut.entries[name]
                failed.append([number, {"problem": "its leader has stopped"}])
        self._listed = {}
        return failed

    def _read(self, take_part: Callable) -> list:
        marked, self._marked = self._marked, {}
        for number, both in marked.items():
            for kind, rows in zip(("listed", "in_motion"), both, strict=True):
                for start in range(0, len(rows), PART_MESSAGES):
                    part = rows[start : start + PART_MESSAGES]
                    heads = b"".join(ROW.pack(entry.index, lane, 1, RECORD_BYTES) for entry, lane in part)
                    data = ROW_COUNT.pack(len(part)) + heads + b"".join(entry.record for entry, _ in part)
                    lanes = list({lane: entry.index for entry, lane in part}.items())
                    facts = {"queue": number, "kind": kind, "damage": [], "lanes": lanes, "first": part[0][0].index}
                    take_part(facts | {"messages": len(part), "bytes": len(part) * RECORD_BYTES}, memoryview(data))
        return [[number, {"has_vanished": False}] for number in marked]

    def forget_cut(self) -> None:
        self._listed, self._marked = {}, {}
