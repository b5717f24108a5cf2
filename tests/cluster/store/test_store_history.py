"""A member's copy of the lasting history: what it keeps, and its files."""

import shutil
from dataclasses import replace
from types import SimpleNamespace

import pytest

from rmqcluster.base.config.settings import Secret
from rmqcluster.cluster.core.history_days import DAY_BYTES_MAX, DAYS_KEPT
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.core.remarks import Code
from rmqcluster.cluster.store import events as stream
from rmqcluster.cluster.store.history import EventHistory, HistoryFiles
from tests.support.builders.history_builder import EVENING, all_serve, event, loss, loss_event, power_cut
from tests.support.builders.rule_builder import A, B, C

DAY = 86400
COOKIE = Secret("cookie")


def history_on(day=0):
    return EventHistory(lambda: EVENING + DAY * day + 40_000)


def through_redis(sent, at):
    fields = stream.to_fields(sent, "events", COOKIE)
    row = (f"{round(1000 * at)}-0", dict(zip(fields[::2], fields[1::2], strict=True)))
    return stream.from_row(row, "events", COOKIE)


def test_an_event_that_redis_gets_late_is_kept_once_with_its_own_time():
    own, peer = history_on(), history_on()
    kept = own.keep(replace(loss_event(loss(5, "a,\n\x1b")), key=""))
    late = through_redis(kept, EVENING + 600)
    own.add([late])
    peer.add([late])

    assert own.events() == peer.events()
    assert [(one.at, one.id, one.losses) for one in own.events()] == [(EVENING + 5, late.id, kept.losses)]


@pytest.mark.parametrize(
    ("kind", "text", "code", "values"),
    [
        ("operation", f"replace {C}: its disk is blank", Code.OPERATION, ("replace", C)),
        ("operation", "restart-vhosts: a vhost is down", Code.OPERATION, ("restart-vhosts", "")),
        ("operation", f"transfer to {B}", Code.OPERATION, ("transfer", "")),
        ("warning", "backlog warning began: 7 wait", Code.WARNING, ("backlog",)),
        ("cleared", "backlog warning has ended. It was: 7 wait", Code.WARNING, ("backlog",)),
        ("ReleaseLease", "the majority has a better candidate", "", ()),
    ],
)
def test_an_event_of_0_18_2_gets_the_code_that_this_release_would_write(kind, text, code, values):
    read = through_redis(Event(A, kind, text), EVENING)
    assert (read.code, read.values) == (code, values)


def test_forged_events_are_not_kept():
    history = history_on()
    history.add([event(5, A, "unsigned"), event(30 * DAY, A, "boot")])
    assert history.events() == []


def test_a_member_that_flaps_all_night_pushes_out_nothing_else(tmp_path):
    history = history_on(14)
    history.add([*all_serve(-1), *power_cut(0, C)])
    night = 14 * DAY
    for cycle in range(1300):
        history.add(power_cut(night + 30 * cycle, B))
        if cycle == 600:
            history.add([*power_cut(night + 30 * cycle + 21, C, 8), loss_event(loss(night + 30 * cycle + 25))])
        if cycle % 100 == 0:
            history.digests()
    HistoryFiles(history, tmp_path / "history").save()

    early, flapping, crash, purge = history.incidents(names_clients=True)
    assert (early.title, crash.title, purge.kind) == ("c crashed", "c crashed", "loss")
    assert flapping.title.startswith("b crashed at least ")
    assert (flapping.ended_at - flapping.began_at, flapping.affected_seconds) == (30 * 1299 + 20, None)
    assert max(file.stat().st_size for file in (tmp_path / "history").iterdir()) <= DAY_BYTES_MAX


def test_a_day_stays_within_its_size_even_if_nothing_repeats():
    history = history_on()
    history.add(event(number, f"operator {number}", "pause", "x" * 900) for number in range(500))
    assert 0 < len(history.events()) * 900 < DAY_BYTES_MAX


def test_the_files_outlast_the_process_and_hold_the_newest_days(tmp_path):
    first = history_on(100)
    files = HistoryFiles(first, tmp_path / "history")
    for day in range(DAYS_KEPT + 3):
        first.add([event(3 * DAY * day, A, "boot")])
        files.save()
    newest = max((tmp_path / "history").iterdir())
    newest.write_bytes(b'\xff\x00{"at": "torn\n[]\n' + newest.read_bytes())

    second = history_on(5000)  # its clock has jumped
    HistoryFiles(second, tmp_path / "history").save()

    assert second.events() == first.events()
    assert len(second.events()) == len(list((tmp_path / "history").iterdir())) == DAYS_KEPT


def test_a_start_with_a_clock_in_the_past_deletes_no_file(tmp_path):
    history = history_on()
    history.add([event(0, A, "boot")])
    HistoryFiles(history, tmp_path / "history").save()
    HistoryFiles(history_on(-9000), tmp_path / "history").save()
    assert len(list((tmp_path / "history").iterdir())) == 1


def test_the_last_room_on_a_disk_is_left_alone_and_the_events_are_written_later(tmp_path, monkeypatch):
    history = history_on()
    files = HistoryFiles(history, tmp_path / "history")
    history.keep(Event(A, "boot", "on a full disk"))
    with monkeypatch.context() as patch, pytest.raises(OSError, match="almost full"):  # noqa: PT012
        patch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=2**20))
        files.save()
    assert list(tmp_path.iterdir()) == []

    files.save()
    assert "on a full disk" in next((tmp_path / "history").iterdir()).read_text()


def test_keeping_an_event_waits_for_no_reader():
    history = history_on()
    with history._lock:
        kept = history.keep(Event(A, "boot", "on the loop"))
    assert history.events() == [replace(kept, at=EVENING + 40_000)]
