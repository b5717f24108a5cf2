"""RABBITMQ_DEFAULT_USER, _PASS and _VHOST on a real member."""

import pika
import pytest

from tests.support.common import PATIENCE_SECONDS, wait_until

DEFAULTS = {
    "MQ_ADMIN_USER": "",
    "MQ_ADMIN_PASS_FILE": "",
    "RABBITMQ_DEFAULT_USER": "ada",
    "RABBITMQ_DEFAULT_PASS": "canary #1",
    "RABBITMQ_DEFAULT_VHOST": "shop",
    "RMQCLUSTER_QUORUM_VHOSTS": "all",
}


@pytest.mark.slow
@pytest.mark.timeout(500)
def test_the_default_account_is_made_at_the_founding_and_never_again(make_cluster):
    cluster = make_cluster(1, DEFAULTS)

    def read(path):
        code, answer = cluster.api(1, path, "ada", "canary #1")
        return answer if code == 200 else []

    def stamps():
        return [row["value"]["stamp"] for row in read("/api/global-parameters") if row["name"] == "rmqcluster"]

    cluster.redis_start()
    cluster.start()
    cluster.await_members(provisioned=False)
    first = wait_until(stamps, PATIENCE_SECONDS, "ada is an administrator")
    login = pika.PlainCredentials("ada", "canary #1")
    address = pika.ConnectionParameters("127.0.0.1", cluster.demo.node(1).amqp_port, "shop", login)
    with pika.BlockingConnection(address) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("orders", durable=True)
        channel.basic_publish("", "orders", b"one", mandatory=True)
    assert read("/api/queues/shop/orders")["type"] == "quorum"
    assert [row["name"] for row in read("/api/operator-policies/shop")] == ["rmqcluster"]
    assert "orders" in cluster.ask(1, "queues")
    cluster.ask(1, "purge", "--all", "--yes")  # it needs an administrator
    assert "shop" not in cluster.ask(1, "provision", "--plan")

    cluster.terminate()
    assert cluster.exit_code(1, PATIENCE_SECONDS) == 0
    cluster.start(extra={"RABBITMQ_DEFAULT_USER": "bob", "RMQCLUSTER_CONNECTIONS_MAX": "99"})
    cluster.await_members(provisioned=False)
    wait_until(lambda: stamps() not in ([], first), PATIENCE_SECONDS, "it is provisioned again")

    assert {row["name"] for row in read("/api/users")} & {"ada", "admin", "bob", "guest"} == {"ada"}
    wait_until(lambda: (cluster.status(1) or {}).get("verdict") == "healthy", PATIENCE_SECONDS, "it is healthy")
    assert not cluster.logged(1, "canary")
