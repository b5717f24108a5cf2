"""What the status makes of a manager's probes of the overlay."""

import pytest

from rmqcluster.cluster.core.links import FaultKind
from rmqcluster.cluster.core.overlay import FailedProbe, Overlay, OverlayEnd, Underlay, concluded
from rmqcluster.cluster.status.model import Verdict
from rmqcluster.cluster.store import overlay_reports
from tests.support.builders.status_builder import A, B, C, said, status, store, view

ALL = frozenset({A, B, C})
ENDS = [OverlayEnd(name, f"rabbit@{name}", f"id-{name}", f"host-{name}", "task") for name in "abc"]


def around_c(kind: FaultKind, sizes: tuple[int, int] = (0, 0), **underlay: int) -> Overlay:
    failures = {"id-a": [FailedProbe("c", kind, sizes[0])], "id-c": [FailedProbe("b", kind, sizes[1])]}
    return overlay_reports.decode(overlay_reports.encode(concluded(ALL, ENDS, failures, Underlay(**underlay))))


@pytest.mark.parametrize(
    ("overlay", "cure"),
    [
        (around_c(FaultKind.NO_NAME), "open 7946/tcp and 7946/udp on host-c,"),
        (around_c(FaultKind.NO_ANSWER), "open 4789/udp on host-c,"),
        (around_c(FaultKind.NO_ANSWER, data_port=7789, is_encrypted=True), "open 7789/udp and IP protocol 50"),
        (around_c(FaultKind.LARGE_PACKETS_LOST, (1400, 1370)), "NETWORK_MTU=1420 "),
        (around_c(FaultKind.LARGE_PACKETS_LOST, (1372, 1372), is_encrypted=True), "NETWORK_MTU=1448 "),
    ],
)
@pytest.mark.parametrize("announced", [None, (A,), (A, B), (A, B, C)])
def test_the_cure_is_the_only_advice(overlay: Overlay, cure: str, announced: tuple[str, ...] | None) -> None:
    seen = status(announced and store({node: said(node, view(*announced)) for node in announced}), overlay=overlay)

    assert seen.verdict is not Verdict.HEALTHY
    assert seen.reasons[0].startswith("BROKEN OVERLAY between host-a and host-c, host-b and host-c: ")
    assert len(seen.as_json()["link_faults"]) == 2
    [advice], _ = seen.to_do
    assert cure in advice


def test_applications_are_detached_before_the_stack_is_stopped_for_a_new_mtu() -> None:
    [advice], _ = status(None, overlay=around_c(FaultKind.LARGE_PACKETS_LOST, (1400, 1370))).to_do

    assert advice.index("detach any application") < advice.index("rmqcluster down") < advice.index("rmqcluster up")


@pytest.mark.parametrize("announced", [(A,), (A, B)])
def test_nobody_is_asked_to_start_what_swarm_runs(announced: tuple[str, ...]) -> None:
    reading = store({node: said(node, view(*announced)) for node in announced})
    [advice], _ = status(reading, overlay=Overlay(ALL)).to_do

    assert advice.startswith("Swarm runs ")
    assert status(reading, overlay=Overlay(frozenset(announced))).do == status(reading).do


def test_a_missing_name_explains_the_silence_in_the_other_direction() -> None:
    failures = {"id-a": [FailedProbe("b", FaultKind.NO_ANSWER)], "id-b": [FailedProbe("a", FaultKind.NO_NAME)]}

    assert [fault.kind for fault in concluded(ALL, ENDS, failures, Underlay()).faults] == [FaultKind.NO_NAME]
