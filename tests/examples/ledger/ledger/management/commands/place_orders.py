import random
import time
from contextlib import suppress
from uuid import uuid4

from django.core.management.base import BaseCommand
from django.db import transaction

from ledger.models import Order
from ledger.tasks import bill, ship
from rmqcluster.tasks import Tasks


class Mishap(Exception):
    pass


def fail():
    raise Mishap


class Command(BaseCommand):
    help = "Place orders until killed. Some are rolled back, and some follow a commit hook that raises."

    def add_arguments(self, parser):
        parser.add_argument("--seed", type=int, default=0)
        parser.add_argument("--pause", type=float, default=0.05, help="seconds between two transactions")

    def handle(self, *_, seed, pause, **__):
        self.random = random.Random(seed)
        self.tasks = Tasks()
        while True:
            with suppress(Mishap):
                self.transact()
            print("ended a transaction", flush=True)
            time.sleep(pause)

    @transaction.atomic
    def transact(self):
        if self.random.random() < 0.1:
            transaction.on_commit(fail)
        self.order()
        with suppress(Mishap), transaction.atomic():
            self.order()
            if self.random.random() < 0.3:
                fail()
        if self.random.random() < 0.2:
            fail()

    def order(self):
        token = uuid4().hex
        task = ship.enqueue(token).id if self.random.random() < 0.5 else self.tasks.submit(bill, token)
        Order.objects.create(token=token, task=task)
