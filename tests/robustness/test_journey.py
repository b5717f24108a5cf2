"""A life in one journey: the steps run in this order on one cluster, while applications and tasks go on.

A step that runs alone, or after one that failed, gets a new cluster at the stage that it needs.
"""

from contextlib import closing

import pytest

from rmqcluster.base.config.settings import TlsMode
from rmqcluster.cluster.core.versions import NEWEST, is_older
from tests.robustness import changes
from tests.robustness.life import Lives, Stage
from tests.support.common import newest_series, series_before
from tests.support.releases import PREVIOUS_VERSION

pytestmark = [pytest.mark.broker, pytest.mark.xdist_group("journey"), pytest.mark.timeout(1200)]
ENCRYPTED = Stage(tls=TlsMode.ONLY)


@pytest.fixture(scope="module")
def lives():
    with closing(Lives()) as shared:
        yield shared


@pytest.mark.release
@pytest.mark.proves("S6")
def test_a_cluster_of_an_earlier_release_is_updated(lives):
    with lives.at(Stage("4.1", release=PREVIOUS_VERSION)) as life:
        changes.update(life)


@pytest.mark.release
@pytest.mark.proves("S6", "S8")
def test_it_is_upgraded_and_moves_to_khepri(lives):
    with lives.at(Stage("4.1")) as life:
        changes.upgrade(life, "4.2")


@pytest.mark.proves("S6", "S8")
@pytest.mark.parametrize("series", [f"4.{minor}" for minor in range(3, NEWEST[1] + 1)])
def test_it_is_upgraded_further(lives, series):
    if is_older(newest_series(), series):
        pytest.skip(f"the tests run on RabbitMQ {newest_series()}")
    with lives.at(Stage(series_before(series))) as life:
        changes.upgrade(life, series)


def test_it_opens_tls_ports(lives):
    with lives.at(Stage()) as life:
        changes.open_tls_ports(life)


@pytest.mark.proves("S8")
def test_it_closes_the_plain_ports_with_a_full_stop(lives):
    with lives.at(Stage(tls=TlsMode.BOTH)) as life:
        changes.close_plain_ports(life)


def test_all_its_secrets_are_rotated(lives):
    with lives.at(ENCRYPTED) as life:
        changes.rotate(life)


@pytest.mark.alone  # five members under load take both cores
def test_it_grows_to_five(lives):
    with lives.at(ENCRYPTED) as life:
        changes.scale(life, 5)


@pytest.mark.alone
@pytest.mark.proves("S8")
def test_it_shrinks_to_three(lives):
    with lives.at(Stage(tls=TlsMode.ONLY, size=5)) as life:
        changes.scale(life, 3)


@pytest.mark.proves("H2")
def test_its_classic_queues_are_converted(lives):
    with lives.at(ENCRYPTED) as life:
        changes.convert(life)


@pytest.mark.proves("H2")
def test_another_broker_moves_into_it(lives):
    with lives.at(ENCRYPTED) as life:
        changes.migrate(life)


def test_it_is_backed_up_and_restored(lives):
    with lives.at(ENCRYPTED) as life:
        changes.back_up_and_restore(life)
