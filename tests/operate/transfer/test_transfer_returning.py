"""The exchange that a written message names, and where a consumer's retry to it goes."""

import json
from contextlib import closing
from pathlib import Path

import pika
import pytest

from rmqcluster.broker.definitions.export import without_helpers
from rmqcluster.broker.http import api_path
from rmqcluster.operate.transfer import writing
from rmqcluster.operate.transfer.content import RawMessage, join_field, join_properties
from rmqcluster.operate.transfer.export_format import first_line, message_line
from rmqcluster.operate.transfer.link import TransferFailed
from rmqcluster.operate.transfer.returning import exchange_changes, exchange_for, return_exchange
from tests.operate.transfer.transfer_rig import QUORUM
from tests.support.common import wait_until

OLD_MOVER = "rmqcluster.mover.rmqcluster-mover-1-0a1b2c3d.0123456789ab"
START_FEDERATION = """{ok, Directory} = application:get_env(rabbit, plugins_dir),
    Needed = rabbit_plugins:dependencies(false, [rabbitmq_federation], rabbit_plugins:list(Directory)),
    rabbit:start_apps(Needed -- [rabbit | [Name || {Name, _, _} <- application:which_applications()]])."""


def message(exchange, key, body=b"", **copies):
    arrays = {name: b"".join(join_field(None, b"S", key.encode()) for key in keys) for name, keys in copies.items()}
    headers = b"".join(join_field(name.encode(), b"A", keys) for name, keys in arrays.items())
    return RawMessage(exchange.encode(), key.encode(), join_properties({"headers": headers} if copies else {}), body)


def test_the_default_exchange_is_kept_only_where_it_reaches_no_other_queue():
    assert exchange_for("q", message("", "q")) == exchange_for("q", message("", "q", CC=["q"])) == ""
    for other in (message("", "p"), message("", "q", CC=["q", "p"]), message("", "q", BCC=["p"]), message("x", "q")):
        assert exchange_for("q", other) == return_exchange("q", other.exchange.decode())


def test_names_are_stable():
    """Messages and backups have them."""
    assert return_exchange("orders", "shop") == "shop.return-1c168adb00d2"
    assert return_exchange("orders", "") == "orders.default-return-1c168adb00d2"
    assert (
        return_exchange("orders", "amq.topic") == return_exchange("orders", OLD_MOVER) == "orders.return-1c168adb00d2"
    )


@pytest.mark.parametrize("original", ["", "shop", "shop.default", "amq.topic", "amq", "é" * 127, "a\r\nb", OLD_MOVER])
@pytest.mark.parametrize("queue", ["q", "amq.gen-1", "é" * 127, "rmqcluster.mover"], ids=range(4))
def test_a_name_can_be_declared_belongs_to_one_queue_and_does_not_grow(queue, original):
    name = return_exchange(queue, original)

    assert len(name.encode()) <= 255
    assert name.isprintable()
    assert not name.startswith(("amq.", "rmqcluster.mover."))
    assert name != return_exchange(queue + "2", original)
    assert return_exchange(queue, name) == return_exchange(queue, return_exchange("parked", original)) == name


def test_a_parked_message_gets_the_default_exchange_back():
    assert exchange_for("q", message(exchange_for("parked", message("", "q")), "q")) == ""
    assert exchange_for("q", message(exchange_for("parked", message("amq.direct", "q")), "q")) != ""


def test_the_accounts_for_which_something_changes():
    rights = {
        "all": (".*", ".*"),
        "prefix": ("^orders", "^shop"),
        "exact": ("^orders$", "^shop$"),
        "only reads": (".*", ""),
        "only writes": ("", "^shop$"),
        "dotted": ("", r"^shop\."),
        "rmqcluster-mover-1-0a1b2c3d": (".*", "^shop$"),
    }
    rows = [{"user": user, "read": read, "write": write} for user, (read, write) in rights.items()]

    (change,) = exchange_changes("orders", ["shop", "shop", return_exchange("orders", "shop")], rows)

    assert (change.original, change.locked_out, change.admitted) == ("shop", ("exact",), ("dotted",))
    assert change.exchange in str(change)
    assert "refused for exact" in str(change)


def retry(place, queue, user="tester"):
    """Takes a message, and publishes it as Celery does. Returns the exchange."""
    with closing(place.connect(user=user)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        method, _, body = channel.basic_get(queue, auto_ack=True)
        channel.basic_publish(method.exchange, method.routing_key, body, mandatory=True)
    return method.exchange


def write_export(*messages):
    Path("in.jsonl").write_bytes(first_line("/", "q") + b"".join(map(message_line, messages)))


@pytest.mark.broker
@pytest.mark.parametrize("arguments", [None, QUORUM], ids=["classic", "quorum"])
def test_a_retry_reaches_the_queue_and_no_other_in_the_order_of_the_file(place, arguments):
    for name in ("shop.orders", "shop.audit"):
        place.queue(name, arguments)
    place.channel.exchange_declare("shop", "fanout")
    place.channel.queue_bind("shop.audit", "shop")
    place.account("app", read=r"^shop\.", write=r"^(shop|amq\.default$)")
    routes = [("", "shop.orders"), ("shop", "new"), ("", "shop.audit"), ("amq.fanout", ""), (OLD_MOVER, "k")] * 2
    write_export(*(message(*route, b"%d" % number) for number, route in enumerate(routes)))

    assert place.run("import", "shop.orders", "in.jsonl")[0] == 0
    exchanges = [retry(place, "shop.orders", "app") for _ in routes]

    assert [bool(name) for name in exchanges] == [route != routes[0] for route in routes]
    assert (place.numbers("shop.orders"), place.count("shop.audit")) == ([*range(10)], 0)
    backup = without_helpers(place.admin.get("/api/definitions"))
    assert set(exchanges) - {""} <= {row["name"] for row in backup["exchanges"] if row["durable"]}
    assert set(exchanges) - {""} <= {row["source"] for row in backup["bindings"]}


@pytest.mark.broker
def test_an_account_that_cannot_retry_is_named_and_keeps_its_permission(place):
    place.queue("q")
    place.account("app", read="^q$", write="^shop$")
    write_export(message("shop", "k"), message("shop", "k"))

    code, said = place.run("import", "q", "in.jsonl", "--json")

    result, end = json.JSONDecoder().raw_decode(said)
    name = return_exchange("q", "shop")
    assert code == 0
    assert result["exchanges"] == [
        {"queue": "q", "original": "shop", "exchange": name, "locked_out": ["app"], "admitted": []}
    ]
    assert said[end:].count("refused for app") == 1
    with pytest.raises(pika.exceptions.ChannelClosedByBroker, match="ACCESS_REFUSED"):
        retry(place, "q", "app")


@pytest.mark.broker
def test_a_return_exchange_that_someone_has_bound_elsewhere_is_not_used(place):
    place.queue("q", messages=[message("shop", "k", b"0")])
    place.queue("other")
    place.channel.queue_bind("other", return_exchange("q", "shop"))
    write_export(message("", "q", b"1"), message("", "q", b"2"), message("shop", "k", b"3"), message("", "q", b"4"))

    code, said = place.run("import", "q", "in.jsonl")

    assert (code, "after 2 messages" in said, "also bound to other" in said) == (1, True, True)
    assert (place.numbers("q"), place.count("other")) == ([0, 1, 2], 0)


@pytest.mark.broker
@pytest.mark.parametrize("exchange", ["", "shop"])
def test_a_deleted_queue_is_noticed_despite_an_alternate_exchange(place, exchange):
    place.queue("q")
    place.queue("unrouted")
    place.channel.queue_bind("unrouted", "amq.fanout")
    place.policy({"alternate-exchange": "amq.fanout"}, kind="exchanges")

    with pytest.raises(TransferFailed, match="deleted meanwhile"):
        place.mover.put("q", [message(exchange, "q")] * 3, lambda _: place.channel.queue_delete("q"))

    assert place.count("unrouted") == 0


@pytest.mark.broker
def test_a_file_cannot_fill_the_broker_with_exchanges(place, monkeypatch):
    monkeypatch.setattr(writing, "EXCHANGES_MAX", 3)
    place.queue("q", messages=[message(f"x{number}", "k") for number in range(10)])

    assert len({retry(place, "q") for _ in range(10)}) == 4
    assert place.count("q") == 10


@pytest.mark.broker
@pytest.mark.slow
def test_a_federation_policy_brings_nothing_in_through_a_return_exchange(place):
    place.cluster.ctl(1, "eval", START_FEDERATION)
    uri = f"amqp://tester:tester@127.0.0.1:{place.cluster.demo.node(1).amqp_port}/up"
    place.add_vhost("up")
    with closing(place.connect("up")) as connection:
        upstream = connection.channel()
        upstream.exchange_declare("news", "fanout", durable=True)
        link = {"value": {"uri": uri, "exchange": "news"}}
        place.admin.send("PUT", api_path("parameters", "federation-upstream", place.vhost, "up"), link)
        place.policy({"federation-upstream": "up"}, "^shop", "exchanges")
        place.queue("q", messages=[message("shop", "k", b"0")])
        place.queue("witness")
        place.channel.exchange_declare("shop", "fanout")
        place.channel.queue_bind("witness", "shop")

        def has_flowed():
            upstream.basic_publish("news", "", b"1")
            return place.count("witness") > 20

        wait_until(has_flowed, 60, "federated messages")

    assert place.count("q") == 1
    place.admin.send("DELETE", api_path("vhosts", "up"))
