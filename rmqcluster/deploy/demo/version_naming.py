"""Tells whether the user has named the demo's RabbitMQ, which `up` requires of a version that lacks protections."""

import os

from rmqcluster.base.config.table import ACCEPTED_RABBITMQ
from rmqcluster.broker.version import DIRECTORY_VARIABLE, Scripts
from rmqcluster.deploy.demo import passed_on, rabbitmq


def advice(scripts: Scripts, choice: str | None, settings: passed_on.Values) -> str:
    """Return how the user can name this RabbitMQ, or "" if the value of `--rabbitmq`, a setting or a variable does.

    `system`, `auto` and `newest` name no version: they stand for whatever this machine happens to have.
    """
    series = scripts.series
    accepted = settings.get(ACCEPTED_RABBITMQ.name, os.environ.get(ACCEPTED_RABBITMQ.name))
    is_of_named_directory = choice in (None, rabbitmq.SYSTEM, rabbitmq.AUTO) and os.environ.get(DIRECTORY_VARIABLE)
    if series is None or series in (choice, accepted) or is_of_named_directory:
        return ""
    return f"name it with the option --rabbitmq {series}, or the variable RABBITMQ={series}"
