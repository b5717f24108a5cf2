"""The kinds of cluster that the faults strike, and which of the faults belong to the release suite on each."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, closing, contextmanager
from dataclasses import dataclass

import pytest

from rmqcluster.deploy.demo import setups
from tests.robustness.faults import coordinator, damage, disks, members, monitor, network, stuck
from tests.robustness.scene import Fault, Scene
from tests.support import lived_in
from tests.support.common import series_with_khepri, series_with_mnesia
from tests.support.drivers.driver import Driver, Hosts, Links, Processes, SwarmHosts
from tests.support.drivers.on_demo import DemoDriver
from tests.support.drivers.on_hosts import three_plain_hosts


@dataclass(frozen=True, slots=True)
class Kind:
    name: str
    start: Callable[[], AbstractContextManager[Driver]]
    offers: tuple[type[Driver], ...]
    in_release: Sequence[Callable[[Scene], None]] = ()
    is_opt_in: bool = False  # its faults run only when they are asked for

    def can_bear(self, fault: Fault) -> bool:
        return set(fault.needs) <= set(self.offers)


@contextmanager
def _demo() -> Iterator[Driver]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(setups, "DEFAULT_PLUGINS", lived_in.PLUGINS)
        driver = DemoDriver.new(print)
    with closing(driver):
        yield driver


def _swarm() -> AbstractContextManager[Driver]:
    from tests.support.drivers.on_swarm_hosts import three_hosts  # only a Swarm needs Docker's rigs

    return three_hosts()


# Together they prove the guarantees that need a fault. The others run in `make test-all`.
_IN_RELEASE = (
    coordinator.c2_redis_is_flushed,
    coordinator.c7_redis_hangs_for_longer_than_the_ttl,
    coordinator.k18_rights_are_forged_and_a_member_dies,
    damage.b19_a_log_is_damaged,
    damage.b19_a_shortened_log_meets_a_member_that_is_behind,
    damage.b19_the_only_copy_of_a_queue_is_saved,
    disks.b20_a_disk_hangs,
    disks.b21_all_disks_stall,
    members.b1_a_member_restarts_without_redis,
    members.b2_h4_a_member_returns_with_an_empty_disk,
    members.b3_all_stop_in_order_and_start_in_any,
    members.b4_h1_all_members_and_redis_are_killed,
    members.b5_all_are_killed_and_one_stays_away,
    members.b10_a_member_is_stopped,
    monitor.e1_the_lease_holder_is_lost,
    monitor.e2_the_lease_holder_sleeps_past_its_lease,
    monitor.e6_a_member_stays_away,
    monitor.e8_the_master_is_lost,
    network.b4_all_hosts_lose_their_power,
    network.d1_a_host_is_cut_off,
    network.d1_a_host_loses_its_power,
    network.d3_only_the_minority_reaches_redis,
    stuck.b30_a_vhost_is_down,
)

KINDS = (
    Kind("khepri", lambda: three_plain_hosts(series_with_khepri()), (Processes, Hosts, Links), _IN_RELEASE),
    Kind("mnesia", lambda: three_plain_hosts(series_with_mnesia()), (Processes, Hosts, Links), is_opt_in=True),
    Kind("swarm", _swarm, (Hosts, SwarmHosts), (network.d1_a_host_loses_its_power,)),
    Kind("demo", _demo, (Processes,)),
)
