"""The kinds of cluster that the faults strike, and which of the faults belong to the release suite on each."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, closing, contextmanager
from dataclasses import dataclass

import pytest

from rmqcluster.deploy.demo import setups
from tests.robustness.faults import FAULTS, coordinator, damage, disks, members, monitor, network, swarm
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
    in_release: Sequence[Callable[[Scene], None]]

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


# Starved processors would also strike the other job of the release suite.
_ALL = [fault.strike for fault in FAULTS if fault.strike is not disks.b21_the_processors_are_starved]
# These are between the supervisors and Redis: what the brokers keep their metadata in plays no part.
_SAME_ON_BOTH_STORES = (
    coordinator.c1_redis_is_down_for_long,
    coordinator.c3_redis_is_restarted,
    coordinator.c11_redis_sends_no_notifications,
    members.b8_a_supervisor_is_killed_while_its_broker_hangs,
    members.g1_a_memory_alarm,
    monitor.e2_the_lease_holder_sleeps_past_its_lease,
    monitor.e4_the_lease_holder_dies_with_an_operation_to_do,
    monitor.e5_a_supervisor_hangs_and_its_broker_runs,
    network.d3_only_the_minority_reaches_redis,
    network.d6_one_member_does_not_reach_redis,
)
# Those in which Docker's engine or its overlay network takes part.
_ON_SWARM = (
    members.b2_h4_a_member_returns_with_an_empty_disk,
    damage.b19_the_logs_are_deleted,
    network.d1_a_host_loses_its_power,
    swarm.x3_an_update_that_fails_is_rolled_back,
    swarm.c3_the_host_of_redis_loses_its_power,
    swarm.x5_a_members_label_moves_to_another_host,
    swarm.d1_the_host_of_redis_is_cut_off,
    swarm.x1_names_resolve_after_all_hosts_lost_their_power,
)
_ON_MNESIA = [strike for strike in _ALL if strike not in _SAME_ON_BOTH_STORES]

KINDS = (
    Kind("khepri", lambda: three_plain_hosts(series_with_khepri()), (Processes, Hosts, Links), _ALL),
    Kind("mnesia", lambda: three_plain_hosts(series_with_mnesia()), (Processes, Hosts, Links), _ON_MNESIA),
    Kind("swarm", _swarm, (Hosts, SwarmHosts), _ON_SWARM),
    Kind("demo", _demo, (Processes,), ()),
)
