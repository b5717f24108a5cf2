"""The retired names of `cluster`, other than those of its rules."""

from rmqcluster.base import amounts
from rmqcluster.cluster.core import certificates
from rmqcluster.cluster.core.actions import ArchiveData
from rmqcluster.cluster.core.model import Observation
from rmqcluster.cluster.core.operations import COMMAND_SECONDS
from rmqcluster.cluster.core.risks import RiskKind
from rmqcluster.cluster.core.workload.report import WarningKind
from rmqcluster.cluster.status import risks

SetAside = ArchiveData
K = WarningKind
UNITS = amounts.UNITS
many = amounts.quantity
expiring = risks.notes
WARNING_DAYS = certificates.WARNING_DAYS[RiskKind.CERTIFICATE]
PUBLIC_WARNING_DAYS = certificates.WARNING_DAYS[RiskKind.PUBLIC_CERTIFICATE]


def growth_may_go_on(o: Observation) -> bool:
    """Tell whether this member's command that adds a joiner's replicas has timed out, and may still be running."""
    return o.growth_timed_out_at is not None and not o.waited(o.growth_timed_out_at, COMMAND_SECONDS)
