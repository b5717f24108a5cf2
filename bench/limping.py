"""What a lasting fault of one member or link costs clients, beside RabbitMQ alone. As root.

`python -m bench.limping` measures chosen cases and sides, and leaves the report as it is.
"""

import argparse
import os
import shutil
import signal
import time
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass, field
from enum import Enum, auto
from functools import partial
from pathlib import Path

from bench import sides
from bench.limping_timeline import Reading, Timeline
from bench.rivals import Say
from bench.sides import Side
from bench.table import Row, version
from rmqcluster.deploy.demo import rabbitmq, tcp_ports
from tests.support import limping_faults as faults
from tests.support import paced_clients
from tests.support.clusters.netcluster import NetCluster
from tests.support.limping_faults import Roles
from tests.support.paced_clients import PacedClients

USUAL_SECONDS = 5.0
FAULT_SECONDS = 80
JUDGED_SECONDS = 20.0  # the last of the fault
RECOVERY_SECONDS = 300.0
DELIVERY_SECONDS = 120.0  # TCP may take this long to try again
NAMED_SECONDS_MAX = 30.0
STEADINESS_MIN = 0.9
SHARE_MIN = 0.8


class Scope(Enum):
    LINK = auto()
    MEMBER = auto()
    ALL_LINKS = auto()


@dataclass(frozen=True, slots=True)
class Case:
    title: str
    fault: Callable[[NetCluster, Roles], AbstractContextManager[None]]
    scope: Scope
    may_set_aside: bool = True
    needs_redis: bool = False


CASES = {
    "cut": Case("two members cannot reach each other", faults.cut_link, Scope.LINK),
    "mtu": Case("a member's large packets vanish", faults.drop_large_packets, Scope.MEMBER),
    "loss": Case("a member loses 20 % of its packets", faults.lose_packets, Scope.MEMBER),
    "stall": Case("a member stalls for 10 s in every 13", faults.stall_repeatedly, Scope.MEMBER),
    "light-loss": Case(
        "a member loses 5 % of its packets", partial(faults.lose_packets, share=0.05), Scope.MEMBER, may_set_aside=False
    ),
    "one-way": Case("a link is cut in one direction", faults.cut_one_way, Scope.LINK),
    "throttle": Case("a member gets 5 % of a core", faults.throttle_processor, Scope.MEMBER),
    "throttle-hard": Case("a member gets 1 % of a core", partial(faults.throttle_processor, share=0.01), Scope.MEMBER),
    "cut-port": Case("a link is cut on the brokers' port", partial(faults.cut_link, only_brokers=True), Scope.LINK),
    "mtu-port": Case(
        "a member's large packets vanish on the brokers' port",
        partial(faults.drop_large_packets, only_brokers=True),
        Scope.MEMBER,
    ),
    "cut-no-redis": Case(
        "a link is cut while Redis is down", faults.cut_link_without_redis, Scope.LINK, needs_redis=True
    ),
    "all-loss": Case("all links lose 20 %", faults.lose_packets_everywhere, Scope.ALL_LINKS, may_set_aside=False),
    "all-delay": Case("all links add 50 ms each way", faults.delay_everywhere, Scope.ALL_LINKS, may_set_aside=False),
}


@dataclass(frozen=True, slots=True)
class Outcome:
    named_after: float | None
    steadiness: float  # the share of the readings from then on that name the fault
    shares: dict[str, float]  # of the usual rate, by client
    lost: int
    withheld: int  # delivered only after the consumers had connected again
    disconnections: int
    set_aside: dict[str, float]  # the second at which each node was first reported so
    healthy_after: float | None

    def meets(self, case: Case) -> bool:
        if self.lost or self.withheld or self.healthy_after is None:
            return False
        if not case.may_set_aside:
            return not self.set_aside and (case.scope is Scope.ALL_LINKS or not self.disconnections)
        is_named = self.named_after is not None and self.named_after <= NAMED_SECONDS_MAX
        is_served = min(self.shares.values()) >= SHARE_MIN
        return is_named and self.steadiness >= STEADINESS_MIN and is_served and len(self.set_aside) <= 1

    def cell(self, *, is_ours: bool) -> str:
        parts = [f"{min(self.shares.values()):.2f} of the usual rate", f"{self.lost} lost"]
        if self.withheld:
            parts.append(f"{self.withheld} withheld")
        parts.append(f"{self.disconnections} disconnected")
        if is_ours:
            if self.named_after is None:
                parts.append("not named")
            else:
                parts.append(f"named after {self.named_after:.0f} s, then in {100 * self.steadiness:.0f} % of readings")
            asides = [f"{node.partition('@')[0]} set aside after {at:.0f} s" for node, at in self.set_aside.items()]
            parts += asides or ["nobody set aside"]
        state = "HEALTHY" if is_ours else "connected"
        parts.append(
            f"not {state} again" if self.healthy_after is None else f"{state} {self.healthy_after:.0f} s after"
        )
        return "; ".join(parts)


class NotRecovered(Exception):
    """The cluster is of no use for another case."""


@dataclass(slots=True)
class Run:
    """Measures cases on one side. They share a cluster for as long as it recovers."""

    is_ours: bool
    say: Say
    trace: Say = lambda _: None
    fault_seconds: float = FAULT_SECONDS
    recovery_seconds: float = RECOVERY_SECONDS
    logs: Path | None = None
    roles: Roles = field(default_factory=Roles)

    def measure(self, cases: Sequence[Case]) -> dict[Case, Outcome]:
        outcomes = {}
        remaining = [case for case in cases if self.is_ours or not case.needs_redis]
        while remaining:
            with suppress(NotRecovered), sides.formed(is_ours=self.is_ours) as side:
                for number in side.cluster.numbers:
                    self.trace(f"{side.cluster.name(number)} logs to {side.cluster.demo.log_file(number)}")
                try:
                    while remaining:
                        case = remaining.pop(0)
                        with paced_clients.running(side, self.roles.bystander) as clients:
                            outcomes[case] = self._strike(case, side, clients)
                            self._report(case, outcomes[case])
                            if outcomes[case].healthy_after is None:
                                raise NotRecovered
                            side.cluster.await_members()
                        self._rotate(side.cluster, outcomes[case])
                finally:
                    self._keep_logs(side.cluster)
        return outcomes

    def _strike(self, case: Case, side: Side, clients: PacedClients) -> Outcome:
        time.sleep(USUAL_SECONDS)
        usual = clients.rates(time.monotonic() - USUAL_SECONDS, time.monotonic())
        self.trace(f"{time.strftime('%T')} {case.title}: {self.roles}\n  usual rates: {_by_client(usual)}")
        with case.fault(side.cluster, self.roles):
            timeline = Timeline(side, self.roles.bystander, clients, usual, self.trace)
            timeline.watch_fault(self.fault_seconds)
        timeline.note("the fault has ended")
        naming = [reading for reading in timeline.readings if self._names(case, side.cluster, reading)]
        since_named = timeline.readings[timeline.readings.index(naming[0]) :] if naming else []
        healthy_after = timeline.watch_recovery(self.recovery_seconds)
        delivery_seconds = min(DELIVERY_SECONDS, self.recovery_seconds)
        undelivered = clients.lost(delivery_seconds)
        disconnections = clients.disconnections()
        for client in clients:
            for error in client.disconnections:
                self.trace(f"  {client.name}: {error}")
        lost = 0
        if undelivered:  # a consumer may be stuck while its queue still has the messages
            for consumer in clients.consumers:
                consumer.disconnect()
            lost = clients.lost(delivery_seconds)
        return Outcome(
            named_after=naming[0].second if naming else None,
            steadiness=len(naming) / max(1, len(since_named)),
            shares=timeline.shares(max(0.0, self.fault_seconds - JUDGED_SECONDS), self.fault_seconds),
            lost=lost,
            withheld=max(0, undelivered - lost),
            disconnections=disconnections,
            set_aside={reading.set_aside: reading.second for reading in timeline.readings[::-1] if reading.set_aside},
            healthy_after=healthy_after,
        )

    def _names(self, case: Case, cluster: NetCluster, reading: Reading) -> bool:
        """Tell whether the reading has a fault with both ends of the bad link, or with the limping member."""
        numbers = {Scope.LINK: [self.roles.struck, self.roles.peer], Scope.MEMBER: [self.roles.struck]}
        expected = {cluster.name(number) for number in numbers.get(case.scope, [])}
        return any(expected <= nodes for nodes in reading.faulty_nodes)

    def _report(self, case: Case, outcome: Outcome) -> None:
        self.trace(f"  shares: {_by_client(outcome.shares)}")
        text = f"{case.title}: {outcome.cell(is_ours=self.is_ours)}"
        verdict = "met" if outcome.meets(case) else "MISSED"
        self.say(f"rmqcluster: {text}: {verdict}" if self.is_ours else f"alone: {text}")

    def _rotate(self, cluster: NetCluster, outcome: Outcome) -> None:
        """Spare the member that was just struck or set aside, since its next return would back off."""
        order = [self.roles.peer, self.roles.bystander, self.roles.struck]
        self.roles = Roles(*sorted(order, key=lambda number: cluster.name(number) in outcome.set_aside))

    def _keep_logs(self, cluster: NetCluster) -> None:
        if self.logs is not None:
            self.logs.mkdir(parents=True, exist_ok=True)
            for number in cluster.numbers:
                shutil.copy(cluster.demo.log_file(number), self.logs / f"{cluster.name(number)}.log")


def measure(fault_seconds: int, say: Say) -> list[Row]:
    cases = [case for name, case in CASES.items() if "throttle" not in name or faults.CPU_CGROUPS.exists()]
    ours = Run(is_ours=True, say=say, fault_seconds=fault_seconds).measure(cases)
    alone = Run(is_ours=False, say=say, fault_seconds=fault_seconds).measure(cases)
    return [_row(case, ours[case], alone.get(case)) for case in cases]


def _row(case: Case, ours: Outcome, alone: Outcome | None) -> Row:
    target = f"≥ {SHARE_MIN}; named within {NAMED_SECONDS_MAX:.0f} s" if case.may_set_aside else "nobody set aside"
    peer = alone.cell(is_ours=False) if alone else "-"
    return Row(case.title, ours.cell(is_ours=True), peer, target=target, met=ours.meets(case))


def _by_client(figures: dict[str, float]) -> str:
    return ", ".join(f"{name}: {figure:.2f}" for name, figure in figures.items())


def main() -> None:
    parser = argparse.ArgumentParser(prog="bench.limping", description=__doc__)
    parser.add_argument("--cases", nargs="+", choices=list(CASES), default=list(CASES))
    parser.add_argument("--sides", nargs="+", choices=["ours", "alone"], default=["ours", "alone"])
    parser.add_argument("--seconds", type=float, default=FAULT_SECONDS, help="of each fault; the last 20 are judged")
    parser.add_argument("--recovery", type=float, default=RECOVERY_SECONDS, help="seconds to wait for HEALTHY")
    parser.add_argument("--logs", type=Path, help="a directory that gets the members' logs at the end")
    parser.add_argument("-v", "--verbose", action="store_true", help="print a timeline, and where the logs are")
    asked = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the fault and the cluster are removed
    if ports := os.environ.get("TEST_PORTS"):
        tcp_ports.FIRST_PORT, tcp_ports.LAST_PORT = map(int, ports.split("-"))
    rabbitmq.activate()
    say = partial(print, flush=True)
    say(f"RabbitMQ {version()}, faults of {asked.seconds:.0f} s")
    for side in asked.sides:
        run = Run(side == "ours", say, fault_seconds=asked.seconds, recovery_seconds=asked.recovery, logs=asked.logs)
        if asked.verbose:
            run.trace = say
        run.measure([CASES[name] for name in asked.cases])


if __name__ == "__main__":
    main()
