"""What `up --plan` offers a cluster whose `.env` is of an earlier release."""

import pytest

from rmqcluster.deploy.rollout.model import RolloutPlan
from rmqcluster.deploy.rollout.safer_defaults import with_offers
from rmqcluster.deploy.swarm.project.init_choices import NO_PRODUCTION


def offered(variables, size=3, is_on_hosts=False):
    decided = {"RMQCLUSTER_COPY_RESULTS": "true", "BACKUP": "0", "RMQCLUSTER_REPLAY_HOURS": "0"}
    plan = with_offers(RolloutPlan(), decided | variables, size, is_on_hosts=is_on_hosts)
    return [line.strip().partition(":")[0] for line in plan.afterwards[1:]]


def test_tls_is_offered_in_the_form_that_closes_no_port():
    assert offered({"TLS": ""}) == ["TLS=both", "RMQCLUSTER_QUORUM_VHOSTS=all"]


@pytest.mark.parametrize(("tls", "vhosts"), [("1", "all"), ("0", "none")])
def test_any_decision_ends_an_offer(tls, vhosts):
    assert offered({"TLS": tls, "RMQCLUSTER_QUORUM_VHOSTS": vhosts}) == []


def test_backups_are_offered_unless_they_have_a_destination():
    assert "BACKUP=1" in offered({"BACKUP": ""})
    assert "BACKUP=1" not in offered({"BACKUP": "", "BACKUP_TO": "s3://vault/shop"})


def test_the_replay_log_is_offered():
    assert "RMQCLUSTER_REPLAY_HOURS=24" in offered({"RMQCLUSTER_REPLAY_HOURS": ""})


def test_some_offers_depend_on_the_cluster():
    assert offered({}, 5, is_on_hosts=True)[2:] == [
        "RMQCLUSTER_REPLICAS_MAX=7",
        "RMQCLUSTER_HTTP_LOGIN=true",
        "RMQCLUSTER_HTTP_LOGIN_PORT=15681",
    ]


@pytest.mark.parametrize(
    ("variables", "is_offered"),
    [
        ({"TLS": "0"}, True),  # as `init --hosts` of 0.18.2 wrote it
        (NO_PRODUCTION, False),
        ({"RMQCLUSTER_TLS": "only"}, False),
    ],
)
def test_hosts_are_offered_tls_unless_the_operator_has_decided(variables, is_offered):
    assert ("TLS=both" in offered(variables, is_on_hosts=True)) is is_offered
