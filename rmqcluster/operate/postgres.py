"""The released import path of `api.postgres`."""

from rmqcluster.cluster.core.task_health import HEALTHY, NOT_CONFIGURED
from rmqcluster.supervisor.api.postgres import DEADLINE_SECONDS, NOT_NOW, STARTUP, USER, postgres_word

__all__ = ["DEADLINE_SECONDS", "NOT_NOW", "STARTUP", "USER", "WELL", "postgres_word"]

WELL = (HEALTHY, NOT_CONFIGURED)
