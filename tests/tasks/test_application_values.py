"""Values and times through the real clients and a real PostgreSQL."""
# ruff: noqa: F811 - fixtures

import asyncio
from datetime import UTC, date, datetime
from decimal import Decimal

import pytest

from rmqcluster.tasks import AsyncTasks, ConfigurationError, OperationRefused, Tasks
from rmqcluster.tasks.definition import of_tables
from rmqcluster.tasks.protocol import functions, values
from tests.support.application_rig import SECONDS, add, filled, finish, server, tasks, typed  # noqa: F401
from tests.tasks.invoices import ID, Invoice, bill, zone  # noqa: F401


@pytest.mark.ci
def test_a_result_follows_the_annotation_where_the_function_is_imported(filled, tasks, typed, monkeypatch):
    tasks.apply(of_tables(functions.tables([bill])))
    billed, invoice = tasks.submit(bill, ID, key="k"), Invoice(ID, Decimal("1.50"))
    assert tasks.submit(bill, ID, key="k") == billed
    assert values.arguments_of(bill, tasks.look(billed)["task"]["payload"]) == ([], {"order": ID})
    finish(filled, [billed], result=values.result_of(bill, invoice))

    async def from_another_client():
        async with AsyncTasks(filled.url) as other:
            return await other.result(billed, SECONDS)

    assert tasks.result(billed, SECONDS) == asyncio.run(from_another_client()) == invoice
    assert typed("wait", billed) == (0, f'{{"order":"{ID}","total":"1.50"}}', "")
    monkeypatch.setattr("tests.tasks.invoices.bill", add)
    with pytest.raises(OperationRefused, match="has a dataclass where its annotation has none"):
        tasks.result(billed, SECONDS)
    monkeypatch.delattr("tests.tasks.invoices.bill")
    assert tasks.result(billed, SECONDS) == vars(invoice)


@pytest.mark.parametrize("option", ["not_before", "deadline"])
@pytest.mark.parametrize("naive", [datetime(2030, 7, 1), date(2030, 7, 1), "2030-07-01T00:00"])  # noqa: DTZ001
def test_a_naive_time_is_refused_where_postgresql_has_another_zone(filled, tasks, zone, monkeypatch, option, naive):
    monkeypatch.setenv("PGTZ", "America/New_York")
    with Tasks(filled.url) as in_new_york:
        for local_zone in ("UTC0", "EST5"):  # The second differs only in summer.
            zone(local_zone)
            with pytest.raises(ConfigurationError, match=f"{option}= has no time zone"):
                in_new_york.submit(add, 1, **{option: naive})
        assert filled.query("select count(*) from task") == [(0,)]
        zone("America/New_York")
        stored = tasks.look(in_new_york.submit(add, 1, **{option: naive}))["task"]
    assert stored["deadline" if option == "deadline" else "ready_at"] == datetime(2030, 7, 1, 4, tzinfo=UTC)
