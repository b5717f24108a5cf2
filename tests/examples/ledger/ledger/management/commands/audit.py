import json
from collections import Counter

from django.core.management.base import BaseCommand

from ledger.models import Order, Run


class Command(BaseCommand):
    help = "Compare the runs with the committed orders."

    def handle(self, *_, **__):
        runs = Counter(Run.objects.values_list("token", flat=True))
        orders = set(Order.objects.values_list("token", flat=True))
        faults = {
            "missing": len(orders - runs.keys()),
            "repeated": sum(count > 1 for count in runs.values()),
            "rolled_back": len(runs.keys() - orders),
        }
        print(json.dumps({"orders": len(orders), **faults}))
        raise SystemExit(any(faults.values()))
