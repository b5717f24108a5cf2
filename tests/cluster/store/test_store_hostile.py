"""What a stranger wrote under the prefix: it is left out, told, and never an exception; unclear is never harmless."""

import json
from collections.abc import Iterator
from dataclasses import asdict, replace

import pytest

from rmqcluster.base.config.derived import keyed_hash
from rmqcluster.base.config.settings import Secret
from rmqcluster.base.text import is_node_name, printable
from rmqcluster.cluster.core.actions import (
    ClaimFounding,
    CommitFounding,
    RemoveMember,
    RestoreRecord,
    StartOperation,
    TakeLease,
)
from rmqcluster.cluster.core.model import Announcement, Claim, DiskKind, Lease, NameOwner, Record, View
from rmqcluster.cluster.core.operations import Operation, OperationKind
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.store import codec
from rmqcluster.cluster.store import fields as f
from rmqcluster.cluster.store.keys import KEYS, Keys
from tests.cluster.store.store_bench import Member, RedisBench, announcement, fake_bench
from tests.support.builders.remark_builder import as_read

COOKIE = Secret("c")  # of the bench
GOOD = announcement("rabbit@a", "i", listed=frozenset({"rabbit@a"}), view=View(frozenset({"rabbit@a"}), frozenset()))
LATER_FIELDS = (
    *("origin", "covers"),
    "adopting",
    "crash_loop",
    "accepted_damage",
    "release",
    "applications",
    "pending_version",
    "site_phase",
    "progress",
    *("cannot_boot", "damage", "only_copies", "stuck_queues"),
    "operations",
    "drained",
    "notes",
    "findings",
    "whole",
    "size",
    "trouble",
    "ineffective",
    "generation",
    "generations",
    "hosts",
)
GARBAGE = [
    "",
    "\0\xff",
    "null",
    "[]",
    "{}",
    '{"v":0}',
    '{"v":true}',
    "NaN",
    "{" * 20000,
    "[" * 20000,
    "9" * 10000,
    "x" * 70000,
    json.dumps({"v": 1, "node": "x" * 70000}),
]
WRONG = [
    ("node", "rabbit@a\nrabbit@b"),
    ("node", "-rf@a"),
    ("node", 1),
    ("instance", ""),
    ("instance", None),
    ("instance", "a\x1b[31m"),
    ("disk", "empty"),
    ("disk", ["blank"]),
    ("broker", None),
    ("cluster_id", 5),
    ("mutual", 1),
    ("view", []),
    ("view", {"members": ["rabbit@a"]}),
    ("view", {"members": "rabbit@a", "running": [], "alarms": []}),
    ("listed", ["rabbit@a", 3]),
    ("listed", ["a b@c"]),
    ("listed", [f"rabbit@n{i}" for i in range(300)]),
    ("epoch_high", -1),
    ("epoch_high", 1.5),
    ("epoch_high", True),
    ("epoch_high", 10**13),
    ("epoch_high", "7"),
    ("beat_sequence", None),
    ("management", "host:1 evil\r\n"),
    ("state", None),
    ("drained", 1),
    ("notes", "text"),
    ("notes", [1]),
    ("findings", ["x"] * 21),
    ("generation", "7"),
    ("generation", -1),
    ("generations", 7),
    ("generations", [["rabbit@a"]]),
    ("generations", [["a b@c", 1]]),
    ("generations", [["rabbit@a", True]]),
    ("generations", [["rabbit@a", 10**13]]),
]
OPERATION = Operation("o1", OperationKind.FORGET, "rabbit@b", "", "ann@host", 3, 1.7e9, 120.0, why="gone")
WRONG_IN_OPERATION = [
    ("id", ""),
    ("id", "a\nb"),
    ("kind", "explode"),
    ("kind", None),
    ("subject", "-rf@a"),
    ("subject", None),
    ("executor", "rabbit"),
    ("by", None),
    ("epoch", -1),
    ("epoch", 1.5),
    ("since", -1),
    ("since", "1"),
    ("since", True),
    ("since", float("nan")),
    ("seconds", -120),
    ("seconds", float("inf")),
    ("seconds", None),
    ("consent", None),
    ("consent", 1),
    ("target", "x"),
    ("target", ""),
    ("why", 5),
]


@pytest.fixture(params=["fakeredis", pytest.param("redis", marks=pytest.mark.redis)])
def bench(request: pytest.FixtureRequest) -> Iterator[RedisBench]:
    if request.param == "redis":
        yield request.getfixturevalue("real_bench")
        return
    fake = fake_bench()
    yield fake
    fake.close()


def fields_of(record: codec.Signed) -> dict[str, object]:
    """What is written for it, without the signature."""
    fields: dict[str, object] = json.loads(codec.sign("key", record, None, COOKIE))
    del fields["mac"]
    return fields


def read_announcement(**fields: object) -> Announcement:
    return f.announcement(codec.parsed(json.dumps(fields)))


def read_operation(**fields: object) -> Operation:
    return f.operation(codec.parsed(json.dumps(fields)))


@pytest.mark.parametrize("raw", GARBAGE)
def test_garbage_is_no_record(raw: str):
    """Text that is not one of our records is malformed, whichever is asked for."""
    decoders = (
        f.announcement,
        f.claim,
        f.founded,
        f.lease,
        f.owner,
        f.operation,
    )
    for decode in decoders:
        for cookie in (COOKIE, None):
            with pytest.raises(f.Malformed):
                codec.open_signed("key", raw, cookie, decode)


@pytest.mark.parametrize(("name", "value"), WRONG)
def test_a_field_of_the_wrong_kind_spoils_the_record(name: str, value: object):
    """Types are never guessed: one field of another kind and the announcement is malformed."""
    with pytest.raises(f.Malformed):
        read_announcement(**{**fields_of(GOOD), name: value})


@pytest.mark.parametrize(("name", "value"), WRONG_IN_OPERATION)
def test_a_field_of_the_wrong_kind_spoils_the_operation(name: str, value: object):
    """An operation is carried out as it stands or not at all."""
    with pytest.raises(f.Malformed):
        read_operation(**{**fields_of(OPERATION), name: value})


def test_an_operation_of_an_earlier_release_has_no_grower():
    fields = fields_of(OPERATION)
    del fields["grower"]
    del fields["renewals"]
    assert f.operation(fields).grower == ""
    assert f.operation(fields).renewals == 0


@pytest.mark.parametrize(
    "name", [n for n in asdict(OPERATION) if n not in ("target", "ready", "lost", "grower", "renewals")]
)
def test_a_missing_field_spoils_the_operation(name: str):
    """Above all no consent is made up."""
    fields = fields_of(OPERATION)
    del fields[name]
    with pytest.raises(f.Malformed):
        read_operation(**fields)


def test_fields_that_came_later_may_be_missing():
    """Members of an rmqcluster that knew nothing of drains, remarks and counters are read as they always were."""
    assert read_announcement(**{n: value for n, value in fields_of(GOOD).items() if n not in LATER_FIELDS}) == GOOD


def test_remarks_are_bounded():
    """At most 20 notes of 400 characters are written, control characters escaped, and never so much that nobody
    reads the announcement."""
    long = read_announcement(**fields_of(replace(GOOD, **as_read({"notes": ("x" * 5000, "a\x1b[2J") + ("n",) * 50}))))
    assert [len(note.what) for note in long.notes] == [400, 8] + [1] * 18
    assert long.notes[1].what == "a\\x1b[2J"
    huge = fields_of(replace(GOOD, **as_read(dict.fromkeys(("notes", "findings"), ("語" * 400,) * 20))))
    assert read_announcement(**huge) == GOOD


@pytest.mark.parametrize(
    "name", [n for n in asdict(GOOD) if asdict(GOOD)[n] is not None and n not in ("view", *LATER_FIELDS)]
)
def test_a_missing_field_spoils_the_record(name: str):
    """No default is made up for a field that is always written."""
    fields = fields_of(GOOD)
    del fields[name]
    with pytest.raises(f.Malformed):
        read_announcement(**fields)


def test_unknown_fields_and_versions_are_ignored():
    """A newer member may add fields and raise the version."""
    assert read_announcement(**{**fields_of(GOOD), "v": 9, "later": {"x": 1}}) == GOOD


@pytest.mark.parametrize("said", ["10.0.0.9:15672", "evil.example:15672", "a:15672"])
def test_no_address_comes_from_redis(said: str):
    """Of an announced address only the port counts: the host is the one that the node name gives."""
    assert read_announcement(**{**fields_of(GOOD), "management": said, "http": None}).management == "a:15672"


@pytest.mark.parametrize(
    ("record", "decode"),
    [
        (Claim("c", "rabbit@a", "i", 3), f.claim),
        (Record("c", 3, "rabbit@a"), f.founded),
        (Record("c", 3, ""), f.founded),
        (Lease("rabbit@a", "i", 3), f.lease),
        (NameOwner("i", 9), f.owner),
        (OPERATION, f.operation),
        (replace(OPERATION, subject="", executor="rabbit@a", consent=True, target="rabbit@c"), f.operation),
    ],
)
def test_records_come_back_as_they_were(record, decode):
    """Encoding and decoding are each other's inverse."""
    assert codec.open_signed("key", codec.sign("key", record, 5.0, COOKIE), COOKIE, decode).value == record


def test_a_signature_holds_for_one_key_one_value_and_one_cookie():
    """What another cookie signed, what was changed, and what was put under another key is foreign."""
    raw = codec.sign("key", 7, None, COOKIE)
    assert codec.open_signed("key", raw, COOKIE, f.plain(f.number)).value == 7
    for key, text, cookie in (
        ("other", raw, COOKIE),
        ("key", raw.replace("7", "8", 1), COOKIE),
        ("key", raw, Secret("d")),
        ("key", raw + " ", COOKIE),
        ("key", raw.partition(',"mac"')[0] + "}", COOKIE),
    ):
        with pytest.raises(codec.Foreign):
            codec.open_signed(key, text, cookie, f.plain(f.number))


def test_control_characters_are_escaped_while_reading():
    """CR, LF, ANSI and NUL in free text reach nobody as they are, and long text is cut."""
    found = read_announcement(**{**fields_of(GOOD), "held": "a\r\n\x1b[31m\0b\u2028", "state": "x" * 5000})
    assert found.held.what == "a\\r\\n\\x1b[31m\\x00b\\u2028"
    assert len(found.state) == 2000


@pytest.mark.parametrize(
    "name", ["", "rabbit", "@a", "a@", "-a@b", "a@-b", "a b@c", "a@b\n", "a@b:c", "ä@b", "a@" + "b" * 300]
)
def test_names_that_are_no_node_names(name: str):
    """A node name becomes a key, an argument and a line of output, so its shape is strict."""
    assert not is_node_name(name)


def test_printable_keeps_what_people_write():
    """Ordinary text, with accents, stays as it is."""
    assert printable("Grüße, 100 %: ok") == "Grüße, 100 %: ok"


@pytest.mark.parametrize("raw", GARBAGE[1:])
def test_garbage_values_are_left_out_with_a_warning(bench: RedisBench, raw: str):
    """Every JSON and number key may hold garbage: the reading goes on and names each key."""
    member, keys = Member(bench, "a"), bench.keys
    member.write_heartbeat(registered=True)
    spoiled = [keys.record, keys.founding, keys.lease, keys.epoch, keys.roll_call, keys.announcement("rabbit@a")]
    spoiled.append(keys.operation)
    for key in spoiled:
        bench.raw.set(key, raw, px=60000)
    view = member.store.snapshot()
    assert (view.record, view.claim, view.lease, view.epoch, view.announcements) == (None, None, None, 0, {})
    assert (view.operation, view.operation_left_seconds, member.store.read_operation()) == (None, 0.0, None)
    warned = "\n".join(view.warnings)
    assert all(key in warned for key in spoiled)
    assert warned.replace("\n", "").isprintable()


def test_bytes_that_are_no_text_do_not_end_a_reading(bench: RedisBench):
    """Bytes outside UTF-8 are garbage like any other."""
    Member(bench, "a").write_heartbeat()
    bench.raw.set(bench.keys.record, b"\xff\xfe\x00")
    bench.raw.sadd(bench.keys.members, b"rabbit@\xff")
    view = Member(bench, "a").store.snapshot()
    assert (view.record, view.members) == (None, frozenset())
    assert len(view.warnings) >= 2


def test_keys_of_another_type_do_not_end_a_reading(bench: RedisBench):
    """A list where a value or a set belongs is left out with a warning."""
    member, keys = Member(bench, "a"), bench.keys
    member.write_heartbeat()
    spoiled = [keys.members, keys.master, keys.record, keys.founding, keys.lease, keys.epoch, keys.roll_call]
    spoiled += [keys.operation, keys.paused, keys.owner("rabbit@a"), keys.announcement("rabbit@a")]
    for key in spoiled:
        bench.raw.delete(key)
        bench.raw.rpush(key, "x")
    view = member.store.snapshot()
    assert (view.members, view.master, view.owner, view.paused) == (frozenset(), None, None, None)
    assert (view.operation, member.store.read_operation()) == (None, None)
    assert all(any(key in warning for warning in view.warnings) for key in spoiled)


def test_hostile_names_reach_nobody(bench: RedisBench):
    """Names that are no node names are left out of members, master and announcements; the next beat removes them."""
    member, keys = Member(bench, "a"), bench.keys
    member.write_heartbeat()
    evil = "rabbit@x\r\n\x1b[2J"
    bench.raw.sadd(keys.members, evil)
    bench.raw.sadd(keys.known, evil)
    bench.raw.set(keys.master, evil)
    bench.sign(keys.announcement(evil), announcement(evil, "i"))
    view = member.store.snapshot()
    assert (view.members, view.master, set(view.announcements)) == (frozenset(), None, {"rabbit@a"})
    assert view.warnings
    assert all(warning.isprintable() for warning in view.warnings)
    member.write_heartbeat()
    assert not any(bench.raw.sismember(key, evil) for key in (keys.members, keys.known))


def test_a_crowd_of_names_is_bounded(bench: RedisBench):
    """More names than any cluster has are not looked at, and reported."""
    bench.raw.sadd(bench.keys.members, *(f"rabbit@n{i:05}" for i in range(3000)))
    view = Member(bench, "a").store.snapshot()
    assert len(view.members) == f.NAMES_LIMIT - 1  # and the reader's own name
    assert "3000 names" in view.warnings[0]


def test_an_announcement_of_somebody_else_is_left_out(bench: RedisBench):
    """The name in the value must be the name in the key."""
    member = Member(bench, "a")
    member.write_heartbeat()
    bench.sign(bench.keys.announcement("rabbit@b"), announcement("rabbit@b", "i"))
    bench.raw.rename(bench.keys.announcement("rabbit@b"), bench.keys.announcement("rabbit@a"))
    view = member.store.snapshot()
    assert view.announcements == {}
    assert "signature" in view.warnings[0]


def test_a_heartbeat_without_end_counts_and_is_told(bench: RedisBench):
    """A hand-made heartbeat that never ends is no reason to judge the member lost."""
    member = Member(bench, "a")
    member.write_heartbeat(registered=True)
    bench.raw.persist(bench.keys.heartbeat("rabbit@a"))
    view = member.store.snapshot()
    assert view.heartbeats == {"rabbit@a": 15.0}
    assert "no TTL" in view.warnings[0]


def test_a_later_format_forbids_founding(bench: RedisBench):
    """What only a later rmqcluster can read may be a disk with data: no claim, and no commit of an earlier one."""
    a, b = Member(bench, "a"), Member(bench, "b")
    a.write_heartbeat()
    b.write_heartbeat()
    later = signed_later(bench.keys.announcement("rabbit@c"), disk="new kind")
    bench.raw.sadd(bench.keys.known, "rabbit@c")
    bench.raw.set(bench.keys.announcement("rabbit@c"), later)
    assert not a.store.apply(ClaimFounding())
    bench.expire("announcement", "rabbit@c")
    assert a.store.apply(ClaimFounding())
    bench.age_roll_call(30)
    claim = a.store.snapshot().claim
    assert claim is not None
    bench.raw.set(bench.keys.announcement("rabbit@c"), later)
    assert not a.store.apply(CommitFounding(claim.cluster_id))


def signed_later(key: str, **fields: object) -> str:
    """As a later rmqcluster would write it."""
    body = json.dumps({"v": codec.VERSION + 1, **fields}, separators=(",", ":"))
    mac = keyed_hash(COOKIE, "redis", f"{key}\0{body}".encode())
    return f'{body[:-1]},"mac":"{mac}"}}'


def test_a_later_format_is_never_overwritten(bench: RedisBench):
    """Older members read of it what they can, write nothing there, and every reading says so."""
    a, keys = Member(bench, "a"), bench.keys
    a.write_heartbeat(registered=True)
    bench.raw.set(keys.record, signed_later(keys.record, id={"cluster": "c"}))
    before = bench.raw.get(keys.record)
    assert not a.store.apply(RestoreRecord("c1", 2, None))
    assert bench.raw.get(keys.record) == before
    assert any("later rmqcluster" in warning for warning in a.store.snapshot().warnings)


def test_what_is_put_back_after_its_time_is_nothing(bench: RedisBench):
    """A lease, a claim, an operation or an announcement carries its own end: a copy of it gives no right later."""
    a, b, keys = Member(bench, "a"), Member(bench, "b"), bench.keys
    a.write_heartbeat(registered=True)
    assert a.store.apply(TakeLease(0))
    lease, said = a.store.snapshot().lease, announcement("rabbit@a", a.instance)
    assert lease is not None
    for key, value in ((keys.lease, lease), (keys.operation, OPERATION), (keys.announcement("rabbit@a"), said)):
        bench.sign(key, value, -1.0)
    view = b.store.snapshot()
    assert (view.lease, view.operation, view.announcements) == (None, None, {})
    assert b.store.apply(TakeLease(0))


@pytest.mark.parametrize("version", [1, 2])
def test_another_cluster_forbids_founding(bench: RedisBench, version: int):
    """A record or a disk with data under another cookie, or of an unsigned rmqcluster: nobody founds beside it."""
    a, b, keys = Member(bench, "a"), Member(bench, "b"), bench.keys
    a.write_heartbeat()
    b.write_heartbeat()
    for key, value in (
        (keys.record, Record("c1", 1, "rabbit@x")),
        (keys.announcement("rabbit@x"), announcement("rabbit@x", "i", DiskKind.DATA)),
    ):
        raw = codec.sign(key, value, None, Secret("another"))
        bench.raw.sadd(keys.known, "rabbit@x")
        bench.raw.set(key, raw if version == 2 else json.dumps({**json.loads(raw), "v": 1, "mac": None}))
        assert not a.store.apply(ClaimFounding())
        view = b.store.snapshot()
        assert view.record_is_foreign or view.strangers == {"rabbit@x"}
        bench.raw.delete(key)
    blank = announcement("rabbit@x", "i")
    bench.raw.set(
        keys.announcement("rabbit@x"), codec.sign(keys.announcement("rabbit@x"), blank, None, Secret("other"))
    )
    assert a.store.apply(ClaimFounding())


SPOILED = ["garbage", "[]", '{"v":1,"kind":"forget","node":"rabbit@x","instance":"x","epoch":9}', "x" * 70000]


@pytest.mark.parametrize("raw", SPOILED)
def test_what_a_stranger_wrote_blocks_nobody(bench: RedisBench, raw: str):
    """Lease, operation, record, claim, owner and roll call without a signature are as absent, and written over."""
    a, b, keys = Member(bench, "a"), Member(bench, "b"), bench.keys
    shared = [keys.lease, keys.operation, keys.record, keys.founding, keys.roll_call, keys.epoch, keys.written(a.node)]
    for key in (*shared, keys.owner(a.node), keys.announcement(a.node)):
        bench.raw.set(key, raw)
    a.write_heartbeat()
    b.write_heartbeat()
    assert a.store.apply(ClaimFounding())
    bench.age_roll_call(30)
    claim = b.store.snapshot().claim
    assert claim is not None
    assert a.store.apply(CommitFounding(claim.cluster_id))
    assert a.store.apply(TakeLease(0))
    assert a.start(StartOperation(OperationKind.FORGET, "rabbit@b", 120.0, "ann@host"))
    assert b.store.snapshot().warnings == ()


def test_keys_of_another_type_block_nobody(bench: RedisBench):
    """A list where a set or a value belongs is replaced by the next who writes there."""
    a, keys = Member(bench, "a"), bench.keys
    for key in (keys.members, keys.known, keys.lease, keys.events, keys.owner(a.node), keys.heartbeat(a.node)):
        bench.raw.rpush(key, "x")
    a.write_heartbeat(registered=True)
    assert a.store.apply(TakeLease(0))
    a.store.record_event(Event("rabbit@a", "k", "t"))
    view = a.store.snapshot()
    assert (view.members, view.warnings) == ({a.node}, ())
    assert [event.text for event in a.store.recent_events(5)] == ["t"]


def test_strange_names_do_not_hide_the_members(bench: RedisBench):
    """However many names somebody adds, those that have proven themselves are read first."""
    a, b = Member(bench, "z1"), Member(bench, "z2")
    a.write_heartbeat(registered=True)
    b.write_heartbeat(registered=True)
    assert len(a.store.snapshot().announcements) == 2
    bench.raw.sadd(bench.keys.members, *(f"rabbit@n{i:05}" for i in range(1000)))
    assert len(a.store.snapshot().announcements) == 2


def test_spoiled_epochs_never_bring_epochs_down(bench: RedisBench):
    """A garbage counter is counted as lost: record and announcements still hold epochs up."""
    a = Member(bench, "a")
    a.write_heartbeat(DiskKind.DATA, epoch_high=20)
    bench.raw.set(bench.keys.epoch, "-5 apples")
    assert a.store.apply(TakeLease(3))
    assert a.store.snapshot().epoch == 21


def test_rows_that_nobody_signed_are_told_as_that(bench: RedisBench):
    """They belong to no operation, and whoever follows the history gets past them."""
    store = Member(bench, "a").store
    bench.raw.xadd(bench.keys.events, {"hello": "world"})
    bench.raw.xadd(bench.keys.events, {"actor": "rabbit@b", "kind": "done", "text": "forged\n", "operation": "o"})
    store.record_event(Event("rabbit@a", "k", "y" * 5000, operation="o\n1"))
    *strange, found = store.recent_events(10)
    assert (found.kind, found.operation, len(found.text)) == ("k", "o\\n1", 1000)
    assert [(one.kind, one.text, one.operation) for one in strange] == [
        ("unsigned", "", ""),
        ("unsigned", "forged\\n", ""),
    ]
    assert [one.text for one in store.wait_for_event(strange[-1].id, 0.1)] == [found.text]


def test_a_stream_that_is_at_its_end_begins_again(real_bench: RedisBench):
    """After the last possible id nothing can follow; an operation would end without a word."""
    a = Member(real_bench, "a")
    real_bench.raw.xadd(real_bench.keys.events, {"a": "b"}, id=f"{2**64 - 1}-{2**64 - 1}")
    assert a.start(StartOperation(OperationKind.GROW, "", 60.0, "ann"))
    a.store.record_event(Event("rabbit@a", "k", "t"))
    assert [one.kind for one in a.store.recent_events(5)] == ["operation", "k"]


def test_names_that_nobody_bore_leave_the_members(bench: RedisBench):
    """A heartbeat takes them out, so that they hold up no judgement on the others."""
    a, b = Member(bench, "a"), Member(bench, "b")
    b.write_heartbeat(registered=True)
    for key in ("announcement", "heartbeat", "owner"):
        bench.expire(key, b.node)
    bench.raw.sadd(bench.keys.members, "ghost@nowhere")
    bench.raw.set(bench.keys.heartbeat("ghost@nowhere"), 1)
    a.write_heartbeat(registered=True)
    assert a.store.snapshot().members == {a.node, b.node}


def test_an_empty_value_blocks_nobody(bench: RedisBench):
    """Redis has it, and it says nothing: as a heartbeat, an announcement or a lease it is as absent."""
    a, b, keys = Member(bench, "a"), Member(bench, "b"), bench.keys
    b.write_heartbeat(registered=True)
    assert a.store.apply(TakeLease(0))
    for key in (keys.announcement(b.node), keys.heartbeat(b.node), keys.owner(b.node), keys.operation):
        bench.raw.set(key, "")
    a.write_heartbeat(keep_lease=True)
    assert a.store.apply(RemoveMember(b.node, a.store.snapshot().epoch, "test"))
    b.write_heartbeat()


def test_a_heartbeat_that_never_ends_keeps_no_member(bench: RedisBench):
    """Beside it nothing else tells of the member."""
    a, b = Member(bench, "a"), Member(bench, "b")
    b.write_heartbeat(registered=True)
    assert a.store.apply(TakeLease(0))
    bench.raw.persist(bench.keys.heartbeat(b.node))
    assert not a.store.apply(RemoveMember(b.node, a.store.snapshot().epoch, "test"))
    bench.expire("announcement", b.node)
    bench.expire("owner", b.node)
    assert a.store.apply(RemoveMember(b.node, a.store.snapshot().epoch, "test"))


def test_strange_names_do_not_keep_a_new_supervisor_from_beating(bench: RedisBench):
    """Neither valid ones nor others, though not all of them are looked at."""
    bench.raw.sadd(bench.keys.members, *(f"rabbit@a{i:03}" for i in range(300)))
    bench.raw.sadd(bench.keys.known, *(f"a{i:03}" for i in range(300)), *(f"rabbit@b{i:03}" for i in range(300)))
    z = Member(bench, "z")
    z.write_heartbeat(registered=True)
    z.write_heartbeat(registered=True)
    assert z.node in z.store.snapshot().members


def test_nothing_lies_outside_the_named_keys(bench: RedisBench):
    """Every key that a life of two members leaves behind is one of the documented ones."""
    a, b = Member(bench, "a"), Member(bench, "b")
    for member in (a, b):
        member.write_heartbeat(registered=True)
    assert a.store.apply(ClaimFounding())
    assert a.store.apply(TakeLease(0))
    assert a.start(StartOperation(OperationKind.STOP, "rabbit@a", 20.0, "rabbit@a"))
    a.store.record_event(Event("rabbit@a", "k", "t"))
    named = {name.name.replace("{n}", node) for name in KEYS for node in ("rabbit@a", "rabbit@b")}
    found = {key.removeprefix(bench.settings.prefix + ":") for key in bench.raw.scan_iter()}
    assert found <= named
    assert {"cluster:members", "node:rabbit@a:heartbeat"} <= found
    assert bench.raw.get(Keys(bench.settings.prefix).heartbeat("rabbit@a")).isdigit()
