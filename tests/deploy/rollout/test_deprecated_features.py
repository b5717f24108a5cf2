"""What a plan knows of the features that RabbitMQ has deprecated."""

import pytest

from rmqcluster.deploy.demo import passed_on
from rmqcluster.deploy.rollout.files import file_differences, permitted_features

TRANSIENT = "deprecated_features.permit.transient_nonexcl_queues"


@pytest.mark.parametrize(
    ("conf", "setting", "is_permitted"),
    [("", "true", True), ("", "", False), (f"{TRANSIENT} = false", "true", False), (f"{TRANSIENT} = true", "no", True)],
)
def test_the_operators_line_wins_over_the_setting(conf, setting, is_permitted):
    permitted = permitted_features(conf, {"RMQCLUSTER_TRANSIENT_QUEUES": setting})

    assert ("transient_nonexcl_queues" in permitted) is is_permitted


def test_a_plan_says_where_a_rolling_restart_lifts_no_denial():
    denial = b"deprecated_features.permit.global_qos = false\n"

    assert "stays denied" in file_differences("rabbitmq.conf", denial, b"")[-1]
    assert "stays denied" not in file_differences("rabbitmq.conf", b"", denial)[-1]


@pytest.mark.parametrize(
    ("before", "after", "is_said"),
    [("", "True", True), ("False", "True", True), ("True", "True", False), ("True", "", False), ("", "False", False)],
)
def test_it_says_so_for_the_setting_too(before, after, is_said):
    lines = passed_on.differences({"RMQCLUSTER_TRANSIENT_QUEUES": before}, {"RMQCLUSTER_TRANSIENT_QUEUES": after})

    assert any("before RabbitMQ 4.3.2, a denied feature stays denied" in line for line in lines) is is_said
