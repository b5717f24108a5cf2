from django_tasks import task

from billing.models import Invoice


@task(priority=10)
def remind(invoice: str) -> None:
    print(f"Please pay {Invoice.objects.get(id=invoice).net}")
