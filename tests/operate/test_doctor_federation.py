"""What `doctor` advises for the links of federated exchanges."""

from rmqcluster.broker.replicas.federation import ExchangeLinks
from rmqcluster.operate.doctor_brokers import judge_links
from rmqcluster.operate.doctor_checks import Level


def test_without_a_link_there_is_no_finding():
    assert judge_links({}) == []


def test_an_unnamed_cluster_is_advised_the_name_that_most_links_use():
    counts = {"rabbit@a": 1, "rabbit@b": 3, "rabbit@c": 2}

    [finding] = judge_links({node: ExchangeLinks(count, f"{node}.example", False) for node, count in counts.items()})

    assert finding.level is Level.WARN
    assert "rabbitmqctl set_cluster_name -- rabbit@b.example " in finding.fix


def test_a_named_cluster_needs_nothing():
    [finding] = judge_links({"rabbit@a": ExchangeLinks(3, "shop", True)})

    assert (finding.level, finding.fix) == (Level.OK, "")


def test_a_name_that_each_boot_sets_again_is_to_leave_the_file():
    [finding] = judge_links({"rabbit@a": ExchangeLinks(3, "shop", True, is_named_at_boot=True)})

    assert finding.level is Level.WARN
    assert "rabbitmq.conf" in finding.fix
