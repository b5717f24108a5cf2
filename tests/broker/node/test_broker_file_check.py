"""What was synced to the Raft logs is missed if it is lost. Whatever Ra or a power cut does to them is no loss."""

import errno
import json
import os
import shutil
import struct
import time
import zlib
from contextlib import suppress
from types import SimpleNamespace

import pytest

from rmqcluster.broker.node import file_check
from rmqcluster.broker.node.file_check import FileChecker
from rmqcluster.broker.node.files import DataVolume
from rmqcluster.broker.node.reason import damaged_file, explain, tells_of_shortage
from rmqcluster.cluster.core.disk import Shortage

NODE = "rabbit@a"
WAL = "00000007.wal"
TABLE = b"\0\0\0\0\x00\xab\xcd\xef" + bytes(200)
SNAPSHOT = f"ORDERS/snapshots/{1:016X}_{10:016X}/snapshot.dat"
REPLICAS = ("ORDERS", "EMPTY", "IDLE")


def segment(*indexes):
    records = (struct.pack(">QQQII", index, 1, 136 + 100 * place, 100, 1) for place, index in enumerate(indexes))
    return b"RASG\0\2\0\4" + b"".join(records).ljust(128, b"\0") + b"x" * 100 * len(indexes)


def snapshot(state=b"the state of a queue"):
    return b"RASN\1" + zlib.crc32(state).to_bytes(4) + state


def log(*entries, body=b"a message"):
    """Each entry is a replica and an index."""
    numbers = {}
    content = bytearray(b"RAWA\1")
    for name, index in entries:
        if name in numbers:
            content += (1 << 22 | numbers[name]).to_bytes(3)
        else:
            content += len(numbers).to_bytes(3) + len(name).to_bytes(2) + name.encode()
            numbers[name] = len(numbers)
        content += struct.pack(">IIQQ", index, len(body), index, 1) + body
    return bytes(content)


def bucket(name, status):
    entry = b"m" + len(name).to_bytes(4) + name.encode() + b"more"
    return struct.pack(">II", 8 + len(entry), status) + entry


def names(*replicas, deleted=()):
    in_use = (bucket(name, 0x12345678) for name in replicas)
    freed = (bucket(name, 0x03ABCDEF) for name in deleted)
    return b"".join((TABLE, *in_use, *freed))


class Member:
    def __init__(self, base):
        self.volume = DataVolume(SimpleNamespace(node=NODE, paths=SimpleNamespace(mnesia_base=base)))
        self.volume.raise_generation(1000)
        self.system = base / NODE / "quorum" / NODE
        self.checker = FileChecker(self.volume)

    def change(self, files):
        """None deletes a file or a directory."""
        for name, content in files.items():
            path = self.system / name
            if content is not None:
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_bytes(content)
            elif path.is_dir():
                shutil.rmtree(path)
            else:
                path.unlink()

    def loss(self, was_starved=False):
        return FileChecker(self.volume).check(is_suspect=False, was_starved=was_starved).loss


FILES = {
    WAL: b"RAWA\1" + b"entry" * 50,
    "names.dets": names(*REPLICAS),
    "meta.dets": TABLE,
    **{f"{name}/config": b"#{id => queue}." for name in REPLICAS},
    SNAPSHOT: snapshot(),
    "ORDERS/00000003.segment": segment(9, 10, 11, 12),
    "ORDERS/00000004.segment": segment(13, 14, 15),
}
HARMS = {
    "empty": lambda content: b"",
    "zeroed": lambda content: bytes(len(content)),
    "deleted": lambda content: None,
    "cut": lambda content: content[: len(content) // 2],
    "flipped": lambda content: content[:20] + bytes([content[20] ^ 1]) + content[21:],
}
OF_ANY_LENGTH = ("names.dets", "ORDERS/config", "ORDERS/00000003.segment", "ORDERS/00000004.segment")


@pytest.fixture
def member(tmp_path):
    member = Member(tmp_path)
    member.change(FILES)
    member.checker.record()
    return member


@pytest.mark.parametrize(
    ("name", "harm"),
    [
        *((name, harm) for name in (WAL, SNAPSHOT) for harm in HARMS),
        *((name, harm) for name in OF_ANY_LENGTH for harm in HARMS if harm != "flipped"),
        *(("meta.dets", harm) for harm in ("empty", "zeroed", "deleted")),
    ],
)
def test_a_loss_is_seen_until_the_file_is_back(member, name, harm):
    member.change({name: HARMS[harm](FILES[name])})
    assert member.loss().startswith(f"quorum/{NODE}")
    assert member.loss(), "the first check has dropped the evidence"

    member.change(FILES)
    assert member.loss() == ""


ORDINARY = {
    "a torn tail": {WAL: FILES[WAL] + b"ent\0\0\0\0ry"},
    "a flushed log": {WAL: None, "00000008.wal": b"RAWA\1"},
    "a torn flush": {"00000008.wal": b"RAWA\1", "ORDERS/00000004.segment": segment(13, 14, 15, 16)[:-50]},
    "a new segment without its header": {"ORDERS/00000005.segment": b""},
    "overwritten entries": {"ORDERS/00000004.segment": segment(13, 14, 15, 14)},
    "a newer snapshot": {
        SNAPSHOT.replace("0A/", "0F/"): snapshot(),
        SNAPSHOT: None,
        "ORDERS/00000003.segment": None,
    },
    "deleted queues": {"ORDERS": None, "IDLE": None, "names.dets": names("EMPTY")},
    "a half-deleted new queue": {"EMPTY/config": None},
    "a replaced replica": {"names.dets": names("EMPTY", "IDLE")},
    "longer file names": {WAL: None, f"00000000{WAL}": FILES[WAL]},
}


@pytest.mark.parametrize("event", ORDINARY)
def test_this_is_no_loss(member, event):
    member.change(ORDINARY[event])

    assert member.loss() == ""


def leftover(name):
    return {name: None, f"{name}/00000001.segment": segment(16)}


@pytest.mark.parametrize("is_recorded", [False, True])
def test_the_segment_that_a_deleted_queue_leaves_behind_is_no_loss(member, is_recorded):
    member.change({**leftover("ORDERS"), **leftover("IDLE"), "names.dets": names("EMPTY", deleted=("ORDERS", "IDLE"))})
    if is_recorded:
        member.checker.record()

    assert member.loss() == ""


@pytest.mark.parametrize(
    "besides",
    [{}, {"ORDERS/snapshots": None}, {"names.dets": names("EMPTY", "IDLE")}],
    ids=["alone", "with its snapshots", "with its name"],
)
def test_a_missing_config_is_a_loss_unless_everything_points_to_a_deleted_queue(member, besides):
    member.change({"ORDERS/config": None, **besides})

    assert "ORDERS/config is missing" in member.loss()


def test_a_boot_that_died_between_two_logs_may_number_them_anew(member):
    member.change({WAL: None, "00000008.tmp": b""})
    assert member.loss() == ""

    member.change({"00000008.tmp": None, "00000001.wal": b"RAWA\1"})
    assert member.loss() == ""


NEXT_WAL = "00000008.wal"
UNFLUSHED = log(("ORDERS", 16), ("IDLE", 1), ("ORDERS", 17))
FLUSHED = {NEXT_WAL: None, "ORDERS/00000005.segment": segment(16, 17), "IDLE/00000001.segment": segment(1)}
SIGNS_OF_A_FAILED_ROLL_OVER = {
    "the broker's output": ({}, True, None),
    "a volume without inodes": ({}, False, Shortage.INODES),
    "a log that was begun": ({"00000009.tmp": b""}, False, None),
    "a new first log": ({"00000001.wal": log()}, False, None),
    "a new log with the same number": ({NEXT_WAL: log(("ORDERS", 18))}, False, None),
}


@pytest.fixture
def writing(member):
    member.change({WAL: None, NEXT_WAL: UNFLUSHED})
    member.checker.record()
    return member


@pytest.mark.parametrize("sign", SIGNS_OF_A_FAILED_ROLL_OVER)
@pytest.mark.parametrize(
    ("besides", "is_loss"),
    [
        ({}, False),
        ({"IDLE": None}, False),
        ({"ORDERS/00000005.segment": None, SNAPSHOT.replace("0A/", "11/"): snapshot()}, False),
        ({"ORDERS/00000005.segment": None, SNAPSHOT.replace("0A/", "11/"): b""}, True),
        ({"ORDERS/00000005.segment": segment(16)}, True),
        ({"IDLE/00000001.segment": b""}, True),
    ],
)
def test_a_log_without_a_successor_is_lost_only_if_its_entries_are(writing, monkeypatch, sign, besides, is_loss):
    files, is_in_output, shortage = SIGNS_OF_A_FAILED_ROLL_OVER[sign]
    monkeypatch.setattr(file_check, "find_shortage", lambda _: shortage)
    for changes in (FLUSHED, files, besides):
        writing.change(changes)

    assert bool(writing.loss(is_in_output)) == is_loss


def test_a_log_that_went_without_any_shortage_may_have_had_unrecorded_entries(writing):
    writing.change(FLUSHED)

    assert "has lost its write-ahead log" in writing.loss()


@pytest.mark.parametrize("refusals", [0, 1, 2])
def test_a_failed_roll_over_is_no_loss_after_the_shortage_either(writing, monkeypatch, refusals):
    errors = [OSError(errno.ENOSPC, "no inode")] * refusals
    write_file = file_check.write_file

    def write_unless_refused(path, content):
        if errors:
            raise errors.pop()
        write_file(path, content)

    monkeypatch.setattr(file_check, "write_file", write_unless_refused)
    writing.change(FLUSHED)
    with suppress(OSError):
        writing.loss(was_starved=True)

    assert writing.loss() == ""


@pytest.mark.parametrize(
    ("files", "is_in_output", "is_loss"),
    [(FLUSHED, True, False), (FLUSHED, False, True), ({NEXT_WAL: None}, True, True)],
)
def test_a_broker_that_runs_on_without_a_log_is_judged_at_once(writing, files, is_in_output, is_loss):
    writing.change(files)
    writing.checker.record(was_starved=is_in_output)
    assert bool(writing.loss()) == is_loss

    writing.change({SNAPSHOT: None})
    assert writing.loss()


@pytest.mark.parametrize("name", ["00000001.wal", NEXT_WAL])
def test_the_record_follows_a_running_broker_that_numbers_its_logs_anew(writing, name):
    writing.change(FLUSHED | {name: log(("ORDERS", 18))})
    writing.checker.record()
    assert writing.loss() == ""

    writing.change({name: log()})
    assert writing.loss()


@pytest.mark.parametrize("body", [b"x", b"x" * 997, b"x" * 200_000], ids=len)
def test_entries_are_followed_wherever_a_reading_ends(member, body):
    entries = [(name, index) for index in range(16, 16 + 300_000 // (len(body) + 30)) for name in ("ORDERS", "IDLE")]
    content = log(*entries, ("EMPTY", 3), body=body)
    member.change({WAL: None})
    for size in (5, 9, 20, 70_001, len(content) - 1, len(content)):
        member.change({NEXT_WAL: content[:size]})
        member.checker.record()

    recorded = json.loads(member.volume.progress_path.read_text())["record"]["entries"]["quorum"]
    last = entries[-1][1]
    assert (recorded["replicas"], recorded["last_indexes"]) == (["ORDERS", "IDLE", "EMPTY"], [last, last, 3])


def test_a_second_copy_needs_inodes_too(member, monkeypatch):
    member.change({f"small/{number}": b"" for number in range(100)})
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(total=10**9, free=10**9))
    for free, has_room in ((99, False), (200, True)):
        monkeypatch.setattr(os, "statvfs", lambda _, free=free: SimpleNamespace(f_bavail=1, f_favail=free))
        assert member.checker.check(is_suspect=True).has_room is has_room


@pytest.mark.parametrize(
    ("error", "cause"),
    [("enospc", "no space left"), ("edquot", "quota"), ("emfile", "file descriptors"), ("enfile", "file descriptors")],
)
def test_an_exit_for_want_of_a_file_names_what_ran_out(error, cause):
    lines = [f"exception exit: {{badmatch,{{error,{error}}}}}"]

    assert tells_of_shortage(lines[0])
    assert cause in explain(lines, 1, was_ready=True)[0]
    assert not tells_of_shortage("exception exit: {badmatch,{error,eio}} in queue systemfiles")


@pytest.mark.parametrize(
    ("level", "message", "is_shortage"),
    [
        ("error", "** Reason for termination = {badmatch,{error,enospc}}", True),
        ("error", "File operation error: emfile. Target: /usr/lib/ra_log.beam. Function: get_file.", True),
        ("error", "PLAIN login refused: user 'enospc' - invalid credentials", False),
        ("error", "PLAIN login refused: user 'x' {error,enospc} 'y' - invalid credentials", False),
        ("error", 'no queue <<"{error,emfile}">>', False),
        ("info", "connection 10.0.0.1:5 has a client-provided name: {error,enospc}", False),
    ],
)
def test_a_name_that_a_client_has_chosen_is_no_shortage(level, message, is_shortage):
    assert tells_of_shortage(f"2027-01-01 07:00:00.1+00:00 [{level}] <0.7.0> {message}") is is_shortage


def test_the_record_follows_a_growing_log(member):
    member.change({WAL: FILES[WAL] + b"later"})
    member.checker.record()
    assert member.loss() == ""

    member.change(FILES)
    assert "has 255 bytes, but 260 were synced" in member.loss()


def test_segments_count_only_once_their_flush_has_ended(member):
    flushed = {"ORDERS/00000005.segment": segment(16)}
    member.change({"00000008.wal": b"RAWA\1", **flushed})
    member.checker.record()
    member.change(dict.fromkeys(flushed))
    assert member.loss() == ""

    member.change({WAL: None, **flushed})
    member.checker.record()
    member.change(dict.fromkeys(flushed))
    assert "up to entry 15, but 16 were synced" in member.loss()


@pytest.mark.parametrize("is_recorded", [False, True])
@pytest.mark.parametrize(
    ("deleted", "next_index", "is_loss"),
    [("4", 13, False), ("4", 12, False), ("34", 11, False), ("4", 14, True), ("4", 16, True), ("3", 16, True)],
)
def test_only_segments_that_were_overwritten_may_be_deleted(member, deleted, next_index, is_loss, is_recorded):
    member.change({WAL: None, "00000008.wal": b"RAWA\1", "ORDERS/00000005.segment": segment(next_index)})
    member.change({f"ORDERS/0000000{number}.segment": None for number in deleted})
    if is_recorded:
        member.checker.record()

    assert bool(member.loss()) == is_loss


def test_a_log_that_is_deleted_under_a_running_broker_is_still_missed(member):
    member.change({WAL: None})
    member.checker.record()

    assert "has lost its write-ahead log" in member.loss()


@pytest.mark.parametrize("name", ["ORDERS/00000003.segment", "EMPTY/config", SNAPSHOT])
def test_a_flush_does_not_forget_what_was_lost_under_a_running_broker(member, name):
    member.change({name: b"", WAL: None, "00000008.wal": b"RAWA\1"})
    member.checker.record()

    assert name.partition("/")[0] in member.loss()


@pytest.mark.parametrize("name", [WAL, "meta.dets", "names.dets", "EMPTY/config"])
def test_an_unreadable_file_hides_no_loss(member, name):
    member.change({name: None, f"{name}/now a directory": b""})
    with pytest.raises(IsADirectoryError):
        member.loss()

    member.change({SNAPSHOT: None})
    assert "has lost the snapshot" in member.loss()


def test_a_loss_stands_if_the_room_cannot_be_measured(member, monkeypatch):
    member.change({WAL: None})
    monkeypatch.setattr(shutil, "disk_usage", lambda path: (path / "absent").stat())

    check = member.checker.check(is_suspect=False)
    assert check.loss
    assert check.has_room is None


def test_space_that_was_allocated_in_advance_may_be_overwritten(member):
    member.change({WAL: FILES[WAL] + bytes(100)})
    member.checker.record()
    member.change({WAL: FILES[WAL] + b"later" + bytes(95)})

    assert member.loss() == ""


def test_nothing_is_written_at_rest(member):
    member.checker.record()
    member.volume.progress_path.unlink()
    member.checker.record()

    assert not member.volume.progress_path.exists()


@pytest.mark.parametrize("garble", [lambda text: text.replace(": 255", ": 355"), lambda _: "", lambda _: "[]"])
def test_a_damaged_record_is_no_evidence(member, garble):
    record = member.volume.progress_path
    record.write_text(garble(record.read_text()))

    assert member.loss() == ""


def test_a_record_that_an_earlier_release_has_left_behind_is_no_evidence(member):
    member.change({WAL: b"RAWA\1"})
    member.volume.raise_generation(1060)
    assert member.loss()

    member.volume.raise_generation(2000)
    assert member.loss() == ""


def test_a_rebuild_is_remembered_for_a_week_and_its_record_goes_with_the_old_data(member):
    assert member.checker.check(is_suspect=True).was_rebuilt_lately is False
    member.volume.set_aside("a log is too short")
    member.change({"00000001.wal": b"RAWA\1"})
    assert member.loss() == ""
    assert member.checker.check(is_suspect=True).was_rebuilt_lately is True

    os.utime(member.volume.damage_path, (0, time.time() - 8 * 86400))
    assert member.checker.check(is_suspect=True).was_rebuilt_lately is False


@pytest.mark.parametrize(("free", "has_room"), [(200_000_100, False), (210_000_000, True)])
def test_a_second_copy_has_to_fit_above_the_alarm(member, monkeypatch, free, has_room):
    member.change({"backlog": os.urandom(100_000)})
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(total=10**9, free=free))

    assert member.checker.check(is_suspect=True).has_room is has_room


@pytest.mark.parametrize("lost", [f"../../../{NODE}-feature_flags", f"../../coordination/{NODE}/KHEPRI"])
def test_a_member_that_would_boot_as_a_new_cluster_is_damaged(member, lost):
    store = {WAL: b"RAWA\1", "names.dets": names("KHEPRI"), "KHEPRI/config": b"#{id => rabbitmq_metadata}."}
    member.change({f"../../coordination/{NODE}/{name}": content for name, content in store.items()})
    member.volume.flags_path.write_text("[khepri_db].")
    member.checker.record()
    assert member.loss() == ""

    member.change({lost: None})
    assert "is missing" in member.loss()


@pytest.mark.parametrize(
    "output",
    [
        "throw:wal_checksum_validation_failure",
        "exit:{error,{ra_log_segment_crc_check_failure,80,{1,229761,499,2761530005},",
        "error:{case_clause,{ok,[]}}\n\n    rabbit_feature_flags:try_to_read_enabled_feature_flags_list/0, line 1217",
        'throw:{feature_flags_file_read_error,"/data/rabbit@a-feature_flags",{14,erl_parse,["syntax error',
        '{cannot_read_file,\n "/data/rabbit@a/cluster_nodes.config",\n {1,erl_parse,["syntax error',
        '** FATAL ** mnesia_tm crashed: {{"Cannot read schema",\n "/data/schema.DAT",\n {error,\n {not_a_dets_file,',
    ],
)
def test_a_failed_boot_is_evidence_only_if_nothing_else_explains_it(output):
    lines = output.splitlines()
    assert damaged_file(lines, 1)
    assert not damaged_file(lines, -9)
    for other in ("{error,enospc}", "{error,eio}", "{error,emfile}", "incompatible_feature_flags", "eaddrinuse"):
        assert not damaged_file([*lines, other], 1)


def test_a_mistake_in_the_operators_file_is_no_damage():
    assert not damaged_file(['{cannot_read_file,"/etc/rabbitmq/advanced.config",{1,erl_parse,["syntax error'], 1)
