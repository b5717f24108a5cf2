"""A host is shown by its name and recognised by its id."""

from dataclasses import replace

import pytest

from rmqcluster.cluster.core.hosts import ClusterKind, cluster_kind_of
from rmqcluster.cluster.core.upkeep import disk_may_return
from rmqcluster.deploy.demo.state import NodeState
from tests.support.builders.rule_builder import DATA, C, member, observe

ONE, OTHER = "1" * 25, "2" * 25


@pytest.mark.parametrize(
    ("before", "here", "names"),
    [
        (f"m1:{ONE}", f"m1:{ONE}", None),
        (ONE, f"m1:{ONE}", None),
        (f"old:{ONE}", f"renamed:{ONE}", None),
        (f"m1:{ONE}", f"m2:{OTHER}", ("m1", "m2")),
        (f"m1:{ONE}", f"m1:{OTHER}", (f"m1:{ONE}", f"m1:{OTHER}")),
        ("rack1:a", "rack2:a", ("rack1:a", "rack2:a")),
    ],
    ids=["same", "earlier release", "renamed", "moved", "name reused", "not of Swarm"],
)
def test_whether_a_disk_may_return(before, here, names):
    o = observe(replace(DATA, marker=replace(DATA.marker, hosts=((C, before),))))
    expected = "its disk was last on {} and may return; this is {}".format(*names) if names else ""
    assert disk_may_return(o, C, member(C, host=here)) == expected


@pytest.mark.parametrize(
    ("node", "host_id", "kind"),
    [
        ("rabbit@rabbitmq1", f"m1:{ONE}", ClusterKind.SWARM),
        ("rabbit@own", f"m1:{ONE}", ClusterKind.SWARM),
        ("rabbit@rabbitmq7", ONE, ClusterKind.SWARM),
        (NodeState(7, 1, 2, 3, 4).name, "demo-host7", ClusterKind.DEMO),
        ("rabbit@rabbitmq1", "rabbitmq1", ClusterKind.HOSTS),
        ("rabbit@rabbitmq1", None, ClusterKind.HOSTS),
        ("rabbit@rabbitmqproductionserver1", "rabbitmqproductionserver1", ClusterKind.HOSTS),
        ("rabbit@demo-host1", "demo-host1", ClusterKind.HOSTS),
    ],
)
def test_the_kind_of_a_members_cluster(node, host_id, kind):
    assert cluster_kind_of(("rabbit@unknown", None), (node, host_id)) is kind
