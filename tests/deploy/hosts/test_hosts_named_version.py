"""On hosts, `up` takes a RabbitMQ that lacks protections only if `.env` names it, or the cluster has it already."""

from rmqcluster.deploy.hosts import layout
from tests.deploy.hosts.mock_hosts import THREE


def test_a_first_up_is_refused_until_the_installed_series_is_named(fresh):
    for host in fresh.hosts.values():
        host.install_rabbitmq("4.0.5")

    [refusal] = fresh.plan().refusals
    assert refusal.endswith("set RABBITMQ_SERIES=4.0 in .env")

    fresh.set(RABBITMQ_SERIES="4.0")
    assert fresh.plan().refusals == ()


def test_the_name_is_not_needed_later_and_restarts_nothing(site):
    site.set(RABBITMQ_SERIES="")

    assert (site.plan().refusals, site.steps()) == ((), [])


def test_a_stopped_cluster_starts_again_without_the_name(site):
    site.set(RABBITMQ_SERIES="")
    for name in THREE:
        site.hosts[name].write(f"/var/lib/rabbitmq/mnesia/rabbit@{name}/messages", "confirmed")
        site.hosts[name].stop(layout.UNIT)

    assert site.plan().refusals == ()
    assert site.steps()[0].startswith("deploy")
