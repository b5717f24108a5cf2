"""Refuses a RabbitMQ that lacks protections, unless the operator has named its series. Pure.

Such a version often comes by accident: a distribution's package is old, and a repository's newest one may be too new.
"""

import re
from collections.abc import Mapping

from rmqcluster.base.config.table import ACCEPTED_RABBITMQ
from rmqcluster.cluster.core import versions

BASE = "RABBITMQ_BASE"
SERIES = "RABBITMQ_SERIES"
_TAG = re.compile(r":([^:/]+)$")


def env_advice(version: str | None, variables: Mapping[str, str]) -> str:
    """Return how `.env` can name the series of `version`, or "" if its `variables` do.

    A base image names a series only by its tag, since one such as `latest` says nothing of what it holds.
    """
    tag = _TAG.search(variables.get(BASE, "").partition("@")[0])
    names = (variables.get(SERIES, ""), variables.get(ACCEPTED_RABBITMQ.name, ""), tag[1] if tag else "")
    series = versions.series_name(version)
    is_named = any(versions.series_name(name.strip()) == series for name in names)
    return "" if is_named else f"set {SERIES}={series} in .env"


def refusal(version: str | None, naming_advice: str) -> str:
    """Return why a cluster may not get `version` unasked, or "" if that lacks nothing or has been named.

    `naming_advice` says how the operator can name it, and is "" if that has been done.
    """
    if not naming_advice or not versions.lacking(version):
        return ""
    return (
        f"{versions.turned_off(version)}. To do: get RabbitMQ {versions.NEWEST_NAME} "
        f"(docs/versions.md#install-a-known-series) or, to do without these protections, {naming_advice}"
    )
