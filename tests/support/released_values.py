"""The shop of `released_shop`, with what later releases also store: extended values, and rows in the side tables."""

from contextlib import closing
from uuid import UUID

from rmqcluster.tasks import Tasks
from rmqcluster.tasks.protocol.values import is_extended
from rmqcluster.tasks.storage.database import connect
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.released_shop import Shop

BILLING = """
import threading
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from uuid import UUID
from rmqcluster.tasks import task

@dataclass
class Invoice:
    order: UUID
    total: Decimal
    issued: datetime
    term: timedelta
    seal: bytes

INVOICE = Invoice(UUID(int=7), Decimal("9.90"), datetime(2026, 3, 1, tzinfo=UTC), timedelta(days=30), bytes([0, 255]))

@task(concurrency=5)
async def bill(invoice: Invoice) -> Invoice:
    assert invoice == INVOICE
    return invoice

@task(retries=0)
def audit():
    print("the audit has begun", flush=True)
    threading.Event().wait()
"""
IMPORTS = """
import sys
from rmqcluster.tasks import Tasks
from shop.billing import INVOICE, audit, bill
"""
BILL = f"{IMPORTS}with Tasks() as tasks: print(tasks.submit(bill, INVOICE))"
AUDIT = f"{IMPORTS}with Tasks() as tasks: print(tasks.submit(audit))"
BILL_ONCE = f"{IMPORTS}with Tasks() as tasks: print(tasks.submit(bill, INVOICE, unique_key='march'))"
CHECK_BILLS = f"{IMPORTS}with Tasks() as tasks: assert tasks.gather(sys.argv[1:], 100) == [INVOICE] * 2"
# The other side tables describe only the workers and tasks that are running.
LASTING_ROWS = (
    "select created_at, lost from task_origin",
    "select name, content->'function' as function from definition_extension order by 1",
    "select task, number, log from attempt_log order by 1, 2",
)


class ShopWithValues(Shop):
    modules = (*Shop.modules, "shop.billing")

    def __init__(self, release, manual, place):
        super().__init__(release, manual, place)
        (place / "shop/billing.py").write_text(BILLING)

    def open(self, application_url, operator_url):
        """Also leaves an extended result, a waiting extended payload, and the log of a run that has no result."""
        super().open(application_url, operator_url)
        self._audit, billed = (self._run(self._release, program).strip() for program in (AUDIT, BILL))
        with Tasks(operator_url, by="test") as tasks:
            tasks.wait(billed, PATIENCE_SECONDS)
            tasks.enable("bill", enabled=False)
            self._bills = billed, self._run(self._release, BILL).strip()
            assert is_extended(tasks.look(billed)["task"]["result"])
            wait_until(lambda: self._has_audit_log(tasks), PATIENCE_SECONDS, "the audit's log is stored")
            tasks.cancel(self._audit)
            self._rows = [tasks.rows(query) for query in LASTING_ROWS]
        assert all(self._rows)

    def assert_as_opened(self, code):
        """Lets the waiting tasks run."""
        with Tasks(self._operator_url, by="test") as tasks:
            assert [tasks.rows(query) for query in LASTING_ROWS] == self._rows
            assert tasks.definition("bill").concurrency == 5
            assert self._has_audit_log(tasks)
            self._assert_as_opened(code, tasks)
            assert tasks.outcome(self._bills[1]).state == "waiting"
            tasks.enable("bill", enabled=True)
        for application in (code, self._release):
            self._run(application, CHECK_BILLS, *self._bills)

    def empty_side_tables(self):
        with closing(connect(self._operator_url, "test")) as connection:
            connection.execute("delete from attempt_log; delete from definition_extension")

    def _has_audit_log(self, tasks):
        return any("the audit has begun" in run["log"] for run in tasks.look(self._audit)["attempts_without_result"])


class ShopWithKeys(ShopWithValues):
    """Also has a waiting task that holds a unique key, and whose id counts its positional arguments."""

    def open(self, application_url, operator_url):
        super().open(application_url, operator_url)
        self._holder = self._run(self._release, BILL_ONCE).strip()
        assert UUID(self._holder).version == 8

    def assert_as_opened(self, code):
        assert self._run(code, BILL_ONCE).strip() == self._holder
        super().assert_as_opened(code)
        successor = self._run(code, f"{CHECK_BILLS}\n{BILL_ONCE}", self._bills[0], self._holder).strip()
        assert UUID(successor) != UUID(self._holder)
