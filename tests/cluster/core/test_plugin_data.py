"""What plugins keep outside the queues: from the brokers' answers to what is refused, counted and announced."""

import pytest

from rmqcluster.broker.replicas.plugin_tables import parse
from rmqcluster.cluster.core.queues import plugin_data
from rmqcluster.cluster.core.queues.facts import QueueReport, dies_with, lost_with
from rmqcluster.cluster.core.queues.plugin_data import why_not_leave, why_not_migrate
from rmqcluster.cluster.core.queues.single_copies import count

A, B, C = "rabbit@a", "rabbit@b", "rabbit@c"
ALL = frozenset({A, B, C})


def table(name, rows, *holders, on_disk=True, **more):
    row = {"name": name, "rows": rows, "holders": holders, "on_disk": holders if on_disk else ()}
    return {"is_local": False, "is_blocked": False, **row, **more}


def answer(*tables, nodes=ALL, **more):
    plugins = [{"name": "keeper", "starts_mnesia": True}] if tables else []
    return {"tables": tables, "retained": [], "plugins": plugins, "mnesia_runs": True, "mnesia_nodes": nodes, **more}


def report(answers):
    return QueueReport((), ALL, frozenset(answers), plugin_data=parse(answers, ALL))


def on_mnesia(rows_on_c, answering=ALL):
    """Every member knows the table of C, and only C its rows."""
    return report({node: answer(table("kept", rows_on_c if node == C else None, C)) for node in answering})


def on_khepri(answering=ALL):
    return report({node: answer(table(f"kept_{node}", 0, node), nodes=[node]) for node in answering})


def test_rows_on_any_member_keep_the_cluster_on_mnesia_and_that_member_in_it():
    filled = on_mnesia(50)

    assert f"keeper that RabbitMQ does not migrate: 50 rows in the Mnesia table kept on {C}" in why_not_migrate(
        filled.plugin_data
    )
    assert "50 rows" in why_not_leave(filled.plugin_data, frozenset({C}))
    assert why_not_leave(filled.plugin_data, frozenset({A, B})) == ""
    assert (count(filled).plugin_rows, lost_with(filled, C)) == (50, ("50 rows in the Mnesia table kept",))


def test_empty_tables_refuse_nothing():
    empty = on_mnesia(0)

    assert (why_not_migrate(empty.plugin_data), why_not_leave(empty.plugin_data, frozenset({C}))) == ("", "")
    assert (count(empty).plugin_rows, lost_with(empty, C)) == (0, ())


@pytest.mark.parametrize("unknown", [on_mnesia(None), on_mnesia(0, {A, B}), report({A: answer(), B: answer()})])
def test_unknown_is_not_empty(unknown):
    assert f"those on {C} are unknown" in why_not_migrate(unknown.plugin_data)
    assert f"on {C} could not be read" in why_not_leave(unknown.plugin_data, frozenset({C}))


def test_the_disk_of_an_absent_member_is_judged_by_the_others():
    assert lost_with(on_mnesia(0, {A, B}), C) == ("any rows in the Mnesia table kept",)
    assert lost_with(on_khepri({A, B}), C) == (f"any rows in the Mnesia table kept_{C}",)
    assert lost_with(on_mnesia(5, {A, C}), B) == lost_with(report({A: answer(), B: answer()}), C) == ()
    assert dies_with(on_khepri({A, B}), C) == ()  # a member that retires has stopped when this is asked


def test_a_table_with_several_copies_is_lost_only_with_all_of_them_or_by_the_move():
    shared = report({A: answer(), B: answer(table("t", 3, B, C)), C: answer(table("t", 3, B, C))})

    assert (why_not_leave(shared.plugin_data, frozenset({C})), count(shared).plugin_rows) == ("", 0)
    assert "3 rows" in why_not_leave(shared.plugin_data, frozenset({B, C}))
    assert "3 rows" in why_not_migrate(shared.plugin_data)


def test_a_table_with_local_content_has_one_copy_on_each_member():
    assert count(report({node: answer(table("t", 2, A, B, C, is_local=True)) for node in ALL})).plugin_rows == 6


def test_a_table_in_memory_counts_only_for_the_move():
    cache = report({A: answer(), B: answer(), C: answer(table("cache", 1, C, on_disk=False))})

    assert (why_not_leave(cache.plugin_data, frozenset({C})), lost_with(cache, C)) == ("", ())
    assert "1 row in the Mnesia table cache" in why_not_migrate(cache.plugin_data)


def test_retained_messages_keep_their_member_but_neither_mnesia_nor_a_replacement():
    retained = report({A: answer(), B: answer(), C: answer(retained=[["home", 2]])})

    assert f"2 retained MQTT messages of home on {C}" in why_not_leave(retained.plugin_data, frozenset({C}))
    assert (why_not_migrate(retained.plugin_data), lost_with(retained, C)) == ("", ())


def test_a_plugin_without_its_mnesia_and_blocked_writers_are_faults():
    stalled = answer(plugins=[{"name": "keeper", "starts_mnesia": True}], mnesia_runs=False)
    optional = answer(plugins=[{"name": "other", "starts_mnesia": False}], mnesia_runs=False)
    data = parse({A: stalled, B: optional, C: answer(table("kept", 0, C, is_blocked=True))}, ALL)
    blocked, down = plugin_data.notes(data)

    assert (blocked.what.endswith(C), down.what.endswith(": keeper")) == (True, True)
    assert down.do.endswith(f"{A}: rabbitmqctl -n {A} stop")
    assert (blocked.kind.harmless, down.kind.harmless) == (False, False)
    assert list(plugin_data.notes(on_khepri().plugin_data)) == []


def test_of_many_tables_those_with_rows_are_announced():
    tables = [table(f"t{number:03}", int(number == 499), C) for number in range(500)]
    few = plugin_data.announced(parse({C: answer(*tables)}, frozenset({C})))

    assert (len(few.tables), [one.name for one in few.unmigrated]) == (plugin_data.ANNOUNCED_MAX, ["t499"])
