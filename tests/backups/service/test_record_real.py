"""The service's record in a real broker, which keys global parameters by atom or by binary, depending on its series."""

import pytest

from rmqcluster.backups.reading import definitions
from rmqcluster.broker.definitions import live
from rmqcluster.broker.erlang import as_json
from rmqcluster.broker.erlang.modules import Modules
from rmqcluster.cluster.core.points import POINTS_PARAMETER
from tests.support.broker_rig import rigs

pytestmark = [pytest.mark.broker, pytest.mark.slow]

RECORD = Modules("rmqcluster_service_record")


@pytest.fixture(scope="module")
def ctl():
    with rigs() as [rig]:
        rig.start_ready()
        yield rig.ctl


def swap(ctl, expected, own, new):
    return ctl.eval_json(RECORD.call("swap", *map(as_json, (POINTS_PARAMETER, expected, own, new))))


def stored(ctl):
    rows = ctl.read_json(live.EXPRESSION)["global_parameters"]
    return [row["value"] for row in rows if row["name"] == POINTS_PARAMETER]


def checksums(ctl):
    return ctl.read_json(live.CHECKSUM), ctl.read_json(definitions.CHECKSUM)


def test_a_swap_replaces_only_the_expected_or_its_own_record_whoever_has_written_it(ctl):
    ctl.set_global_parameter(POINTS_PARAMETER, "imported")

    assert swap(ctl, "outdated", "one", "one 1") == "imported"
    assert swap(ctl, "imported", "one", "one 1") == "one 1"
    assert swap(ctl, "outdated", "one", "one 2") == "one 2"
    assert swap(ctl, "one 1", "two", "two 1") == "one 2"
    assert stored(ctl) == ["one 2"]

    ctl.eval_json(live.removal([["global_parameters", {"name": POINTS_PARAMETER}]]))
    assert stored(ctl) == []
    assert swap(ctl, "", "two", "two 1") == "two 1"
    assert stored(ctl) == ["two 1"]


def test_the_checksums_ignore_the_record_and_no_other_parameter(ctl):
    ctl.set_global_parameter(POINTS_PARAMETER, "one 1")
    before = checksums(ctl)

    assert swap(ctl, "one 1", "one", "one 2") == "one 2"
    assert checksums(ctl) == before

    ctl.set_global_parameter("other", {"a": 1})
    assert set(checksums(ctl)).isdisjoint(before)
