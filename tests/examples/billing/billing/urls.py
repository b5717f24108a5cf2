from decimal import Decimal

from django.db import transaction
from django.http import JsonResponse
from django.urls import path

from billing import jobs
from billing.models import Invoice
from billing.tasks import remind
from rmqcluster.tasks import Tasks

tasks = Tasks()


@transaction.atomic
def create(request):
    invoice = Invoice.objects.create(net=request.POST["net"])
    tasks.submit(jobs.issue, invoice.id)
    return JsonResponse({"id": invoice.id})


def show(request, invoice):
    gross = tasks.result(tasks.submit(jobs.gross, invoice, Decimal("0.19")), timeout=30)
    return JsonResponse({"gross": gross, "status": Invoice.objects.get(id=invoice).status})


def send_reminder(request, invoice):
    return JsonResponse({"id": remind.enqueue(str(invoice)).id})


def show_reminder(request, reminder):
    result = remind.get_result(reminder)
    return JsonResponse({"status": result.status, "errors": [error.exception_class_path for error in result.errors]})


urlpatterns = [
    path("invoices", create),
    path("invoices/<uuid:invoice>", show),
    path("invoices/<uuid:invoice>/remind", send_reminder),
    path("reminders/<reminder>", show_reminder),
]
