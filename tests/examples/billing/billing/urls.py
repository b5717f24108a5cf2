from decimal import Decimal

from django.db import transaction
from django.http import JsonResponse
from django.urls import path

from billing import jobs
from billing.models import Invoice
from rmqcluster.tasks import Tasks

tasks = Tasks()


@transaction.atomic
def create(request):
    invoice = Invoice.objects.create(net=request.POST["net"])
    transaction.on_commit(lambda: tasks.submit(jobs.issue, invoice.id))
    return JsonResponse({"id": invoice.id})


def show(request, invoice):
    gross = tasks.result(tasks.submit(jobs.gross, invoice, Decimal("0.19")), timeout=30)
    return JsonResponse({"gross": gross, "status": Invoice.objects.get(id=invoice).status})


urlpatterns = [path("invoices", create), path("invoices/<uuid:invoice>", show)]
