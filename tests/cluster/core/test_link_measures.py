"""When probes make a fault of a link, and when they must not."""

import random

import pytest

from rmqcluster.cluster.core.links import ROUNDS_KEPT, FaultKind, Round, judge_rounds

GOOD = Round(16, 16, 0.001, 0.001)
SILENT = Round(16, 0)


def faults_after(rounds, *, brokers_talk=False):
    """Return the link's fault after each round."""
    faults = [""]
    for count in range(1, len(rounds) + 1):
        kept = rounds[max(0, count - ROUNDS_KEPT) : count]
        faults.append(judge_rounds("b", 1, kept, had_fault=bool(faults[-1]), brokers_talk=brokers_talk).fault)
    return faults[1:]


def lossy(share, count):
    chance = random.Random(1)
    return [Round(16, sum(chance.random() < (1 - share) ** 2 for _ in range(16)), 0.001) for _ in range(count)]


@pytest.mark.parametrize(
    ("bad", "kind"),
    [
        (Round(), FaultKind.NO_NAME),
        (SILENT, FaultKind.NO_ANSWER),
        (Round(16, 16, 0.001, lost_large=True), FaultKind.LARGE_PACKETS_LOST),
        (Round(16, 10, 0.001, lost_large=True), FaultKind.LOSSY),
    ],
)
def test_a_fault_is_named_after_eleven_rounds_and_ends_after_three(bad, kind) -> None:
    assert faults_after([bad] * 12 + [GOOD] * 3) == [""] * 10 + [kind] * 4 + [""]


def test_a_cut_of_eight_seconds_is_no_fault() -> None:
    assert not any(faults_after(([SILENT] * 9 + [GOOD] * 5) * 3))


def test_an_hour_of_light_loss_is_no_fault() -> None:
    assert not any(faults_after(lossy(0.05, 3600)))


def test_heavy_loss_is_named_steadily() -> None:
    faults = faults_after(lossy(0.2, 620))[20:]

    assert faults.count(FaultKind.LOSSY) >= 0.98 * len(faults)


def test_a_congested_link_is_no_fault() -> None:
    assert not any(faults_after([Round(16, 5, 0.8, lost_large=True)] * 30))
    assert not any(faults_after([SILENT] * 30, brokers_talk=True))
