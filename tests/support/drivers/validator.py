"""What has to hold after every fault and every change, once it is over."""

from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field

from rmqcluster.base.retry import Retry
from rmqcluster.cli.applications.drill import account_lines
from rmqcluster.client.ledger import Ledger
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.drivers.driver import Driver, Processes
from tests.support.drivers.observer import Observer, members_in
from tests.support.drivers.traffic import Traffic, goes_on

LOOK_SECONDS = 0.5  # each look takes the processors from the recovery that it waits for
RECOVERY_SECONDS = 60.0  # a consumer of 3.10 that finds no leader hangs for a minute


@dataclass
class Allowance:
    """What a scenario declares while it runs. Everything else has to stay as it was."""

    ledger: Ledger
    restarted: set[str] = field(default_factory=set)  # members whose broker may have been started again


@contextmanager
def validated(driver: Driver, traffic: Traffic) -> Iterator[Allowance]:
    """The block begins with a whole cluster and traffic that flows. Afterwards every fault is ended, and:

    - the cluster gets whole by itself (L2), and messages are confirmed again;
    - it is the same cluster, also on each disk (S1);
    - no broker was restarted that the scenario has not named (S3, S6);
    - every confirmed message is there (S8).
    """
    seen = Observer(driver)
    await_whole(driver, traffic.queues)
    identity, brokers = identity_of(driver), seen.brokers()
    with traffic.flowing() as ledger:
        allowance = Allowance(ledger)
        try:
            yield allowance
        finally:
            driver.heal()
        await_whole(driver, traffic.queues)
        goes_on(ledger, RECOVERY_SECONDS)
    summary = traffic.settle(ledger)
    print("\n".join(account_lines(summary)), flush=True)
    assert identity_of(driver) == identity, "it is another cluster"
    if isinstance(driver, Processes):
        disks = {(marker.get("cluster_id"), marker.get("stage")) for marker in map(driver.marker, driver.nodes())}
        assert disks == {(identity[0], "member")}, f"the disks say {disks}"
    _assert_untouched(brokers, seen.brokers(), allowance.restarted)


def await_whole(driver: Driver, queues: Sequence[str] = (), seconds: float = PATIENCE_SECONDS) -> None:
    """Until `why_not_whole` finds nothing. `queues` are quorum queues that have to be there."""
    reason = Retry(seconds + driver.settle_seconds, LOOK_SECONDS).until_gone(lambda: why_not_whole(driver, queues))
    assert not reason, f"the cluster is not whole within {seconds:g} s: {reason}"


def why_not_whole(driver: Driver, queues: Sequence[str]) -> str:
    """Empty if all supervisors call it healthy and at rest, and the brokers agree with them."""
    seen, nodes = Observer(driver), driver.nodes()
    for node in nodes:
        report = seen.report(node)
        if report.get("verdict") != "healthy":
            return f"{node} reports {report.get('verdict', 'nothing')}: {report.get('reasons')}"
        if report.get("operation"):
            return f"{node} reports an operation: {report['operation']}"
        if absent := set(nodes) - members_in(report):
            return f"{node} does not count {absent} as members"
    for node in nodes:
        if (listed := seen.listed(node)) != set(nodes):
            return f"the broker of {node} lists {listed}"
    if not seen.has_replicas(nodes[0], queues):
        return "a replica is missing or offline"
    return "" if seen.is_balanced(nodes) else "the leaders are not spread"


def identity_of(driver: Driver) -> tuple[str, str]:
    """Our id of the cluster and RabbitMQ's own. Fails unless all members agree on both."""
    seen = Observer(driver)

    def ids_at(node: str) -> tuple[str, str] | None:
        with suppress(OSError, KeyError):
            return seen.report(node)["cluster_id"], driver.api(node, "global-parameters/internal_cluster_id")["value"]
        return None

    ids = {
        wait_until(lambda node=node: ids_at(node), PATIENCE_SECONDS, f"{node} names its cluster")
        for node in driver.nodes()
    }
    assert len(ids) == 1, f"the members name different clusters: {ids}"
    return ids.pop()


def _assert_untouched(before: dict[str, object], after: dict[str, object], restarted: Collection[str]) -> None:
    touched = [node for node in before.keys() - restarted if after.get(node) != before[node]]
    assert not touched, f"the brokers of {touched} were restarted"
