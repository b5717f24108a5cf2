from datetime import timedelta
from decimal import Decimal
from uuid import UUID

from django.utils import timezone

from billing.models import Invoice
from rmqcluster.tasks import task


@task
def issue(invoice: UUID) -> None:
    Invoice.objects.filter(id=invoice, status="draft").update(status="issued")


@task(retries=0)
def gross(invoice: UUID, rate: Decimal) -> Decimal:
    return round(Invoice.objects.get(id=invoice).net * (1 + rate), 2)


@task(schedule="* * * * *", overlap="skip")
def mark_overdue() -> int:
    due = timezone.now() - timedelta(days=30)
    return Invoice.objects.filter(status="issued", created__lt=due).update(status="overdue")
