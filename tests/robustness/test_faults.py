"""Every fault, one after another, on a long-lived and lived-in cluster of each kind.

One alone: `pytest tests/robustness -k khepri_e8_`.
"""

from contextlib import closing
from random import Random

import pytest

from rmqcluster.client.topology import through_any
from tests.robustness.faults import FAULTS
from tests.robustness.kinds import KINDS
from tests.robustness.scene import Scene
from tests.robustness.sites import LongLived, lived_in_site
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.drivers.driver import Processes
from tests.support.drivers.validator import validated

pytestmark = [pytest.mark.broker, pytest.mark.timeout(1200)]


@pytest.fixture(scope="module")
def site_of():
    with closing(LongLived()) as clusters:
        yield lambda kind: clusters.use(
            lambda site: site.kind == kind.name, lambda: lived_in_site(kind.name, kind.start)
        )


def restart_unannounced(site):
    site.driver.kill(site.driver.nodes()[0])


def purge(site):
    through_any(site.driver.servers(), lambda channel: channel.queue_purge(site.traffic.queues[0]), "no purge")


@pytest.mark.release
@pytest.mark.xdist_group(KINDS[0].name)
@pytest.mark.parametrize(("harm", "finding"), [(purge, "messages are lost"), (restart_unannounced, "were restarted")])
def test_the_validator_finds_planted_harm(site_of, harm, finding):
    with site_of(KINDS[0]) as site, pytest.raises(AssertionError, match=finding), validated(site.driver, site.traffic):
        harm(site)


def can_all_run_shovels(driver):
    """After a fault, that part of a broker may wait half a minute for Khepri, and then end."""
    ask = "rpc:call(N, mirrored_supervisor, which_children, [rabbit_shovel_dyn_worker_sup_sup], 3000)"
    silent = driver.rabbitmqctl(driver.nodes()[0], "eval", f"[N || N <- [node() | nodes()], not is_list({ask})].")
    return silent.strip() == "[]"


def scenario(kind, fault):
    marks = [pytest.mark.alone if fault.takes_machine else pytest.mark.xdist_group(kind.name)]
    marks += [pytest.mark.proves(*fault.proves)] if fault.proves else []
    marks += [pytest.mark.release] if fault.strike in kind.in_release else []
    marks += [pytest.mark.opt_in] if kind.is_opt_in else []
    return pytest.param(kind, fault, marks=marks, id=f"{kind.name}_{fault.name}")


@pytest.mark.parametrize(
    ("kind", "fault"), [scenario(kind, fault) for kind in KINDS for fault in FAULTS if kind.can_bear(fault)]
)
def test_fault(site_of, kind, fault):
    with site_of(kind) as site:
        with validated(site.driver, site.traffic) as allowance:
            fault.strike(Scene(site.driver, allowance, Random(f"{kind.name} {fault.name}")))
        if isinstance(site.driver, Processes):
            wait_until(lambda: can_all_run_shovels(site.driver), PATIENCE_SECONDS, "every member can run shovels")
        site.home.assert_waiting()
