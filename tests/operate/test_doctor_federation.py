"""What `doctor` advises for the links of federated exchanges."""

from rmqcluster.broker.replicas.federation import ExchangeLinks
from rmqcluster.operate.doctor_checks import Level
from rmqcluster.operate.doctor_federation import judge


def test_without_a_link_there_is_no_finding():
    assert judge({}) == []


def test_an_unnamed_cluster_is_advised_the_name_that_most_links_use():
    counts = {"rabbit@a": 1, "rabbit@b": 3, "rabbit@c": 2}

    [finding] = judge({node: ExchangeLinks(count, f"{node}.example", False, {}) for node, count in counts.items()})

    assert finding.level is Level.WARN
    assert "rabbitmqctl set_cluster_name -- rabbit@b.example " in finding.fix


def test_only_a_link_with_an_earlier_name_is_to_be_restarted():
    current = ExchangeLinks(3, "shop", True, {})
    outdated = ExchangeLinks(2, "shop", True, {"1f": "federation: orders -> rabbit@b"})

    [finding] = judge({"rabbit@a": current, "rabbit@b": outdated})

    assert "federation: orders -> rabbit@b" in finding.found
    assert "rabbitmqctl -n rabbit@b restart_federation_link -- 1f " in finding.fix
    assert (current.can_move, outdated.can_move) == (True, False)
