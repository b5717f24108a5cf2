"""The retired names of `supervisor`."""

from rmqcluster.cluster.core.task_health import HEALTHY, NOT_CONFIGURED

WELL = (HEALTHY, NOT_CONFIGURED)  # the results that are no fault
