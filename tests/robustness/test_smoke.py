"""Five steps of the journey, for `make test-smoke`. TLS ports from the start save one rolling restart."""

from contextlib import closing

import pytest

from rmqcluster.base.config.settings import TlsMode
from tests.robustness import changes
from tests.robustness.life import Lives, Stage
from tests.support.common import newest_series, series_before

pytestmark = [
    pytest.mark.slow,
    pytest.mark.broker,
    pytest.mark.xdist_group("smoke"),
    pytest.mark.timeout(900),
]
ENCRYPTED = Stage(tls=TlsMode.ONLY)


@pytest.fixture(scope="module")
def lives():
    with closing(Lives()) as shared:
        yield shared


def test_an_upgrade_to_the_newest_series(lives):
    with lives.at(Stage(series_before(newest_series()), TlsMode.BOTH)) as life:
        changes.upgrade(life, newest_series())


def test_closing_the_plain_ports(lives):
    with lives.at(Stage(tls=TlsMode.BOTH)) as life:
        changes.close_plain_ports(life)


def test_a_rotation(lives):
    with lives.at(ENCRYPTED) as life:
        changes.rotate(life)


def test_a_conversion(lives):
    with lives.at(ENCRYPTED) as life:
        changes.convert(life)


def test_a_restore(lives):
    with lives.at(ENCRYPTED) as life:
        changes.back_up_and_restore(life)
