"""RMQCLUSTER_CONNECTIONS_MAX decides what is provisioned."""

import pytest

from rmqcluster.base.config.load import load
from rmqcluster.broker.definitions import rows, wanted_rows
from rmqcluster.broker.definitions.comparison import compare
from rmqcluster.broker.definitions.desired import document, wanted_stamp
from rmqcluster.broker.definitions.live import Live

STAMP_OF_0_11 = "d798061664bc8f4ecca018502bec6da0"
DIGEST_OF_0_11 = "9e53b33400f2cb53:95392b8a0670:4026f875e7d1"  # of the application's account, with the default limit
APPLICATION = {"MQ_APP1_USER": "app1", "MQ_APP1_PASS": "the password of app1"}
KEY = rows.key("users", {"name": "app1"})


def settings(limit, **variables):
    variables |= {"RABBITMQ_ERLANG_COOKIE": "cookie", "RMQCLUSTER_CONNECTIONS_MAX": limit}
    return load(variables, None, hostname="a")


def wanted(limit):
    return wanted_rows.wanted(settings(limit, **APPLICATION), None)


def imported_limits(before, now, present):
    """Return the limits that a change of the setting imports, if the broker's account has the limit `present`."""
    reported = document(settings(present, **APPLICATION), None)
    broker = Live({section: list(reported.get(section, ())) for section in rows.SECTIONS}, "4.2.5")
    differences = compare(wanted(now), broker, wanted_rows.History(wanted(before).digests))
    assert all(difference.is_due for difference in differences)
    return [difference.row["limits"] for difference in differences]


def test_without_the_setting_members_agree_with_those_of_earlier_releases():
    """Another digest would count as an edit, and bring back an account that the operator has deleted."""
    assert wanted_stamp(settings(""), None) == STAMP_OF_0_11
    assert wanted("").digests[KEY] == DIGEST_OF_0_11


def test_every_change_of_the_setting_provisions_again():
    limits = ("", "0", "256", "257")
    assert len({wanted_stamp(settings(limit), None) for limit in limits}) == len(limits)


def test_a_new_account_has_no_limit():
    assert wanted("").rows[KEY][1]["limits"] == {}


@pytest.mark.parametrize(
    ("before", "now", "present", "imported"),
    [
        ("", "", "256", []),
        ("900", "", "900", []),
        ("0", "", "0", []),
        ("", "0", "256", [{"max-connections": -1}]),
        ("", "256", "", [{"max-connections": 256}]),
        ("0", "900", "0", [{"max-connections": 900}]),
    ],
)
def test_an_existing_limit_changes_only_with_a_value(before, now, present, imported):
    assert imported_limits(before, now, present) == imported
