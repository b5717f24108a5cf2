"""A real demo whose management API takes no password: each command works, or names the setting."""

import pytest

from rmqcluster.errors import ExitCode
from tests.support.clusters.typed_demo import typed_demo

pytestmark = [pytest.mark.broker, pytest.mark.slow]
SETTING = "management.disable_basic_auth"


def queues(demo):
    return {row["name"]: row["type"] for row in demo.json("--demo", "queues")}


def management_finding(demo):
    [finding] = [row for row in demo.json("--demo", "doctor") if row["about"] == "management API"]
    return finding


def test_commands_work_or_name_the_setting():
    with typed_demo(1) as demo:
        with demo.connection(1) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            channel.queue_declare("orders", durable=True, arguments={"x-queue-type": "classic", "x-max-length": 9})
            channel.queue_bind("orders", "amq.topic", "order.#")
        assert management_finding(demo)["level"] == "ok"

        with (demo.directory / "rabbitmq.conf").open("a") as file:
            file.write(f"{SETTING} = true\n")
        assert f"{SETTING} = true keeps some commands out" in demo.run("--demo", "up", "--yes")
        assert SETTING in management_finding(demo)["mend"]
        assert queues(demo)["orders"] == "classic"

        backup = str(demo.top / "backup.tar")
        demo.run("--demo", "backup", backup, "--only", "definitions")
        with demo.connection(1) as connection:
            connection.channel().queue_delete("orders")
        demo.run("--demo", "restore", backup, "--yes")
        with demo.connection(1) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            channel.basic_publish("amq.topic", "order.new", b"kept", mandatory=True)
        demo.run("--demo", "convert", "orders", "--yes")
        demo.run("--demo", "provision", "--yes")
        assert queues(demo)["orders"] == "quorum"

        for words in (("messages", "peek", "orders"), ("purge", "--all", "--yes"), ("finalize", "--yes")):
            assert f"remove {SETTING}" in demo.run("--demo", *words, code=ExitCode.UNREACHABLE)
        with demo.connection(1) as connection:
            assert connection.channel().basic_get("orders")[2] == b"kept"

        for key, value in (("disable_basic_auth", "false"), ("disable_management_stats", "true")):
            change = f"application:set_env(rabbitmq_management, {key}, {value})."
            demo.run("--demo", "shell", "rabbitmq", "--", "rabbitmqctl", "eval", change)
        assert "management.disable_stats" in management_finding(demo)["mend"]
        assert not any("replica runs" in row["problem"] for row in demo.json("--demo", "queues"))
        demo.run("--demo", "backup", backup, "--only", "definitions")
        assert "kept" in demo.run("--demo", "messages", "peek", "orders")

        demo.run("--demo", "shell", "rabbitmq", "--", "rabbitmqctl", "eval", "application:stop(rabbitmq_management).")
        assert "enabled_plugins" in management_finding(demo)["mend"]
        assert "rabbitmq_management" in demo.run("--demo", "queues", code=ExitCode.UNREACHABLE)
