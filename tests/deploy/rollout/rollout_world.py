"""A platform and its cluster in memory. It asserts the promises of a change on every action, and can kill the command.

Like Swarm, it acts later than it is told: a member that was deployed keeps running for a while, and then boots.
"""

import json
import random
from dataclasses import dataclass, replace

from rmqcluster.base.process.programs import Completed
from rmqcluster.cluster.core.operations import TOO_FEW_REPLICAS
from rmqcluster.cluster.core.versions import series
from rmqcluster.deploy.rollout.loop import Rollout, Timer
from rmqcluster.deploy.rollout.model import Companion, Deployment, Intent, Seat
from rmqcluster.deploy.rollout.questions import Observer
from rmqcluster.deploy.rollout.survey import Survey, SurveyedMember, unanswered
from rmqcluster.errors import OperationRefused, PlatformUnavailable
from tests.support.builders.flags_by_series import FLAGS

NAMES = [f"m{number}" for number in range(1, 8)]
BROKEN = "broken"  # a configuration with which no broker boots
OK = Completed(0)


class Killed(BaseException):
    """As SIGKILL: nothing is cleaned up."""


@dataclass(frozen=True)
class Spec:
    version: str = "4.1.3"
    size: int = 3
    config: str = "a"


@dataclass
class Member:
    spec: Spec
    previous: Spec | None = None
    revision: int = 1
    instance: int = 1  # the revision that runs
    state: str = "up"  # or booting, failed, forgotten
    drained: bool = False
    caught_up: bool = True
    crashes: bool = False  # the platform sees it fail


def _fields(record):
    return {name: getattr(record, name) for name in record.__slots__}


def node(name):
    return f"rabbit@{name}"


class World:
    def __init__(self, spec=None, seed=0, pending=()):
        self.wanted = spec or Spec()
        self.members = {name: Member(self.wanted) for name in NAMES[: self.wanted.size]}
        self.listed = set(self.members)
        self.disks = dict.fromkeys(self.members, self.wanted.version)
        self.services, self.wanted_services = {"redis": 1}, {"redis": 1}
        self.pending, self.is_spread = set(pending), True
        self.classic = {}  # queue -> member
        self.transient = {}  # member -> its answer to `survey --transient`, or None if it gives none
        self.counted_by = []
        self.stored, self.note = "", ""
        self.as_deployed = False
        self.random, self.now = random.Random(seed), 0.0
        self.silent_until = 0.0
        self.kill_at = self.flaky = 0
        self.points = 0
        self.actions, self.said, self.restarted = [], [], []

    # The operator

    def edit(self, **changes):
        self.wanted = replace(self.wanted, **changes)

    def plan(self):
        return Observer(self).plan()

    def up(self, plan=None):
        if plan is None:
            flaky, self.flaky = self.flaky, 0
            plan, self.flaky = self.plan(), flaky
        if plan.refusals:
            raise OperationRefused(plan.refusals[0])
        Rollout(self, plan, "make up", self.said.append, Timer(self.sleep, lambda: self.now)).run()

    def flush_redis(self):
        self.silent_until, self.note = self.now + 3, ""

    # Time

    def sleep(self, seconds):
        self.now += seconds
        for name, one in self.members.items():
            if self.random.random() < 0.5:
                self._advance(name, one)

    def _advance(self, name, one):
        if one.instance != one.revision:
            one.instance, one.state, one.drained, one.caught_up = one.revision, "booting", False, False
            self._check_majority()
        elif one.state == "booting":
            self._boot(name, one)
        elif one.state == "up" and not one.drained:
            one.caught_up = True

    def _boot(self, name, one):
        if name in self.disks and name not in self.listed:
            one.state = "forgotten"
            return
        assert series(one.spec.version) >= series(self.disks.get(name, "0.0")), "a newer disk meets an older RabbitMQ"
        self.disks[name] = one.spec.version
        one.state = "failed" if one.spec.config == BROKEN else "up"
        if one.state == "up" and name not in self.listed:
            self.listed.add(name)
            self.is_spread = False
        elif name not in self.listed:
            del self.disks[name]

    def _serves(self, name):
        return name in self.members and self.members[name].state == "up"

    def _is_whole(self, but=""):
        others = [self.members.get(name) for name in self.listed - {but}]
        return all(one and one.state == "up" and one.caught_up and one.instance == one.revision for one in others)

    def _check_majority(self):
        serving = [name for name in self.listed if self._serves(name)]
        assert len(self.listed) < 3 or len(serving) >= len(self.listed) - 1 or self.had_outage

    had_outage = False

    # The platform

    def _point(self):
        self.points += 1
        if self.points == self.kill_at:
            raise Killed
        if self.random.random() < self.flaky:
            raise PlatformUnavailable("no leader")

    def observe(self):
        companions = [
            Companion(name, ("differs",), early=name == "redis")
            for name, wanted in self.wanted_services.items()
            if self.services.get(name) != wanted
        ]
        companions += [Companion(name, (), wanted=False) for name in self.services.keys() - self.wanted_services.keys()]
        seats, intent = tuple(map(self._seat, NAMES)), Intent.from_text(self.stored)
        if self.as_deployed:
            return Deployment(seats, intent=intent)
        return Deployment(seats, self.wanted.size, self.wanted.version, tuple(companions), intent)

    def _seat(self, name):
        one = self.members.get(name)
        wanted = one is not None if self.as_deployed else name in NAMES[: self.wanted.size]
        if one is None:
            return Seat(name, node(name), wanted)
        keys = () if self.as_deployed else ("version", "config")
        differences = tuple(f"{key} differs" for key in keys if getattr(one.spec, key) != getattr(self.wanted, key))
        is_current, crashed = one.instance == one.revision, one.state == "failed" and one.crashes
        return Seat(
            *(name, node(name), wanted, True, not crashed, str(one.revision), str(one.instance)),
            *(one.spec.version, one.spec.size, differences),
            failure="exit 78" if crashed and is_current else "",
        )

    def remember(self, intent):
        self._point()
        self.stored = intent.as_text()
        self._point()

    def deploy(self, names):
        self._point()
        self.actions.append(("deploy", *names))
        for name in names:
            if name not in NAMES:
                self.services[name] = self.wanted_services[name]
            elif name in self.members:
                self._replace(name, self.members[name].spec if self.as_deployed else self.wanted)
            else:
                self.members[name] = Member(self.wanted, state="booting", caught_up=False)
        self._point()

    def _replace(self, name, spec):
        one = self.members[name]
        if one.state == "up" and len(self.listed) >= 3:
            assert self._is_whole(but=name), f"{name} is stopped while another member is away"
            assert one.drained or self.undrainable, f"{name} is stopped without a drain"
        if series(spec.version) != series(one.spec.version):
            assert self.pending <= {"khepri_db"}, "a hop with flags that are not enabled"
        one.previous, one.spec, one.revision = one.spec, spec, one.revision + 1
        self.restarted.append(name)

    undrainable = False
    drain_refusal = Completed(1, json.dumps({"outcome": "refused", "text": "q", "code": TOO_FEW_REPLICAS}).encode())

    def roll_back(self, name):
        self._point()
        self.actions.append(("roll back", name))
        self._replace(name, self.members[name].previous)
        self._point()

    def remove(self, names):
        self._point()
        self.actions.append(("remove", *names))
        assert self.listed.isdisjoint(names), "a member is removed before it has left"
        for name in names:
            (self.members if name in NAMES else self.services).pop(name)
        self._point()

    # The commands inside

    def _count_transient(self, nodes):
        self.counted_by.append(nodes[-1].partition("@")[2])
        counts = {node: self.transient.get(node.partition("@")[2], []) for node in nodes}
        if counts[nodes[-1]] is None:
            return Completed(69)
        answer = {"transient_by_node": {node: queues for node, queues in counts.items() if queues is not None}}
        return Completed(0, json.dumps(answer).encode())

    def invoke(self, arguments, seconds):
        command, names = arguments[0], [one.partition("@")[2] for one in arguments if one.startswith("rabbit@")]
        if arguments[-1].startswith("--transient="):
            return self._count_transient([argument.partition("=")[2] for argument in arguments[1:]])
        if command == "survey":
            self.note = "" if "--end-note" in arguments else arguments[2] if "--note" in arguments else self.note
            return Completed(0, json.dumps(self._survey(), default=_fields).encode())
        if "--plan" in arguments:
            return Completed(0, json.dumps(getattr(self, f"_{command}_plan")(names)).encode())
        self._point()
        if self.now < self.silent_until:
            return Completed(69, b"", b"rmqcluster: Redis does not answer")
        self.actions.append((command, *names))
        found = getattr(self, f"_{command}")(*names)
        self._point()
        return found or OK

    def _survey(self):
        if self.now < self.silent_until or all(one.state == "failed" for one in self.members.values()):
            return unanswered("nobody answers")
        failures = {"failed": "broker configuration: no", "forgotten": "FORGOTTEN: by its peers"}
        members = {
            node(name): SurveyedMember(
                *(one.state == "up", one.state == "up", one.drained, one.spec.version, f"s{one.instance}"),
                *(one.state, failures.get(one.state, ""), one.state == "forgotten"),
            )
            for name, one in self.members.items()
        }
        # The cluster knows nothing of a restart that was ordered and has not begun.
        behind = [name for name in sorted(self.listed) if not self._serves(name) or not self.members[name].caught_up]
        lacking = f"{behind[0]} is behind" if behind else "" if self.listed else "no cluster yet"
        size = len(self.members) if self.as_deployed else self.wanted.size
        unsettled = lacking or ("" if len(self.listed) == size else "another size")
        listed = tuple(map(node, sorted(self.listed)))
        return Survey(members, listed, node("m1"), "", lacking, unsettled)

    def _drain(self, name):
        if self.undrainable:
            return self.drain_refusal
        assert self._is_whole(but=name), f"{name} is drained while another member is away"
        self.members[name].drained, self.members[name].caught_up = True, False
        return None

    def _finalize_plan(self, _):
        oldest = min(series(one.spec.version) for one in self.members.values())
        enabled = FLAGS["{}.{}".format(*oldest)] - self.pending
        return {"enabled": sorted(enabled), "pending": sorted(self.pending), "deprecated": self.deprecated}

    deprecated = ()

    def _finalize(self):
        assert self._is_whole()
        assert len({series(one.spec.version) for one in self.members.values()}) == 1
        self.pending &= {"khepri_db"}

    def _retire_plan(self, names):
        return {"refusals": [f"{queue} would be lost" for queue, name in self.classic.items() if name in names]}

    def _retire(self, *names):
        if self._retire_plan(names)["refusals"] or not all(self._serves(name) for name in self.listed):
            return Completed(1, b"", b"refused")
        for name in names:
            assert {self.members[other].spec.size for other in NAMES[: self.wanted.size]} == {self.wanted.size}
            self.listed.discard(name)
            self.members[name].state = "forgotten"
            self._point()
        return None

    def _rejoin(self, name):
        assert self.members[name].state == "forgotten"
        del self.disks[name]
        self.members[name].state = "booting"

    def _rebalance(self):
        assert self._is_whole()
        self.is_spread = True

    def assert_arrived(self):
        assert {name: one.spec for name, one in self.members.items()} == dict.fromkeys(
            NAMES[: self.wanted.size], self.wanted
        )
        assert self.listed == self.members.keys()
        assert self._is_whole()
        assert (self.services, self.is_spread, self.stored, self.note) == (self.wanted_services, True, "", "")
        assert not self.plan().steps
