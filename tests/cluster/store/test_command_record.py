"""Two commands that carry out operations: the second waits for a dead one, and yields to a live one."""

import pytest

from rmqcluster.cli.watch.history import event_line
from rmqcluster.cluster.core.actions import EndOperation, RenewOperation, StartOperation
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.errors import Busy, CommandFailed
from rmqcluster.operate.command_record import SECONDS, SILENT_SECONDS, CommandRecord


def test_the_record_of_a_dead_command_is_ended(a):
    a.write_heartbeat(registered=True)
    assert a.start(StartOperation(OperationKind.CONVERT, "", SECONDS - SILENT_SECONDS - 1, "ann"))

    record = CommandRecord(a.store, OperationKind.MIGRATE, "bob", "")
    record.begin()

    assert a.store.read_operation().id == record.id
    assert any("has died" in event.text for event in a.store.recent_events(5))


def test_a_command_says_which_operation_it_waits_for(a):
    lines = []

    def end_rebalance(line):
        lines.append(line)
        a.store.apply(EndOperation(a.store.read_operation(), "done", "it has ended"))

    a.write_heartbeat(registered=True)
    assert a.start(StartOperation(OperationKind.REBALANCE, "", 300.0, "monitor a", why="it is due"))
    record = CommandRecord(a.store, OperationKind.RESTART_BROKER, "bob", "", end_rebalance)
    record.begin()

    assert lines == ["waiting up to 60 s for rebalance (by monitor a) to end"]
    assert a.store.read_operation().id == record.id


def last_end(a):
    return next(event for event in reversed(a.store.recent_events(5)) if event.kind != "operation")


def test_a_conversion_that_is_taken_over_is_not_called_failed(a):
    a.write_heartbeat(registered=True)
    assert a.start(StartOperation(OperationKind.CONVERT, "", SECONDS - SILENT_SECONDS - 1, "ann"))

    CommandRecord(a.store, OperationKind.CONVERT, "bob", "").begin()

    assert "  interrupted  " in event_line(last_end(a))
    assert last_end(a).kind == "failed"  # by which earlier releases know that it has ended


@pytest.mark.parametrize(("error", "word"), [(KeyboardInterrupt(), "interrupted"), (CommandFailed("full"), "failed")])
def test_only_an_error_makes_a_conversion_fail(bench, a, error, word):
    a.write_heartbeat(registered=True)
    bench.age_roll_call(30)

    with pytest.raises(type(error)), CommandRecord(a.store, OperationKind.CONVERT, "bob", "").held():
        raise error

    assert f"  {word}  " in event_line(last_end(a))


def test_a_live_command_keeps_its_record(a):
    class Renewing:
        apply = a.store.apply

        def snapshot(self):
            view = a.store.snapshot()
            a.store.apply(RenewOperation(view.operation, SECONDS + 1))
            return view

    a.write_heartbeat(registered=True)
    assert a.start(StartOperation(OperationKind.CONVERT, "", SECONDS, "ann"))

    with pytest.raises(Busy, match=r"convert \(by ann"):
        CommandRecord(Renewing(), OperationKind.CONVERT, "bob", "").begin()
