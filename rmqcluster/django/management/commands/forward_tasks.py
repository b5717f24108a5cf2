"""`manage.py forward_tasks`, with which an operator sees and settles what the workers cannot forward."""

from argparse import ArgumentParser
from typing import Any

from django.core.management.base import BaseCommand, CommandError

from rmqcluster.django import database, outbox
from rmqcluster.errors import RmqclusterError


class ForwardTasks(BaseCommand):  # type: ignore[misc]
    help = "Forward the tasks in the outbox now, and list those that cannot be forwarded."

    def add_arguments(self, parser: ArgumentParser) -> None:
        choice = parser.add_mutually_exclusive_group()
        choice.add_argument("--force", nargs="+", metavar="ID", help="submit these, although they were held back")
        choice.add_argument("--discard", nargs="+", metavar="ID", help="delete these, so that they never run")

    def handle(self, *_: Any, force: list[str] | None, discard: list[str] | None, **__: Any) -> None:
        try:
            for task in force or discard or ():
                outbox.settle(task, database.own_destination() if force else None)
            problems = [] if force or discard else outbox.forward_all(database.own_destination())
        except RmqclusterError as error:
            raise CommandError(str(error)) from error
        if problems:
            raise CommandError("\n".join([*problems, "Fix the cause, or give --force ID or --discard ID."]))


Command = ForwardTasks  # the name that Django looks for
