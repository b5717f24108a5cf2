"""A member knows whether `up` has deployed it."""

from rmqcluster.base.config import container_setup
from rmqcluster.base.config.load import load
from rmqcluster.cluster.core.hosts import ClusterKind, cluster_kind_of
from rmqcluster.deploy.swarm.project.wanted import Project
from rmqcluster.supervisor.api.operator_shell import where_to_type
from tests.deploy.swarm.stack_places import GIVEN, made

ON_SWARM = {"RMQCLUSTER_HOST_ID": f"alpha:{'a' * 25}"}


def test_a_plain_stack_is_told_from_that_of_up(monkeypatch, tmp_path):
    monkeypatch.setattr(container_setup, "is_in_image", lambda: True)
    rendered = Project(made(tmp_path), GIVEN).render()["services"]["rabbitmq1"]["environment"]
    of_up = load(dict.fromkeys(rendered, "") | ON_SWARM, None, role="client")
    plain = load(ON_SWARM, None, role="client")

    assert "on a manager" in where_to_type(of_up)
    assert "docker exec" in where_to_type(plain)
    assert cluster_kind_of((plain.node, plain.host_id), is_plain_container=plain.setup.is_plain) is ClusterKind.HOSTS
