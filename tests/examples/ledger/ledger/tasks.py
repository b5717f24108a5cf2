import django

import rmqcluster.tasks
from ledger.models import Run

if django.VERSION < (6,):
    from django_tasks import task
else:
    from django.tasks import task


@task
def ship(token: str) -> None:
    Run.objects.create(token=token)


@rmqcluster.tasks.task(retries=0)
def bill(token: str) -> None:
    Run.objects.create(token=token)
