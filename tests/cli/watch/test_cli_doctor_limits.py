"""`doctor` names the accounts that have a connection limit."""

import pytest

from rmqcluster.base.config.settings import Secret, Settings
from rmqcluster.operate.doctor_brokers import USER_LIMITS, connection_limits


def finding(rows, **settings):
    [only] = connection_limits({USER_LIMITS: rows}.get, Settings("rabbit@a", Secret("cookie"), **settings))
    return only


def limited(**limits):
    return [{"user": name, "value": {"max-connections": limit}} for name, limit in limits.items()]


def test_it_names_the_accounts_the_cost_and_the_way_to_remove_the_limit():
    warning = finding(limited(worker1=256, app1=256, pool=20, freed=-1))
    assert warning.level == "warn"
    assert warning.found.startswith("pool: at most 20; app1, worker1: at most 256. Further clients are refused")
    assert "waits for a silent member, for the grace period of 15 s" in warning.found
    assert "RMQCLUSTER_CONNECTIONS_MAX=0" in warning.fix


def test_a_limit_that_the_operator_chose_is_named_without_a_warning():
    chosen = finding(limited(app1=900), connections_max=900)
    assert (chosen.level, "app1: at most 900" in chosen.found) == ("ok", True)


@pytest.mark.parametrize("rows", [[], limited(freed=-1, locked=0), [{"user": "a", "value": {"max-channels": 9}}, 7]])
def test_other_limits_are_not_named(rows):
    assert finding(rows).found == "no account has one"


def test_an_unknown_answer_is_not_read_as_no_limit():
    assert finding(None).level == "unknown"
