"""The order of a conversion's steps, against a model of the brokers in which each of them may be cut short."""

import itertools
from contextlib import suppress

import pytest

from rmqcluster.broker.node.conversion_steps import QueueState, QueueSurvey, StepFailed, VhostSurvey
from rmqcluster.broker.node.mover import MoveSlice
from rmqcluster.cluster.core.queues.helpers import helper_name
from rmqcluster.errors import BrokerUnavailable, CommandFailed, OperationRefused
from rmqcluster.operate.conversion.converting import PATIENCE_SECONDS, WAVE_QUEUES, VhostConversion, waves
from rmqcluster.operate.transfer.link import TransferFailed

BACKLOGS = {"work": [1, 2, 3], "delay": [4, 5], "idle": []}
FEEDERS = {"work": ["delay"], "delay": ["work"], "idle": []}


class Killed(BaseException):
    pass


class Brokers:
    """`faults` maps the number of a point between two effects to what is raised there."""

    def __init__(self, faults=None):
        self.queues = {name: list(messages) for name, messages in BACKLOGS.items()}
        self.old, self.journal, self.wave = set(BACKLOGS), list(BACKLOGS), None
        self.faults, self.points, self.fences, self.now = faults or {}, 0, 0, 0.0

    def point(self):
        self.points += 1
        if self.points in self.faults:
            raise self.faults[self.points]

    def prepare(self, vhost):
        for name in self.journal:
            self.point()
            if name in self.old:
                self.queues.setdefault(helper_name(name), [])
        return {name: FEEDERS[name] for name in self.journal if name in self.old or self.queues.get(helper_name(name))}

    def survey(self, names, away_seconds):
        self.point()
        return []

    def fence(self, vhost, wave):
        self.point()
        self.fences, self.wave = self.fences + (self.wave is None), wave
        self.point()
        return self.states()

    def states(self):
        counts = {name: len(messages) for name, messages in self.queues.items()}
        return [QueueState(name, name in self.old, counts[name], counts[helper_name(name)]) for name in self.wave]

    def swap(self, vhost, wave):
        for name in wave:
            self.point()
            if not self.queues[name]:
                self.old.discard(name)
        self.point()
        return self.states()

    def move(self, vhost, limits, *, is_back):
        """A slice takes two messages of each queue."""
        assert limits.keys() <= set(self.wave)
        return {name: self.slice(name, limit, is_back) for name, limit in limits.items()}

    def slice(self, name, limit, is_back):
        source, target = (helper_name(name), name) if is_back else (name, helper_name(name))
        count = min(limit, 2)
        for _ in range(count):
            self.point()
            self.queues[target].append(self.queues[source][0])
            self.point()
            self.queues[source].pop(0)
        return MoveSlice(count, 0, limit - count)

    def close(self, vhost):
        assert not self.old
        assert not self.give_up(vhost)

    def give_up(self, vhost):
        self.point()
        self.wave = None
        for name in self.journal:
            self.point()
            if not self.queues.get(helper_name(name)):
                self.queues.pop(helper_name(name), None)
        self.journal = [name for name in self.journal if helper_name(name) in self.queues]
        return self.journal

    def sleep(self, seconds):
        self.now += seconds

    def convert(self):
        conversion = VhostConversion(self, "/", lambda _: None, sleep=self.sleep, monotonic=lambda: self.now)
        conversion.run()
        return conversion

    def assert_converted(self, duplicates=0):
        assert {name: list(dict.fromkeys(messages)) for name, messages in self.queues.items()} == BACKLOGS
        assert sum(map(len, self.queues.values())) <= 5 + duplicates
        assert (self.old, self.journal, self.wave) == (set(), [], None)


def points():
    brokers = Brokers()
    brokers.convert()
    return range(1, brokers.points + 1)


def test_all_queues_of_a_vhost_share_one_fence():
    brokers = Brokers()

    assert brokers.convert().moved == {"work": 3, "delay": 2, "idle": 0}
    brokers.assert_converted()
    assert brokers.fences == 1


def test_a_command_that_is_killed_at_any_two_points_is_continued():
    for first, second in itertools.combinations(points(), 2):
        brokers = Brokers({first: Killed(), second: Killed()})
        for _ in range(3):
            with suppress(Killed):
                brokers.convert()
        brokers.assert_converted(duplicates=2)


@pytest.mark.parametrize("fault", [BrokerUnavailable(), CommandFailed(""), TransferFailed("", "missing")])
def test_a_member_that_dies_at_any_point_is_waited_for(fault):
    for point in points():
        brokers = Brokers({point: fault})
        brokers.convert()
        brokers.assert_converted(duplicates=1)
        assert brokers.fences == 1


def test_a_message_that_passes_the_fence_is_moved_as_well():
    class Leaky(Brokers):
        late = (6,)

        def swap(self, vhost, wave):
            self.queues["work"] += self.late
            self.late = ()
            return super().swap(vhost, wave)

    brokers = Leaky()
    brokers.convert()

    assert brokers.queues["work"] == [1, 2, 3, 6]


@pytest.mark.parametrize(
    ("fault", "least", "most"), [("refused", 0, 0), ("full", 0, 10), ("alarm", PATIENCE_SECONDS, 130)]
)
def test_a_queue_that_takes_nothing_back_does_not_lock_clients_out(fault, least, most):
    class Refusing(Brokers):
        def slice(self, name, limit, is_back):
            if is_back and name == "work":
                return MoveSlice(0, 0, limit, fault, "no")
            return super().slice(name, limit, is_back)

    brokers = Refusing()
    with pytest.raises(CommandFailed, match="Messages of work wait in helper queues"):
        brokers.convert()

    assert (brokers.wave, brokers.journal, brokers.queues[helper_name("work")]) == (None, ["work"], [1, 2, 3])
    assert least <= brokers.now <= most


def test_refused_arguments_leave_nothing_behind():
    brokers = Brokers({2: OperationRefused("invalid arg")})

    with pytest.raises(CommandFailed, match=r"invalid arg\. Clients are let in, and all messages are in their queues"):
        brokers.convert()

    assert (brokers.queues, brokers.journal, brokers.fences) == (BACKLOGS, [], 0)


def test_waves_part_queues_that_dead_letter_into_each_other():
    assert waves({"a": ["b"], "b": [], "c": ["a", "b", "c"], "d": ["other"]}) == [["a", "d"], ["b"], ["c"]]
    assert list(map(len, waves({str(number): [] for number in range(WAVE_QUEUES + 1)}))) == [WAVE_QUEUES, 1]


def test_the_helpers_of_long_names_differ_and_fit():
    names = {helper_name("ü" * 127 + end) for end in "ab"}

    assert len(names) == 2
    assert all(len(name.encode()) <= 255 for name in names)


def test_messages_that_would_expire_stop_it_before_the_fence():
    class Holding(Brokers):
        def survey(self, names, away_seconds):
            return [VhostSurvey("/", [QueueSurvey("other", doomed=20)])]

    brokers = Holding()
    with pytest.raises(CommandFailed, match="/ other: 20 unacknowledged messages"):
        brokers.convert()

    assert (brokers.queues, brokers.journal, brokers.fences) == (BACKLOGS, [], 0)


@pytest.mark.parametrize(("all_serve", "least", "most"), [(True, 10, 20), (False, PATIENCE_SECONDS, 130)])
def test_a_step_that_keeps_failing_is_waited_for_only_while_a_member_is_away(all_serve, least, most):
    class Failing(Brokers):
        def fence(self, vhost, wave):
            super().fence(vhost, wave)
            raise StepFailed("badarg", all_serve=all_serve)

    brokers = Failing()
    with pytest.raises(CommandFailed, match="Clients are let in"):
        brokers.convert()

    assert (brokers.wave, brokers.queues) == (None, BACKLOGS)
    assert least <= brokers.now <= most
