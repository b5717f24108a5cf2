"""What one look at the queues means: targets, balance, who is needed, what is lost, and the words for people."""

from dataclasses import replace

import pytest

from rmqcluster.cluster.core.queues import facts as q
from rmqcluster.cluster.core.queues import growth
from rmqcluster.cluster.core.queues.facts import Growth, QueueFacts, QueueKind, QueueReport
from rmqcluster.cluster.core.queues.notes import LOST_REPLICAS, full
from tests.support.builders.remark_builder import notes_as_sent
from tests.support.builders.rule_builder import measured

A, B, C, D = "rabbit@a", "rabbit@b", "rabbit@c", "rabbit@d"
ALL = frozenset({A, B, C})


def quorum(name: str, members: str = "abc", leader: str | None = "a", behind: str = "", **more: object) -> QueueFacts:
    """`members` by their letters; all but those that are `behind` run and have caught up."""
    nodes = frozenset(f"rabbit@{one}" for one in members)
    good = nodes - {f"rabbit@{one}" for one in behind}
    facts = QueueFacts("/", name, QueueKind.QUORUM, True, leader and f"rabbit@{leader}", nodes, good, good)
    return replace(facts, **more)  # type: ignore[arg-type]


def stream(name: str, members: str = "abc", leader: str | None = "a", **more: object) -> QueueFacts:
    return quorum(name, members, leader, kind=QueueKind.STREAM, **more)


def classic(name: str, node: str, *, durable: bool = True) -> QueueFacts:
    return QueueFacts("/", name, QueueKind.CLASSIC, durable, f"rabbit@{node}")


def report(*queues: QueueFacts, running: str = "abc", members: str = "abc") -> QueueReport:
    def nodes(letters: str) -> frozenset[str]:
        return frozenset(f"rabbit@{one}" for one in letters)

    return measured(QueueReport(queues, nodes(members), nodes(running)))


def names(found: tuple[Growth, ...]) -> list[tuple[str, str, str]]:
    return [(due.kind.value, due.node, name) for due in found for name in sorted(due.names)]


@pytest.mark.parametrize(
    ("queue", "wanted"),
    [
        (quorum("q"), 3),
        (quorum("q", "a", declared_target=1), 1),
        (quorum("q", "abcd", declared_target=5), 5),
        (quorum("q", "a", declared_target=3, reconciled=True), 1),
        (stream("s", "a", declared_target=1), 1),
        (classic("c", "a"), 1),
    ],
)
def test_target_is_the_queues_own_number(queue: QueueFacts, wanted: int) -> None:
    """Declared beats default; a queue that RabbitMQ reconciles is right as it is."""
    assert q.target(queue, 3) == wanted


@pytest.mark.parametrize(
    ("queue", "due"),
    [
        (quorum("q", "a"), [("quorum", B, "q"), ("quorum", C, "q")]),
        (stream("s", "ab"), [("stream", C, "s")]),
        (quorum("q", "abc", behind="b"), []),  # a replica that is down still counts
        (quorum("q", "a", declared_target=1), []),
        (quorum("q", "a", reconciled=True), []),
        (quorum("q", "ab", leader=None), []),  # nobody to add it
        (quorum("q", "abd"), [("quorum", C, "q")]),  # a replica on a stranger does not count
        (classic("c", "a"), []),
    ],
)
def test_missing_replicas(queue: QueueFacts, due: list[tuple[str, str, str]]) -> None:
    """Exactly what can and should be added now, on running members alone."""
    assert names(growth.missing(report(queue), ALL)) == due


def test_missing_replicas_are_spread_and_always_the_same() -> None:
    """New replicas go where fewest are; the order of the report changes nothing."""
    queues = [quorum(f"q{number}", "a") for number in range(6)]
    first = growth.missing(report(*queues), ALL, 2)

    assert {due.node: len(due.names) for due in first} == {B: 3, C: 3}
    assert growth.missing(report(*reversed(queues)), ALL, 2) == first


def test_replicas_on_strangers_are_counted_as_work() -> None:
    """A replica on a node that was forgotten has to go before the cluster is whole."""
    seen = report(quorum("q", "abd"), quorum("r", "ad", leader=None))

    assert [(queue.name, node) for queue, node in q.strays(seen)] == [("q", D)]
    assert growth.missing_count(seen, ALL) == 2


@pytest.mark.parametrize(
    ("queues", "running", "balanced"),
    [
        ([quorum("1"), quorum("2"), quorum("3")], ALL, False),
        ([quorum("1"), quorum("2", leader="b"), quorum("3", leader="c")], ALL, True),
        ([quorum("1"), quorum("2")], {A}, True),  # nobody else is there
        ([quorum("1"), quorum("2"), quorum("3", leader="b")], ALL, False),
        ([quorum("1", "a"), quorum("2", "a"), quorum("3", "a")], ALL, True),  # single replicas cannot move
        ([quorum("1", behind="bc"), quorum("2", behind="bc")], ALL, True),  # nobody has caught up
        ([stream("1"), stream("2"), stream("3")], ALL, True),  # leaders of streams are not ours to move
        ([quorum("1"), quorum("2")], {B, C}, False),  # the leaders' node is in maintenance
    ],
)
def test_balanced_means_that_no_move_helps(queues: list[QueueFacts], running: set[str], balanced: bool) -> None:
    """What cannot be made more even counts as balanced, or a monitor would try forever."""
    assert (not q.rebalance_moves(report(*queues), frozenset(running))) is balanced


@pytest.mark.parametrize("count", [1, 2, 7, 50])
def test_doing_the_moves_balances(count: int) -> None:
    """After the moves no other is proposed, and the numbers differ by one at most where replicas are everywhere."""
    seen = report(*(quorum(f"q{number:02}") for number in range(count)))
    moves = {move.name: move for move in q.rebalance_moves(seen, ALL)}
    moved = [replace(queue, leader=moves[queue.name].to if queue.name in moves else A) for queue in seen.queues]
    after = replace(seen, queues=tuple(moved))

    counts = [sum(one.leader == node for one in moved) for node in ALL]
    assert not q.rebalance_moves(after, ALL)
    assert max(counts) - min(counts) <= 1


@pytest.mark.parametrize(
    ("queue", "caught_up"),
    [
        (quorum("q"), True),
        (quorum("q", behind="b"), False),
        (quorum("q", leader=None), False),
        (quorum("q", "abd"), True),  # one is down, the others are there
        (quorum("q", "ade", leader=None), True),  # waits for nobody who is here
        (stream("s", leader=None), False),
        (classic("c", "d"), True),
    ],
)
def test_all_caught_up(queue: QueueFacts, caught_up: bool) -> None:
    """Every replica on a running member has reached its leader, as far as a leader is possible."""
    assert q.all_caught_up(report(queue, members="abcde"), ALL) is caught_up


@pytest.mark.parametrize(
    ("seen", "needed"),
    [
        (report(quorum("q")), ()),
        (report(quorum("q", behind="b")), ("/ q",)),
        (report(quorum("q", "ab")), ("/ q",)),
        (report(quorum("q", "bc", leader="b")), ()),  # has nothing there
        (report(quorum("q", "a")), ()),  # waiting would help it nothing
        (report(stream("s", online=frozenset({A, B}))), ("/ s",)),
        (report(classic("c", "a")), ()),
        (report(quorum("q"), running="ab"), ("/ q", q.METADATA_STORE)),
        (report(members="ab", running="ab"), (q.METADATA_STORE,)),
        (report(members="a", running="a"), ()),
        (report(members="bc", running="bc"), ()),  # no longer a member
    ],
)
def test_critical_without(seen: QueueReport, needed: tuple[str, ...]) -> None:
    """A majority of a queue's voters, and of the members, has to be left on others that have caught up."""
    assert q.critical_without(seen, A) == needed


def test_what_a_wait_cannot_help() -> None:
    """In the end: a replica that runs or may start on a running member is counted, one on a member that is down not."""
    seen = report(quorum("late", leader=None, behind="bc"), quorum("few", "ab"), running="abc")

    assert q.critical_without(seen, A) == ("/ few", "/ late")
    assert q.critical_without(seen, A, in_the_end=True) == ("/ few",)
    drained = replace(seen, drained=frozenset({B}))
    assert q.critical_without(drained, A, in_the_end=True) == ("/ few", "/ late")
    without_b = replace(seen, running=frozenset({A, C}))
    assert q.critical_without(without_b, A, in_the_end=True) == ("/ few", "/ late", q.METADATA_STORE)


def test_what_dies_with_a_disk() -> None:
    """Durable classic queues and sole replicas; nothing that is elsewhere too."""
    seen = report(classic("c", "a"), classic("t", "a", durable=False), classic("o", "b"), quorum("1", "a"), quorum("3"))

    assert q.dies_with(seen, A) == ("/ 1", "/ c")


@pytest.mark.parametrize(
    ("seen", "words"),
    [
        (report(quorum("q"), classic("c", "a")), ()),
        (
            report(quorum("1", behind="b"), quorum("2", behind="b"), running="ac"),
            ("2 queues at 2/3 replicas, 0 leaderless",),
        ),
        (
            report(quorum("1", behind="bc", leader=None), quorum("2", behind="b"), running="a"),
            (
                "1 queue at 1/3 replicas, 1 leaderless",
                "1 queue at 2/3 replicas",
                "no leader has a majority of working replicas: / 1, 2 DO: " + LOST_REPLICAS,
            ),
        ),
        (
            report(quorum("1", leader=None)),
            ("all replicas present, 1 leaderless",),
        ),
        (
            report(classic("audit", "b"), classic("mail", "b"), classic("temporary", "b", durable=False), running="ac"),
            ("2 classic queues DOWN with rabbit@b: / audit, mail",),
        ),
        (report(quorum("1", "a", declared_target=1)), ()),
        (
            report(quorum("1", "abd")),
            ("1 replica still listed on rabbit@d, no longer a member",),
        ),
        (
            replace(report(quorum("1", messages=7, dead_letters=True)), absent=("/ 2",)),
            (
                "1 queue of the definitions file DELETED: / 2",
                "7 dead letters in / 1 DO: find out why the messages in / 1 were dead-lettered",
            ),
        ),
    ],
)
def test_facts_in_words(seen: QueueReport, words: tuple[str, ...]) -> None:
    """An operator reads numbers and names, and nothing where nothing is wrong."""
    assert notes_as_sent(seen) == words


def test_a_full_queue_refuses_until_a_fifth_of_it_is_free() -> None:
    """As RabbitMQ does: who only nears the limit refuses nobody, who was full goes on refusing for a while."""

    def found(messages: int, before: frozenset[str] = frozenset()) -> frozenset[str]:
        return full(report(quorum("1", messages=messages, limit=10), quorum("2", messages=99)), before)

    assert [found(9), found(10)] == [frozenset(), {"/ 1"}]
    assert [found(9, found(10)), found(8, found(10))] == [{"/ 1"}, frozenset()]
    assert notes_as_sent(report(quorum("1", messages=10, limit=10)), refusing=found(10)) == (
        "FULL, publishers are refused: / 1 (10 of 10 messages) DO: start the consumers of / 1",
    )


def test_held_dead_letters_count_towards_a_limit_and_need_no_consumer() -> None:
    seen = report(quorum("1", messages=1, held_back=9, limit=10), quorum("2", messages=9, held_back=1, limit=10))

    [note] = notes_as_sent(seen, refusing=full(seen, frozenset()))

    assert "/ 1 (10 of 10 messages, 9 of them dead letters or delayed)" in note
    assert note.endswith("consumers of / 2, and repair the dead letters' route, or the failing consumers, of / 1")


def test_an_alarm_is_told_with_what_is_left_and_what_is_large() -> None:
    """The numbers of the node that has it, and the largest queues; nothing of both without an alarm."""
    room = {f"disk {A}": (1.8 * 2**30, 2.0 * 2**30), f"memory {A}": (5.0, 10.0), f"memory {B}": (2048.0, 1024.0)}
    seen = replace(report(quorum("1", messages=3, size_bytes=2**20), quorum("2")), room=room)

    assert notes_as_sent(seen) == ()
    assert notes_as_sent(seen, alarms=(f"disk {A}", f"memory {B}")) == (
        "rabbit@a: 1.8 GiB free, limit 2.0 GiB",
        "rabbit@b: 2.0 KiB of memory used, limit 1.0 KiB",
        "biggest backlogs: / 1 1.0 MiB, 3 messages",
    )
