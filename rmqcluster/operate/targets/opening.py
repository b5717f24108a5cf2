"""Creates the target object for the cluster that `choice.py` has chosen."""

from importlib.util import find_spec

from rmqcluster.errors import ConfigurationError
from rmqcluster.operate.targets.base import ClusterTarget
from rmqcluster.operate.targets.choice import Choice, TheDemo, TheSettings, TheSshHosts
from rmqcluster.operate.targets.local import DemoTarget, HostsTarget
from rmqcluster.operate.targets.over_ssh import SshTarget


def open_target(choice: Choice) -> ClusterTarget:
    """Return the target for this choice, without contacting the cluster.

    Raises ConfigurationError if a stack was chosen and Docker's SDK is missing, as it is in our image.
    """
    if isinstance(choice, TheDemo):
        return DemoTarget()
    if isinstance(choice, TheSettings):
        return HostsTarget(choice.overriding)
    if isinstance(choice, TheSshHosts):
        return SshTarget(choice.directory)
    if find_spec("docker") is None:
        raise ConfigurationError("the module docker is not here: a stack is operated from outside of its containers")
    from rmqcluster.operate.targets.stack import StackTarget

    return StackTarget(choice)
