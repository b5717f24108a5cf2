"""Lets a test's cluster run on a RabbitMQ that lacks protections, without a refusal or a warning."""

import os

from rmqcluster.base.config.table import ACCEPTED_RABBITMQ
from rmqcluster.broker.version import find_scripts
from rmqcluster.cluster.core import versions


def accepting(series: str | None = None) -> dict[str, str]:
    """Return the setting that accepts this series, or by default the tests' RabbitMQ if that lacks anything."""
    if series is None:
        version = find_scripts(os.environ).version
        series = versions.series_name(version) if versions.lacking(version) else None
    return {ACCEPTED_RABBITMQ.name: series} if series else {}
