"""The state of a *site*: a cluster that shares its destination of restore points with another. Pure.

    serving --hand-over--> leaving ----------------------------> emptying --> standby --promote--> promoting --> serving
    serving --the other is promoted--> replaced --standby--> returning --^

Commands and the backup service change the state by compare-and-swap. `erlang/gate/rmqcluster_site.erl` keeps it, and
admits applications only while the site serves. `backups/deciding/terms.py` decides which site may do that.
"""

from dataclasses import dataclass
from enum import StrEnum, auto

ASKING = "asking"  # A member's *phase* is its site's role, or this while it waits for the destination after a start.


class SiteRole(StrEnum):
    """The values are stored and announced, so they must not change."""

    SERVING = auto()
    LEAVING = auto()  # It makes its last point, and then waits until the other site has restored that.
    REPLACED = auto()  # Another site has taken over. This one keeps its data.
    RETURNING = auto()  # It sends on what the other site lacks.
    EMPTYING = auto()
    STANDBY = auto()
    PROMOTING = auto()


@dataclass(frozen=True, slots=True)
class SiteState:
    role: str = SiteRole.SERVING
    serial: int = 0  # rises with each change
    asks: bool = False  # Its points go to a destination that another site could take.
    term: int = 0  # for `leaving` and `promoting`: the number of the last term before that began
    remainder: str = ""  # for `returning`: the name under which that is sent
    outcome: str = ""  # what the service has to tell the command that waits for this role


@dataclass(frozen=True, slots=True)
class SiteReading:
    state: SiteState
    is_asking: bool = False  # on any member
    is_quiet: bool = False  # No application is connected to any member, and none can be.


@dataclass(frozen=True, slots=True)
class StandbyNews:
    """What a backup service knows of the standby, which may be its own site."""

    at: float | None = None  # the time of the newest point that the standby has followed
    trouble: str = ""  # why it could not take over as it should
    quiet_seconds: float = 0  # for how long the standby has seen no newer point; only it knows that
