"""RMQCLUSTER_CONNECTIONS_MAX decides what is provisioned."""

from rmqcluster.base.config.load import load
from rmqcluster.broker.definitions.desired import wanted_stamp

STAMP_OF_0_11 = "d798061664bc8f4ecca018502bec6da0"


def stamp(**variables):
    return wanted_stamp(load({"RABBITMQ_ERLANG_COOKIE": "cookie", **variables}, None, hostname="a"), None)


def test_only_another_limit_than_that_of_earlier_releases_provisions_again():
    assert stamp() == stamp(RMQCLUSTER_CONNECTIONS_MAX="256") == STAMP_OF_0_11
    assert stamp(RMQCLUSTER_CONNECTIONS_MAX="257") != STAMP_OF_0_11
