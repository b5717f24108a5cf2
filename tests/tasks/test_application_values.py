"""Values and times through the real clients and a real PostgreSQL."""
# ruff: noqa: F811 - fixtures

import asyncio
from datetime import UTC, datetime
from decimal import Decimal

import pytest

from rmqcluster.tasks import AsyncTasks, OperationRefused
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


def test_a_naive_time_is_read_as_postgresql_reads_it(filled, tasks, zone):
    zone("EST5")
    naive = datetime(2030, 1, 1, tzinfo=UTC).replace(tzinfo=None)
    with pytest.warns(RuntimeWarning, match="not_before= has no time zone") as warned:
        early = tasks.submit(add, 1, not_before=naive)
    assert warned[0].filename == __file__
    assert tasks.look(early)["task"]["ready_at"] == filled.query("select '2030-01-01'::timestamptz")[0][0]
