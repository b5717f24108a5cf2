"""What the targets that only look show, and what they must not."""

import re

import pytest

from tests.support.swarm.stack import (
    NAME,
    POSTGRES,
    REDIS,
    SERVICES,
    Stack,
)

pytestmark = [pytest.mark.timeout(900), pytest.mark.xdist_group("one-host")]


def test_every_part_is_shown(stack: Stack) -> None:
    """The targets that look: each shows its part, and a shell in each is a shell in the right place."""
    assert "HEALTHY  3 of 3 members serve" in stack.make("status")
    assert "redis: healthy" in stack.make("health")
    rabbitmq, redis = stack.make("rabbitmq"), stack.make("redis")
    print(rabbitmq, redis)
    assert "rabbit@rabbitmq3" in rabbitmq
    assert re.search(r"^/fog tasks\.normal +\d+ +\d+ +10000 +\d+ +3 of 3$", rabbitmq, re.M)
    assert re.search(r"^worker1 +/fog ", rabbitmq, re.M)
    assert "maxmemory_policy: noeviction" in redis
    assert re.search(r"^rabbitmq:cluster:master rabbit@rabbitmq\d$", redis, re.M)
    assert "schedulerdb" in stack.make("postgres")
    assert "15673" in stack.make("rabbitmq-ui")
    logs = stack.make("logs")
    assert all(re.search(rf"^{name} +\| ", logs, re.M) for name in SERVICES)
    debug = stack.make("debug")
    assert all(f"== {part}" in debug for part in ("rmqcluster doctor", "last lines of redis"))
    assert "schedulerdb" in stack.make("postgres-cli", said="select current_database();\n")
    assert "PONG" in stack.make("redis-cli", said="PING\n")
    assert "rabbit@rabbitmq1" in stack.make("rabbitmq-cli", said="rabbitmqctl -q eval 'node().'\nrmqcluster status\n")


def test_what_goes_on_ends_with_ctrl_c(stack: Stack) -> None:
    """The report and the logs are shown as they change; Ctrl-C ends them without a traceback."""
    seen = {target: stack.glimpse(target) for target in ("monitor", "logs-follow")}
    assert re.search(r"\d\d:\d\d:\d\dZ\nService Health\n(.*\n)*rabbitmq2: healthy", seen["monitor"])
    assert all(re.search(rf"^{name} +\| ", seen["logs-follow"], re.M) for name in SERVICES)
    assert not [target for target, said in seen.items() if "Traceback" in said], seen


def test_no_secret_is_to_be_seen(stack: Stack) -> None:
    """Not in what Docker tells, not in the logs, not in the image, not in the processes or their environment."""
    host = stack.swarm.manager
    seen = {"logs": stack.make("logs", host=host), "debug": stack.make("debug")}
    for name in SERVICES:
        container = stack.container(name, host)
        seen[f"inspect {name}"] = host.docker("inspect", container)
        seen[f"service {name}"] = host.docker("service", "inspect", f"{NAME}_{name}")
        seen[f"processes of {name}"] = host.docker("top", container, "-eo", "pid,args")
        environments = "cat /proc/[0-9]*/environ /proc/[0-9]*/cmdline 2>/dev/null | tr '\\0' '\\n'; true"
        owner = name if name in (REDIS, POSTGRES) else "rabbitmq"  # root without capabilities could not read them
        seen[f"environments of {name}"] = host.docker("exec", "--user", owner, container, "sh", "-c", environments)
        image = host.docker("inspect", "--format", "{{.Image}}", container)
        seen[f"image of {name}"] = host.docker("history", "--no-trunc", image)
    ids = host.docker("secret", "ls", "--quiet").split() + host.docker("config", "ls", "--quiet").split()
    assert ids
    seen["secrets"] = host.docker("secret", "inspect", *host.docker("secret", "ls", "--quiet").split())
    seen["configs"] = host.docker("config", "inspect", "--pretty", *host.docker("config", "ls", "--quiet").split())

    assert "queue_leader_locator" in seen["configs"], "their contents are not shown"
    secrets = stack.secrets()
    assert len(secrets) >= len(SERVICES)
    found = [(where, name) for where, text in seen.items() for name, value in secrets.items() if value in text]
    assert not found
