"""A real broker whose management API is closed: the error names the setting, and the cookie reads the same."""

import pytest

from rmqcluster.base.config.settings import Secret
from rmqcluster.broker.admin import inside_api
from rmqcluster.broker.http import ApiClosed, ManagementClient, StatusError
from rmqcluster.cluster.status.queue_problems import PATH
from rmqcluster.operate import doctor_brokers, doctor_policies, doctor_queues
from tests.broker.replicas.streams_rig import evaluate
from tests.broker.replicas.upkeep_rig import USER, channel, declare
from tests.support.broker_rig import rigs
from tests.support.common import PATIENCE_SECONDS, wait_until

pytestmark = [pytest.mark.broker, pytest.mark.slow, pytest.mark.xdist_group("inside_api")]
PATHS = (
    *("/api/definitions", "/api/global-parameters", "/api/nodes?disable_stats=true&columns=name,running", PATH),
    *(doctor_queues.OVERVIEW, doctor_queues.QUEUES, doctor_queues.EXCHANGES),
    *(doctor_policies.POLICIES, doctor_policies.BINDINGS, doctor_brokers.USER_LIMITS),
)


@pytest.fixture(scope="module")
def rig():
    with rigs(1) as [broker]:
        broker.start_ready()
        tags = 'rabbit_auth_backend_internal:set_tags(<<"tester">>, [administrator], <<"t">>)'
        evaluate(broker, f"{USER.rstrip('.')}, {tags}")
        with channel(broker) as on:
            declare(on, "ü 'classic'", "classic", {"x-max-length": 5})
            declare(on, "quorum", "quorum")
            on.queue_bind("quorum", "amq.topic", "#")
        yield broker


@pytest.fixture
def client(rig):
    return ManagementClient(f"127.0.0.1:{rig.settings.management_port}", "tester", Secret("canary"))


def configure(rig, key, value):
    restart = "rabbit_mgmt_app:reset_dispatcher([])"
    evaluate(rig, f"application:set_env(rabbitmq_management, {key}, {value}), {restart}")


def test_the_cookie_reads_what_an_administrator_reads(rig, client):
    def is_same(path):
        return rig.ctl.eval_json(inside_api.reading(path, PATIENCE_SECONDS)) == client.get(path)

    assert len(client.get("/api/definitions")["queues"]) == 2
    for path in PATHS:
        wait_until(lambda path=path: is_same(path), PATIENCE_SECONDS, f"the statistics of {path} have settled")


@pytest.mark.parametrize(
    ("key", "value", "default"), [("disable_basic_auth", "true", "false"), ("path_prefix", '"/mq"', '""')]
)
def test_the_setting_is_named(rig, client, key, value, default):
    configure(rig, key, value)
    try:
        with pytest.raises(ApiClosed, match=f"remove management.{key}"):
            client.get("/api/whoami")
        assert len(rig.ctl.eval_json(inside_api.reading(PATH, PATIENCE_SECONDS))) == 2
    finally:
        configure(rig, key, default)


def test_a_wrong_password_or_name_blames_no_setting(client):
    stranger = ManagementClient(client.address, "tester", Secret("wrong"))
    for asking, path in ((stranger, "/api/whoami"), (client, "/api/queues/%2Ffog/absent")):
        with pytest.raises(StatusError) as refused:
            asking.get(path)
        assert "management." not in str(refused.value)
