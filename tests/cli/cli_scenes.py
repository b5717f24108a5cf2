"""Situations in which an operator types a command."""

from collections.abc import Callable

from rmqcluster.cluster.core.model import BrokerPhase, DiskKind, View
from tests.cli.cli_bench import NODES, Bench

A, B, C = NODES
Scene = Callable[[Bench], None]


def name_of(given: object) -> str:
    """For the id of a test: a scene by its function's name."""
    return getattr(given, "__name__", str(given))


def healthy(bench: Bench) -> None:
    bench.form()
    bench.lease()


def idle(bench: Bench) -> None:
    """No member holds the monitor lease."""
    bench.form()
    bench.raw.delete("rabbitmq:monitor:lease")


def drained(bench: Bench) -> None:
    healthy(bench)
    bench.write_heartbeat(B, drained=True)


def lost(bench: Bench) -> None:
    """rabbit@c is gone."""
    healthy(bench)
    bench.lose(C)


def wiped(bench: Bench) -> None:
    """rabbit@c came back without its data."""
    lost(bench)
    bench.write_heartbeat(C, registered=False, disk=DiskKind.AMNESIC, broker=BrokerPhase.DOWN, mutual=None, view=None)


def forgotten(bench: Bench) -> None:
    """rabbit@c has data, but the others no longer list it."""
    lost(bench)
    for node in (A, B):
        bench.write_heartbeat(node, view=View(frozenset((A, B)), frozenset((A, B))))
    held = "FORGOTTEN: rabbit@a, rabbit@b no longer list rabbit@c, but its disk has data."
    bench.write_heartbeat(C, registered=False, broker=BrokerPhase.DOWN, mutual=None, view=None, held=held, state="held")


def restored(bench: Bench) -> None:
    """rabbit@c came back with an old copy of its disk, which Redis alone remembers newer."""
    lost(bench)
    held = "OLD DISK: this volume is an older copy. DO: mount the newest volume; only if: rmqcluster accept rabbit@c"
    bench.write_heartbeat(C, registered=False, broker=BrokerPhase.DOWN, mutual=None, view=None, held=held, state="held")


def alone(bench: Bench) -> None:
    """rabbit@a is the last of three."""
    bench.form()
    bench.lose(B, C)


def pruned(bench: Bench) -> None:
    """An account is there that nobody configures any more."""
    bench.form()
    bench.write_heartbeat(
        A, notes=("1 leftover of an earlier configuration: account worker9 DO: rmqcluster provision --prune",)
    )
