"""What an adoption reads of a real broker."""

import json

import pytest

from rmqcluster.broker.erlang import json_answer
from rmqcluster.broker.node.existing import read_existing
from tests.support.broker_rig import rigs

pytestmark = [pytest.mark.slow, pytest.mark.broker]


@pytest.mark.release
def test_internal_exchanges_are_known_to_exist():
    common = {"vhost": "shop", "type": "topic", "durable": True, "auto_delete": False}
    exchanges = [{**common, "name": "inner", "internal": True}, {**common, "name": "front"}]
    with rigs() as [rig]:
        rig.start_ready()
        rig.ctl.import_definitions(json.dumps({"vhosts": [{"name": "shop"}], "exchanges": exchanges}).encode())
        listed = read_existing(rig.ctl).definitions["exchanges"]

    assert {("shop", "inner"), ("shop", "front")} <= {(row["vhost"], row["name"]) for row in listed}


def test_the_metadata_store_is_known():
    with rigs() as [rig]:
        rig.start_ready()
        flags = rig.ctl.read_json(json_answer("maps:keys(rabbit_feature_flags:list(enabled))"))

        assert read_existing(rig.ctl).has_khepri is ("khepri_db" in flags)
