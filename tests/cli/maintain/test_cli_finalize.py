"""`finalize` against a real Redis and stand-ins for the management API and the brokers' Erlang."""

import http.server
import io
import json
import threading
from dataclasses import replace
from functools import partial

import pytest

from rmqcluster.access.session import Session
from rmqcluster.base.timed_http import login
from rmqcluster.broker.node import khepri_move
from rmqcluster.broker.node.remote import Remote
from rmqcluster.cluster.control import request
from rmqcluster.cluster.core.actions import EndOperation, StartOperation
from rmqcluster.cluster.core.model import BrokerPhase, View
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.queues.plugin_data import PluginData, PluginTable
from rmqcluster.errors import CommandFailed
from rmqcluster.operate import feature_flags, khepri, losses, machine_versions
from tests.cli.cli_bench import NODES

A, B, C = NODES
NEW = ["rabbitmq_4.2.0", "khepri_db"]


class Management(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        answers = {
            "/api/overview": {"rabbitmq_version": "4.2.5"},
            "/api/feature-flags": [{"name": name, **row} for name, row in self.server.flags.items()],
            "/api/deprecated-features/used": [{"name": "transient_nonexcl_queues"}],
            "/api/global-parameters": [{"name": "rmqcluster_backup", "value": {"at": 9, "messages_at": 7}}],
        }
        path = self.path.partition("?")[0]
        self.answer(*((404, {}) if path in self.server.missing else (200, answers[path])))

    def do_PUT(self):
        if self.headers["Authorization"] != login("admin", "a-long-password")["Authorization"]:
            return self.answer(401, {})
        flag = self.path.split("/")[3]
        self.server.asked.append(flag)
        return self.server.on_put(self, flag)

    def enable(self, flag):
        self.server.flags[flag]["state"] = "enabled"
        self.answer(204, None)

    def answer(self, status, document):
        self.send_response(status)
        self.end_headers()
        self.wfile.write(b"" if document is None else json.dumps(document).encode())

    def log_message(self, *_):
        """Quiet."""


def plugins(rows=None, answering=NODES, starts_mnesia=True):
    """What the brokers report if C has so many rows in a plugin's table; without a number, no plugin has one."""
    nothing = {"tables": [], "retained": [], "plugins": [], "mnesia_runs": True, "mnesia_nodes": NODES}
    table = {"name": "kept", "rows": rows, "holders": [C], "on_disk": [C], "is_local": False, "is_blocked": False}
    keeper = nothing | {"tables": [table], "plugins": [{"name": "keeper", "starts_mnesia": starts_mnesia}]}
    answers = {node: keeper if node == C and rows is not None else nothing for node in answering}
    return {"members": NODES, "answers": answers, "exchanges": [], "brought_by": {} if rows is None else {"keeper": []}}


def evaluate(server, expression):
    if expression == khepri_move.MOVE:
        outcome = server.moves.pop(0)
        server.flags["khepri_db"]["state"] = "disabled" if outcome else "enabled"
        return outcome
    if server.plugins is None:
        raise CommandFailed("it cannot be reached")
    if expression == machine_versions.ELECT and server.after_elections:
        server.old_machines = server.after_elections.pop(0)
    if expression in (machine_versions.READ, machine_versions.ELECT):
        return server.old_machines
    return server.plugins


@pytest.fixture
def broker(bench, monkeypatch, needs_erlang):
    """Of A, in a cluster that was upgraded to 4.2."""
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Management)
    server.flags = {name: {"state": "disabled", "stability": "stable"} for name in NEW}
    server.flags["risky"] = {"state": "disabled", "stability": "experimental"}
    server.flags["quorum_queue"] = {"state": "enabled", "stability": "required"}
    server.asked, server.missing, server.on_put = [], (), Management.enable
    server.plugins, server.moves = plugins(), []
    monkeypatch.setattr(Remote, "evaluate", lambda _self, _node, _cookie, expression, _: evaluate(server, expression))
    monkeypatch.setattr(khepri, "POLL_SECONDS", 0.0)
    threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
    monkeypatch.setenv("RMQCLUSTER_MANAGEMENT_PORT", str(server.server_port))
    monkeypatch.setenv("RABBITMQ_NODENAME", A)
    monkeypatch.setenv("MQ_ADMIN_USER", "admin")
    monkeypatch.setenv("MQ_ADMIN_PASS", "a-long-password")
    monkeypatch.setattr(feature_flags, "SETTLE_SECONDS", 0.0)
    bench.form()
    for node in NODES:
        bench.write_heartbeat(node, version="4.2.5")
    yield server
    server.shutdown()
    server.server_close()


def test_it_enables_khepri_last_shows_its_progress_and_then_has_nothing_to_do(broker, bench, run):
    notes = []
    broker.on_put = lambda request, flag: (notes.append(bench.store(A).snapshot().change.text), request.enable(flag))
    code, _, said = run("finalize", "--yes")

    assert (code, broker.asked) == (0, NEW)
    assert "CANNOT BE UNDONE" in said
    assert notes[1] == "finalize: step 2 of 2: enable khepri_db"
    assert bench.store(A).snapshot().change is None
    assert "khepri_db" in run("history")[1]
    assert run("finalize")[:2] == (0, "nothing to do: all stable feature flags are enabled\n")


def test_under_another_change_it_keeps_mnesia_and_that_note(broker, bench, run):
    bench.write_heartbeat(C, version="4.2.4")
    bench.store(A).note_change("finalize: step 1", 60)
    code, out, _ = run("finalize", "--yes", "--keep-mnesia", "--json")

    assert (code, json.loads(out)["changed"], broker.asked) == (0, NEW[:1], NEW[:1])
    assert bench.store(A).snapshot().change.text == "finalize: step 1"


def test_it_takes_over_the_note_of_a_run_that_was_killed(broker, bench, run):
    bench.store(A).note_change("xyzzy", 60, command="finalize")

    assert (run("finalize", "--yes")[0], bench.store(A).snapshot().change) == (0, None)


def test_without_consent_nothing_is_enabled(broker, run, monkeypatch):
    monkeypatch.setattr("sys.stdin", io.StringIO("n\n"))

    assert (run("finalize")[0], broker.asked) == (1, [])


def of_c(**changes):
    return lambda bench: bench.write_heartbeat(C, **{"version": "4.2.5", **changes})


@pytest.mark.parametrize(
    ("plant", "code", "words"),
    [
        (of_c(version="4.1.3"), 1, "versions differ"),
        (of_c(version="4.2.4"), 1, "versions differ"),
        (of_c(adopting=True), 1, "not adopted yet"),
        (of_c(drained=True), 1, f"{C} is in maintenance"),
        (of_c(broker=BrokerPhase.DOWN, view=None), 1, f"{C} has a broker that is down"),
        (of_c(view=View(frozenset(NODES), frozenset({A, C}))), 1, f"{C} does not see {B}"),
        (of_c(view=View(frozenset(NODES), frozenset(NODES), (f"disk {C}",))), 1, "alarm"),
        (lambda bench: bench.store(A).note_change("up", 60, B), 1, "restarting members"),
        (lambda bench: bench.store(A).apply(StartOperation(OperationKind.REBALANCE, "", 60.0, "test")), 75, "busy"),
        (lambda bench: bench.raw.flushall(), 1, "no member reports"),
    ],
)
def test_an_unsafe_moment_is_refused_but_can_be_planned(broker, bench, run, plant, code, words):
    plant(bench)
    refused = run("finalize", "--yes")

    assert (refused[0], broker.asked) == (code, [])
    assert words in refused[2]
    assert json.loads(run("finalize", "--plan", "--json")[1])["pending"] == NEW


def test_it_stops_when_a_member_leaves_between_two_flags(broker, bench, run):
    broker.on_put = lambda request, flag: (of_c(drained=True)(bench), request.enable(flag))
    code, _, said = run("finalize", "--yes")

    assert (code, broker.asked) == (1, NEW[:1])
    assert "stopped before khepri_db" in said


def test_a_request_without_an_answer_is_repeated(broker, run):
    broker.on_put = lambda request, flag: broker.asked.count(flag) > 1 and request.enable(flag)

    assert (run("finalize", "--yes", "--keep-mnesia")[0], broker.asked) == (0, NEW[:1] * 2)


@pytest.mark.parametrize(
    ("answer", "words"), [((400, {"reason": "Unsupported"}), "Unsupported"), ((204, None), "do not report")]
)
def test_a_flag_that_stays_disabled_is_a_failure(broker, run, answer, words):
    broker.on_put = lambda request, _: request.answer(*answer)
    code, out, said = run("finalize", "--yes")

    assert (code, out) == (1, "")
    assert words in said


def test_it_needs_an_administrator(broker, run, monkeypatch):
    monkeypatch.setenv("MQ_ADMIN_PASS", "another-password")
    assert "does not accept MQ_ADMIN_USER" in run("finalize", "--yes")[2]
    monkeypatch.delenv("MQ_ADMIN_USER")
    monkeypatch.delenv("MQ_ADMIN_PASS")

    assert (run("finalize", "--yes")[0], run("finalize", "--plan")[0], broker.asked) == (78, 0, [])


def test_the_plan_has_null_for_what_is_unknown(broker, bench, run):
    bench.write_heartbeat(C, version="4.3.6", broker=BrokerPhase.DOWN, view=None, held="UNSUPPORTED VERSION")
    versions = {A: "4.2.5", B: "4.2.5", C: None}
    known = {"enabled": ["quorum_queue"], "pending": NEW, "deprecated": ["transient_nonexcl_queues"]}
    known |= {"unmigrated": [], "plugins": [], "old_machines": [], "messages_backup_at": 7}
    assert json.loads(run("finalize", "--plan", "--json")[1]) == {"versions": versions, **known}
    broker.missing = ("/api/feature-flags", "/api/deprecated-features/used", "/api/global-parameters")
    broker.plugins = None
    assert json.loads(run("finalize", "--plan", "--json")[1]) == {"versions": versions, **dict.fromkeys(known)}
    assert run("finalize", "--yes")[0] == 69
    broker.missing = ("/api/overview",)

    assert run("finalize", "--plan", "--json")[:2] == (69, "")


@pytest.mark.parametrize(
    ("reported", "code", "words"),
    [
        (plugins(50), 1, f"50 rows in the Mnesia table kept on {C}"),
        (plugins(answering=[A, B]), 1, f"those on {C} are unknown"),
        (None, 69, "cannot be read"),
        ({"answers": "?"}, 69, "unknown form"),
    ],
)
def test_the_move_to_khepri_is_refused_unless_no_plugin_loses_data(broker, run, reported, code, words):
    broker.plugins = reported
    refused = run("finalize", "--yes")

    assert (refused[0], words in refused[2], broker.asked) == (code, True, [])
    assert "would be refused" in run("finalize", "--plan")[1]
    assert (run("finalize", "--yes", "--keep-mnesia")[0], broker.asked) == (0, NEW[:1])


def test_data_that_arrives_after_the_question_stops_it(broker, run):
    broker.on_put = lambda request, flag: (setattr(broker, "plugins", plugins(1)), request.enable(flag))
    code, _, said = run("finalize", "--yes")

    assert (code, broker.asked, "1 row in the Mnesia table kept" in said) == (1, NEW[:1], True)


@pytest.mark.parametrize(
    ("outcome", "code", "words"),
    [
        ({}, 0, "UNKNOWN whether keeper works with Khepri"),
        (plugins(2), 1, "2 rows in the Mnesia table kept"),
        ({"failed": "{error,nospace}"}, 1, "nospace"),
        ({"troubles": ["{rabbit@c,keeper,badarg}"]}, 1, "plugins were not restarted"),
    ],
)
def test_with_an_empty_table_the_brokers_guard_the_move(broker, run, outcome, code, words):
    broker.plugins, broker.moves = plugins(0, starts_mnesia=False), [{"running": True}, outcome]
    ended = run("finalize", "--yes")

    assert (ended[0], words in ended[2], broker.asked, broker.moves) == (code, True, NEW[:1], [])


def test_retire_counts_a_plugins_rows_anew_and_forget_names_them(broker, bench):
    announced = PluginData((PluginTable(C, "kept", 0, frozenset({C})),))
    view = bench.store(A).snapshot()
    holder = replace(view.announcements[view.lease.node], plugin_data=announced)
    broker.plugins = plugins(7)

    def seeing(data):
        return replace(view, announcements={**view.announcements, holder.node: replace(holder, plugin_data=data)})

    assert "7 rows" in losses.plugin_refusal(Session(), seeing(announced), frozenset({C}))
    assert losses.plugin_refusal(Session(), seeing(announced), frozenset({B})) == ""
    broker.missing = ("/api/queues",)
    unknown = PluginData((replace(announced.tables[0], rows=None),))
    assert losses.losses(Session(), seeing(unknown), frozenset({C})).dying == ("any rows in the Mnesia table kept",)


def test_the_move_of_a_killed_run_may_end_while_the_tables_are_read(broker, run, monkeypatch):
    def ends(*_):
        for name in NEW:
            broker.flags[name]["state"] = "enabled"
        return plugins(answering=[A])

    monkeypatch.setattr(Remote, "evaluate", ends)

    assert run("finalize", "--yes")[:2] == (0, "nothing to do: all stable feature flags are enabled\n")


def test_it_waits_for_the_monitors_upkeep(broker, bench, run, monkeypatch):
    store = bench.store(A)

    def end_rebalance(_seconds):
        assert not broker.asked
        store.apply(EndOperation(store.read_operation(), "done", "it has ended"))

    store.apply(StartOperation(OperationKind.REBALANCE, "", 300.0, "monitor", why="it is due"))
    monkeypatch.setattr(request, "Retry", partial(request.Retry, sleep=end_rebalance))
    code, text, said = run("finalize", "--yes")

    assert (code, text) == (0, f"done: enabled {', '.join(NEW)}\n")
    assert "waiting up to 60 s for rebalance (by monitor) to end" in said


@pytest.fixture
def upgraded_from_3(broker, monkeypatch):
    """The flag of 4.0 is pending too, and two queues are not ready for it."""
    monkeypatch.setattr(machine_versions, "STALL_SECONDS", 0.0)
    broker.flags["rabbitmq_4.0.0"] = {"state": "disabled", "stability": "stable"}
    broker.old_machines = [["/", "orders", 3], ["/", "mail", None]]
    return broker


def test_queues_with_an_old_machine_are_named_and_upgraded_before_the_first_flag(upgraded_from_3, run):
    upgraded_from_3.after_elections = [[]]
    assert "/ mail (no replica answers), / orders (version 3)" in run("finalize", "--plan")[1]
    assert upgraded_from_3.old_machines

    assert run("finalize", "--yes")[0] == 0
    assert (upgraded_from_3.old_machines, upgraded_from_3.asked) == ([], ["rabbitmq_4.0.0", *NEW])


def test_elections_are_repeated_for_as_long_as_they_upgrade_queues(upgraded_from_3, run):
    both = upgraded_from_3.old_machines
    upgraded_from_3.after_elections = [both, both[:1], both[:1], []]

    assert run("finalize", "--yes")[0] == 0
    assert upgraded_from_3.asked == ["rabbitmq_4.0.0", *NEW]


@pytest.mark.parametrize("remaining", [["/", "orders", 3], ["/", "orders", None]])
def test_no_flag_is_enabled_while_a_queue_stays_behind(upgraded_from_3, run, remaining):
    upgraded_from_3.after_elections = [[remaining]]
    code, _, said = run("finalize", "--yes")

    assert (code, upgraded_from_3.asked) == (1, [])
    assert "do not run machine version 4 yet: / orders (" in said


def test_no_flag_is_enabled_while_the_machine_versions_are_unknown(upgraded_from_3, run):
    upgraded_from_3.plugins = None
    code, _, said = run("finalize", "--yes", "--keep-mnesia")

    assert (code, "machine versions cannot be read" in said, upgraded_from_3.asked) == (69, True, [])
