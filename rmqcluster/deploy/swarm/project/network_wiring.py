"""Applies NETWORK_MTU to the stack's overlay networks. It does no I/O."""

from rmqcluster.base.config import parse
from rmqcluster.deploy.swarm.compose import stack_file
from rmqcluster.deploy.swarm.project.wiring import Wiring, given

MTU_SETTING = "NETWORK_MTU"
# Its value is the largest IP packet that passes between the hosts. Docker subtracts the overlay's headers itself.
MTU_OPTION = "com.docker.network.driver.mtu"
_parse_mtu = parse.whole_number(576, 65535)


def wire(wired: Wiring) -> None:
    """Set the MTU of each overlay network that the stack creates. Without the setting, nothing changes."""
    mtu = given(wired.variables, MTU_SETTING, _parse_mtu)
    if mtu is None:
        return
    for key, declaration in stack_file.used_networks(wired.stack).items():
        if declaration.get("external"):
            wired.warnings.append(
                f"{MTU_SETTING}: not used for the external network {declaration.get('name', key)}. "
                f"Create that with --opt {MTU_OPTION}={mtu}"
            )
        elif declaration.get("driver", "overlay") == "overlay":
            options = {**declaration.get("driver_opts", {}), MTU_OPTION: str(mtu)}
            wired.stack["networks"][key] = {**declaration, "driver_opts": options}
