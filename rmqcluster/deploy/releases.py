"""Decides whether this release of rmqcluster may act on a cluster, from the releases that its members run. Pure.

Only members that run count: whatever any release has stored still opens, so a stopped cluster is never too old.
"""

from collections.abc import Mapping

from rmqcluster import __version__
from rmqcluster.base.commands import BUILD, DOWN, UP, Chain
from rmqcluster.base.hosting import Hosting
from rmqcluster.base.text import printable
from rmqcluster.cluster.core.versions import is_older
from rmqcluster.errors import OperationRefused

OLDEST = "0.19.0"  # whose members can run beside those of this release
OLDEST_COMMIT = "6e3c367a"
UNRECORDED = "release not recorded"  # stands for a release from before the demo recorded which one has started a member
Releases = Mapping[str, str | None]  # the release of each member that runs, by its name; None if that is unknown


def is_too_old(release: str | None) -> bool:
    """Tell whether this release is known to be older than `OLDEST`."""
    return release == UNRECORDED or (release is not None and is_older(release, OLDEST))


def refuse_old(releases: Releases, hosting: Hosting) -> None:
    """Raise OperationRefused, with the way to update, if a member is known to run a release that is too old.

    An update that has already taken a member beyond `OLDEST` may go on, since the step between would be a downgrade.
    """
    too_old = [f"{name} ({printable(str(release), 40)})" for name, release in releases.items() if is_too_old(release)]
    is_beyond = any(release and not is_too_old(release) and is_older(OLDEST, release) for release in releases.values())
    if not too_old or is_beyond:
        return
    build = (BUILD,) if hosting is Hosting.SWARM else ()
    raise OperationRefused(
        f"rmqcluster {__version__} works with members of {OLDEST} or later, and these are older: {', '.join(too_old)}. "
        "Nothing was changed.\n"
        f"Update to {OLDEST} first. Install that release (in a checkout: git checkout {OLDEST_COMMIT}), and type:  "
        f"{Chain(*build, UP)}\n"
        f"Then install {__version__} again, and repeat that command.\n"
        f"Or update in one step, which keeps the data but is an outage:  {Chain(*build, DOWN, UP)}"
    )
