"""A rollout waits for as long as a copy or a boot advances."""

from contextlib import nullcontext
from dataclasses import replace

import pytest

from rmqcluster.cluster.core.progress import BOOT, COPY, WorkProgress
from rmqcluster.deploy.rollout.loop import WAIT_SECONDS, NotReplicated
from rmqcluster.errors import PlatformUnavailable
from tests.deploy.rollout.rollout_world import World, node

HOUR = 3600


class SlowWorld(World):
    """The first restart is followed by an hour of work. `worked_at` gives the announced `worked_seconds` by time."""

    def __init__(self, kind, worked_at):
        super().__init__()
        self.kind = kind
        self.worked_at = worked_at
        self.edit(config="b")

    def is_working(self):
        return bool(self.restarted) and self.now < HOUR

    def sleep(self, seconds):
        super().sleep(30 if self.is_working() else seconds)

    def _survey(self):
        survey = super()._survey()
        if not self.is_working():
            return survey
        worked = int(self.worked_at(self.now))
        work = WorkProgress(node(self.restarted[0]), self.kind, worked, HOUR, HOUR - worked, worked)
        return replace(survey, lacking="replicas are behind", progress=(work,))


@pytest.mark.parametrize("kind", [COPY, BOOT])
def test_an_hour_of_work_that_advances_is_awaited_and_shown(kind):
    world = SlowWorld(kind, lambda now: now)
    world.up()
    world.assert_arrived()
    assert any("about 30 minutes left" in line for line in world.said)


@pytest.mark.parametrize(
    ("kind", "worked_at", "last_advance"),
    [(COPY, lambda now: min(now, 900), 900), (BOOT, lambda now: now % 300, 300)],
    ids=["a copy hangs", "a boot starts again and again"],
)
def test_the_wait_ends_when_progress_does(kind, worked_at, last_advance):
    world = SlowWorld(kind, worked_at)
    with pytest.raises(NotReplicated, match="no progress for 600 s"):
        world.up()
    assert world.now == pytest.approx(last_advance + WAIT_SECONDS, abs=60)
    assert len(world.restarted) == 1


def test_a_command_that_outlasts_its_limit_while_it_copies_is_run_again(monkeypatch):
    renewals = []

    def repeating(_seconds, renew):
        renewals.append(renew)
        return nullcontext()

    class SlowSpread(World):
        def _survey(self):
            copies = (WorkProgress(node("m4"), COPY, 1, 2, worked_seconds=HOUR),) if self.now > HOUR else ()
            return replace(super()._survey(), progress=copies)

        def _rebalance(self):
            if self.now < HOUR:
                self.now += HOUR
                renewals[-1]()
                raise PlatformUnavailable("it did not end within 3600 s")
            super()._rebalance()

    monkeypatch.setattr("rmqcluster.deploy.rollout.executor.repeating", repeating)
    world = SlowSpread()
    world.edit(size=5)
    world.up()
    world.assert_arrived()
    assert world.actions.count(("rebalance",)) == 2
