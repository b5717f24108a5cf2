"""The monitor gives replicas back where there is room, and says so where there is none."""

import pytest

from rmqcluster.cluster.status.model import Status, Verdict
from rmqcluster.supervisor.api.document import status_of
from tests.sim import judge
from tests.sim.operations_rig import follower, holder, is_back, lose_disk, run, run_until, running_cluster
from tests.sim.status_checks import SETTINGS
from tests.sim.world import World

GIB = 2**30


def status(world: World) -> Status:
    process = holder(world)
    return status_of(process.agent.snapshot, process.clock.monotonic(), SETTINGS)


def replace_disk(world: World, node: str) -> None:
    lose_disk(world, node)
    run_until(world, lambda: is_back(world, node) and world.state.operation is None)
    run(world, 5.0)


def test_one_of_five_gets_its_stream_back_once_it_has_room() -> None:
    world = running_cluster(size=5, start_at=(0.0,) * 5, stream=True)
    stream, node = world.clusters[0].queues["log"], follower(world)
    assert stream.voters == set(world.names)
    stream.size_bytes, world.queues.disk_bytes[node] = 2 * GIB, GIB
    replace_disk(world, node)

    assert node not in stream.voters
    assert (status(world).verdict, status(world).not_whole) == (Verdict.HEALTHY, "")
    assert any(f"/ log needs 2.2 GiB on {node}" in note for note in status(world).notes)

    world.queues.disk_bytes[node] = 3 * GIB
    run_until(world, lambda: judge.missing(world) == "")
    assert node in stream.voters


@pytest.mark.ci
@pytest.mark.parametrize("is_measured", [True, False], ids=["a small disk", "an unmeasured disk"])
def test_withheld_redundancy_is_reported_and_repaired_later(is_measured: bool) -> None:
    """The join ends, no growth is begun in vain, and no rolling restart may begin meanwhile."""
    world = running_cluster()
    queues, node = world.clusters[0].queues, follower(world)
    queues["q0"].size_bytes, world.queues.disk_bytes[node] = 2 * GIB, GIB
    world.queues.unmeasured = set() if is_measured else {node}
    replace_disk(world, node)
    growths = world.checker.acts.counts.get("grow")
    run(world, 120.0)

    assert (node in queues["q0"].voters, node in queues["q1"].voters) == (False, is_measured)
    assert world.checker.acts.counts.get("grow") == growths
    assert status(world).verdict is Verdict.DEGRADED
    assert status(world).not_whole
    assert any("WITHHELD" in reason for reason in status(world).reasons)
    assert any(node in advice for advice in status(world).do)

    world.queues.disk_bytes, world.queues.unmeasured = {}, set()
    run_until(world, lambda: judge.missing(world) == "")
    assert node in queues["q0"].voters
