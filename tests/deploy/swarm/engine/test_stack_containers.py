"""The engine's answers as data, commands in containers, and what stands in for a service."""

import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from rmqcluster.base.config.load import OTHER_COOKIES_VARIABLE
from rmqcluster.deploy.swarm.deploy import acts, report
from rmqcluster.deploy.swarm.deploy.inside import Inside
from rmqcluster.deploy.swarm.engine import client as engine_module
from rmqcluster.deploy.swarm.engine import containers
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.deploy.swarm.facts import EngineUnavailable, InUse, Missing
from rmqcluster.errors import CommandFailed, ExitCode
from tests.support.builders.container_builder import SPEC, node_of, service_of, task_of
from tests.support.common import ENDLESS_SECONDS
from tests.support.engine_server import EngineServer, frame

HERE = "rabbitmq1 on this host"


def visiting(*argv: str) -> dict[str, Any]:
    return containers._one_shot_template(SPEC, argv, "id-manager2", containers.Overrides())


def test_a_visitor_has_no_data_and_no_name() -> None:
    """No volume, no host name, no alias: nobody mistakes it for the member, and it cannot harm the member's data."""
    made = visiting()

    assert made["ContainerSpec"]["Mounts"] == [
        {"Type": "tmpfs", "Target": "/var/lib/rabbitmq"},
        {"Type": "tmpfs", "Target": "/tmp", "TmpfsOptions": {"Mode": 0o1777}},
    ]
    assert "Hostname" not in made["ContainerSpec"]
    assert made["Networks"] == [{"Target": "n1"}]


def test_a_visitor_keeps_what_lets_it_in() -> None:
    """Image, environment, secrets, configs, user and rights are the service's own."""
    kept = visiting()["ContainerSpec"]

    for name in ("Image", "Env", "Secrets", "Configs", "User", "ReadOnly", "CapabilityDrop"):
        assert kept[name] == SPEC["ContainerSpec"][name]


def test_a_visitor_runs_here_and_ends_by_itself() -> None:
    """It is placed on this host, is never started again, is not probed, and ends when its asker has died."""
    made = visiting()

    assert made["Placement"] == {"Constraints": ["node.id == id-manager2"]}
    assert made["RestartPolicy"] == {"Condition": "none"}
    assert made["ContainerSpec"]["Healthcheck"] == {"Test": ["NONE"]}
    assert made["ContainerSpec"]["Command"] == ["sleep"]
    assert made["ContainerSpec"]["Args"] == [str(containers.LIFE_SECONDS)]


def test_a_visitor_may_have_something_to_do() -> None:
    """A command takes the place of the waiting; the service's own description is not touched."""
    made = visiting("python3", "-m", "x")["ContainerSpec"]

    assert (made["Command"], made["Args"]) == (["python3"], ["-m", "x"])
    assert SPEC["ContainerSpec"]["Args"] == ["serve"]
    assert len(SPEC["ContainerSpec"]["Mounts"]) == 2


def ready_for(server: EngineServer, *commands: bytes | None, code: int | None = 0, running: bool = False) -> None:
    """A container in which these commands are run one after the other."""
    server.answers |= {
        "GET /containers/json": (200, [{"Id": HERE}]),
        f"POST /containers/{HERE}/exec": (201, {"Id": "x1"}),
        "GET /exec/x1/json": (200, {"Running": running, "ExitCode": code}),
    }
    server.commands += commands


def test_a_command_says_both_and_how_it_ended(server: EngineServer, engine: Engine) -> None:
    """Output and errors apart, whatever order they come in, with the exit code; broken text breaks nothing."""
    ready_for(server, frame("a") + frame("oops", 2) + frame(b"b\xff"), code=3)
    said = containers.run(engine, HERE, ["true"])

    assert (said.code, said.out, said.err) == (3, "ab\ufffd", "oops")
    assert server.bodies[0]["Cmd"] == ["true"]


@pytest.mark.parametrize(("code", "running"), [(None, False), (None, True), (0, True)])
def test_an_unknown_end_is_no_success(
    server: EngineServer, engine: Engine, monkeypatch: pytest.MonkeyPatch, code: int | None, running: bool
) -> None:
    """A command whose container went away under it has not succeeded: nobody restarts a broker because of it."""
    monkeypatch.setattr(containers, "CODE_SECONDS", 0.1)
    ready_for(server, b"", code=code, running=running)

    with pytest.raises(EngineUnavailable, match="how `rmqcluster` ended is unknown"):
        containers.run(engine, HERE, ["rmqcluster", "wait"])


def test_an_end_that_is_written_down_late_is_awaited(server: EngineServer, engine: Engine) -> None:
    """The exit code may come a moment after the last output."""
    ready_for(server, frame("words"))
    states: Iterator[dict[str, Any]] = iter([{"Running": True, "ExitCode": None}, {"Running": False, "ExitCode": 2}])
    server.answers["GET /exec/x1/json"] = lambda: (200, next(states))

    assert containers.run(engine, HERE, ["x"]).code == 2


def test_a_command_that_hangs_is_given_up(
    server: EngineServer, engine: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After its time the command is said to hang, not the engine, and whoever waits goes on."""
    monkeypatch.setattr(containers, "COMMAND_SECONDS", 0.2)
    ready_for(server, None)

    with pytest.raises(EngineUnavailable, match=r"`redis-cli` in container rabbitmq1 on.* did not end within 0\.2 s"):
        containers.run(engine, HERE, ["redis-cli"])


@pytest.fixture
def silence(server: EngineServer) -> Iterator[Callable[[], tuple[int, Any]]]:
    """An answer that comes only after the test."""
    over = threading.Event()

    def answer() -> tuple[int, Any]:
        over.wait()
        return 200, {}

    yield answer
    over.set()


def test_an_engine_that_is_slow_is_not_said_to_be_gone(server: EngineServer, engine: Engine, silence) -> None:
    """A timeout and a missing engine are distinguished."""
    assert engine.api.timeout == engine_module.ANSWER_SECONDS
    engine.api.timeout = 0.2
    server.answers["GET /nodes"] = silence
    with pytest.raises(EngineUnavailable, match=f"did not answer within {engine_module.ANSWER_SECONDS} s"):
        engine.nodes()


def test_no_engine_is_told_with_what_to_do() -> None:
    """Nobody at the socket: words, and the exit code for what cannot be reached."""
    with pytest.raises(EngineUnavailable, match="Start it, or set DOCKER_HOST") as trouble:
        Engine({"DOCKER_HOST": "unix:///nobody/here.sock"})
    assert trouble.value.exit_code == ExitCode.UNREACHABLE


@pytest.mark.parametrize(
    ("status", "words", "kind"),
    [
        (404, "service x not found", Missing),
        (400, "rpc error: secret 'x' is in use by the following service: y", InUse),
        (403, "network x has active endpoints", InUse),
        (409, "container x is not running", EngineUnavailable),
        (503, "This node is not a swarm manager", EngineUnavailable),
    ],
)
def test_refusals_are_told_apart(
    server: EngineServer, engine: Engine, status: int, words: str, kind: type[Exception]
) -> None:
    """Not there, in use, and anything else, each with Docker's own words."""
    server.answers["DELETE /services/x"] = (status, {"message": words})

    with pytest.raises(EngineUnavailable, match=words) as trouble:
        engine.remove_service("x")
    assert type(trouble.value) is kind


def test_what_is_in_use_stays(server: EngineServer, engine: Engine) -> None:
    """Of several secrets those that are used are left alone, and the others go."""
    used, gone = (400, {"message": "secret is in use by a service"}), (404, {"message": "config c not found"})
    server.answers |= {"DELETE /secrets/a": used, "DELETE /secrets/b": (204, b""), "DELETE /configs/c": gone}
    engine.remove_secrets(["a", "b"])
    engine.remove_configs(["c"])

    assert server.changes == ["DELETE /secrets/a", "DELETE /secrets/b", "DELETE /configs/c"]


@pytest.mark.parametrize(
    ("swarm", "words"),
    [
        ({"LocalNodeState": "inactive"}, "docker swarm init"),
        ({"LocalNodeState": "active", "ControlAvailable": False}, "docker node promote"),
        ({"LocalNodeState": "active", "ControlAvailable": True}, ""),
    ],
)
def test_a_host_that_cannot_deploy_is_told_why(
    server: EngineServer, engine: Engine, swarm: dict[str, Any], words: str
) -> None:
    """In no Swarm, or a worker of one: each with the command that fixes it."""
    server.answers["GET /info"] = (200, {"Swarm": swarm})

    assert words in engine.swarm_trouble()
    assert bool(engine.swarm_trouble()) is bool(words)


@pytest.mark.parametrize(
    ("state", "availability", "is_up", "is_ready"),
    [
        ("ready", "active", True, True),
        ("ready", "drain", True, False),
        ("ready", "pause", True, False),
        ("down", "active", False, False),
        ("unknown", "active", False, False),
    ],
)
def test_up_and_ready_are_two_things(
    server: EngineServer, engine: Engine, state: str, availability: str, is_up: bool, is_ready: bool
) -> None:
    """A host that is drained is up: what Swarm says of it is known, and it takes no tasks."""
    server.answers["GET /nodes"] = (200, [node_of(state, availability)])
    (found,) = engine.nodes()

    assert (found.is_up, found.is_ready) == (is_up, is_ready)


def test_a_service_is_its_tasks_description_apart_from_placement(server: EngineServer, engine: Engine) -> None:
    """Labels and placement do not change the template, what tasks are made of and ports do; one-shots are none."""
    moved = {**SPEC, "Placement": {"Constraints": ["node.role == manager"]}}
    other = {**SPEC, "ForceUpdate": 1}
    one_shot = service_of("one-shot-1", Labels={"rmqcluster.one-shot": "x"})
    published = service_of("d", EndpointSpec={"Ports": [{"TargetPort": 5672, "PublishedPort": 5672}]})
    found = [service_of("a"), service_of("b", moved, Labels={"l": "1"}), service_of("c", other), published, one_shot]
    server.answers["GET /services"] = (200, found)
    services = engine.services("fog")

    assert sorted(services) == ["a", "b", "c", "d"]
    assert services["a"].template == services["b"].template
    assert len({services[name].template for name in "acd"}) == 3
    assert services["b"].constraints == ("node.role == manager",)


def test_a_service_says_its_ports_and_how_many_tasks_it_wants(server: EngineServer, engine: Engine) -> None:
    """Ports as the hosts have them; one that Swarm chooses later is not known yet."""
    ports = [{"TargetPort": 15672, "PublishedPort": 15674, "PublishMode": "host"}, {"TargetPort": 5672}]
    none = service_of("b", Mode={"Replicated": {"Replicas": 0}}, EndpointSpec={"Mode": "dnsrr"})
    server.answers["GET /services"] = (200, [service_of("a", EndpointSpec={"Ports": ports}), none])
    services = engine.services("fog")

    assert (services["a"].ports, services["a"].replicas) == ({15672: 15674}, 1)
    assert (services["b"].ports, services["b"].replicas) == ({}, 0)


def test_a_visitor_that_has_ended_is_replaced(server: EngineServer, engine: Engine) -> None:
    """Whoever watches for longer than a one-shot container lives gets another one; all of them are removed."""
    made: list[str] = []

    def create() -> tuple[int, Any]:
        made.append(f"s{len(made) + 1}")
        return 201, {"ID": made[-1]}

    server.answers |= {
        "GET /services": (200, [service_of("rabbitmq1")]),
        "GET /services/fog_rabbitmq1": (200, service_of("rabbitmq1")),
        "POST /services/create": create,
        "GET /tasks": lambda: (200, [task_of(f"t{len(made)}")]),
        "GET /containers/container of t1/json": (200, {"State": {"Running": True}}),
        "GET /containers/container of t2/json": (404, {"message": "no such container"}),
        "DELETE /services/s1": (200, {}),
        "DELETE /services/s2": (200, {}),
    }
    server.answers["GET /services"] = lambda: (200, [service_of("rabbitmq1")])
    with Inside(engine, "fog") as inside:
        assert [inside.container("rabbitmq1", "rabbitmq2") for _ in range(2)] == ["container of t1"] * 2
        server.answers["GET /containers/container of t1/json"] = (200, {"State": {"Running": False}})
        assert inside.container("rabbitmq1") == "container of t2"

    assert made == ["s1", "s2"]
    assert {"DELETE /services/s1", "DELETE /services/s2"} <= set(server.changes)


def test_what_a_killed_asker_left_is_removed(server: EngineServer, engine: Engine) -> None:
    """Not a job on the hosts that has just ended: whoever waits for it would take every host for lost."""
    visit, job = (
        service_of(f"one-shot-{kind}", Labels={"rmqcluster.one-shot": kind}) for kind in ("redis", containers.ALL_HOSTS)
    )
    server.answers |= {
        "GET /services": (200, [visit, job]),
        "GET /tasks": (200, [task_of("t1", "complete", "complete")]),
        "DELETE /services/id-one-shot-redis": (200, {}),
    }
    with pytest.raises(Missing), containers.one_shot(engine, "fog", "redis"):
        pass
    assert server.changes == ["DELETE /services/id-one-shot-redis"]


def test_published_ports_are_chosen_by_the_engine(server: EngineServer, engine: Engine) -> None:
    """A port of the container on this host alone, on whichever is free."""
    server.answers |= {
        "GET /services/fog_rabbitmq1": (200, service_of("rabbitmq1")),
        "POST /services/create": (201, {"ID": "s1"}),
        "GET /tasks": (200, [task_of("t1")]),
        "DELETE /services/s1": (200, {}),
    }
    with containers.one_shot(engine, "fog", "rabbitmq1", ports=[5672]) as container:
        assert container == "container of t1"
    (made,) = filter(None, server.bodies)
    ports = [{"Protocol": "tcp", "TargetPort": 5672, "PublishMode": "host"}]
    assert made["EndpointSpec"] == {"Mode": "dnsrr", "Ports": ports}


def test_a_host_that_takes_no_tasks_says_so_at_once(server: EngineServer, engine: Engine) -> None:
    """Swarm would never start the visitor there: nothing is made, and nothing waited for."""
    server.answers["GET /nodes"] = (200, [node_of(availability="drain", key="id-manager1"), node_of(key="n2")])
    with pytest.raises(EngineUnavailable, match="host of id-manager1 takes no tasks"):
        containers.one_shot(engine, "fog", "redis").__enter__()
    assert server.changes == []


def test_a_task_says_when_it_failed(server: EngineServer, engine: Engine) -> None:
    """Not when it was made; the newest is the one that was made last."""
    status = {"State": "failed", "Timestamp": "2026-01-01T04:00:00.5Z", "Err": "exit 1"}
    server.answers["GET /tasks"] = (200, [{**task_of("t1"), "Status": status}, task_of("t2")])
    newest, failed = engine.tasks("s")

    assert (newest.id, failed.since) == ("t2", "2026-01-01T04:00:00.5Z")
    assert report.task_words(failed, ()) == "failed on no host at 2026-01-01 04:00:00Z: exit 1"


def test_a_container_of_this_host_is_asked_first(server: EngineServer, engine: Engine) -> None:
    """What runs here needs no manager and no visitor."""
    ready_for(server)
    server.answers["GET /services"] = (503, {"message": "no leader"})

    with Inside(engine, "fog") as inside:
        assert inside.container("rabbitmq1") == HERE
    assert server.changes == []


def test_nobody_to_stand_in_for_is_told(server: EngineServer, engine: Engine) -> None:
    """A stack that is not deployed is said not to be."""
    with Inside(engine, "fog") as inside, pytest.raises(Missing, match="redis of stack fog is not deployed"):
        inside.container("redis")


@pytest.mark.parametrize("words", [b"", frame("no json"), frame("[]"), frame('"text"')])
def test_a_status_that_cannot_be_read_is_unknown(server: EngineServer, engine: Engine, words: bytes) -> None:
    """A container that is just being restarted gives no status, and no traceback."""
    ready_for(server, words)

    with Inside(engine, "fog") as inside:
        assert inside.status() is None


def test_a_container_that_stops_is_unreachable(server: EngineServer, engine: Engine) -> None:
    """Between being found and being asked a container may stop: that is unreachable, with Docker's words."""
    ready_for(server)
    server.answers[f"POST /containers/{HERE}/exec"] = (409, {"message": "Container is not running"})

    with Inside(engine, "fog") as inside:
        assert inside.status() is None
        with pytest.raises(EngineUnavailable, match="is not running"):
            inside.rmqcluster("status")


def down(engine: Engine) -> str:
    said: list[str] = []
    acts.down(engine, "fog", said.append)
    return "\n".join(said)


def test_down_takes_away_everything_but_volumes(
    server: EngineServer, engine: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Services with those of other askers, network, configs and secrets go; nothing else is asked for."""
    monkeypatch.setattr(acts, "POLL_SECONDS", 0.01)
    labels = {"com.docker.stack.namespace": "fog"}
    one_shot = service_of("one-shot-1", Labels={**labels, "rmqcluster.one-shot": "x"})
    server.answers |= {
        "GET /services": (200, [service_of("redis", Labels=labels), one_shot]),
        "GET /configs": (200, [{"ID": "c1", "Spec": {"Name": "fog_c"}}]),
        "GET /secrets": (200, [{"ID": "s1", "Spec": {"Name": "fog_s"}}]),
        "GET /networks": lambda: (200, [] if "DELETE /networks/n1" in server.changes else [{"Id": "n1"}]),
        **{f"DELETE /{what}": (200, {}) for what in ("services/id-redis", "services/id-one-shot-1", "networks/n1")},
        **{f"DELETE /{what}": (204, b"") for what in ("configs/c1", "secrets/s1")},
        "GET /networks/n1": (200, {"Services": {"fog_redis": {"Tasks": [{"Name": "fog_redis.1"}]}}}),
    }

    assert "stopping redis" in down(engine)
    gone = ["services/id-redis", "services/id-one-shot-1", "networks/n1", "configs/c1", "secrets/s1"]
    assert set(server.changes) == {f"DELETE /{what}" for what in gone}


def test_down_names_who_else_is_on_the_network(server: EngineServer, engine: Engine) -> None:
    """Docker would refuse to remove it for as long as they are: it stays, and nothing waits for them."""
    on_network = {"Networks": [{"Target": "n1"}]}
    services = [
        {"Spec": {"Name": name, "Labels": {"com.docker.stack.namespace": stack}, "TaskTemplate": template}}
        for name, stack, template in (("fog_a_web", "fog_a", on_network), ("fog_x", "fog", on_network), ("b", "b", {}))
    ]
    attachments = [
        task_of(letter, state, node=host)
        | {"Spec": {**on_network, "NetworkAttachmentSpec": {"ContainerID": letter * 64}}}
        for letter, state, host in (("a", "running", "n2"), ("b", "running", "n3"), ("c", "complete", "n3"))
    ]
    unused = [{"Id": "unused"}]
    server.answers |= {
        "GET /nodes": (200, [node_of(key="n2"), node_of(key="n3")]),
        "GET /services": lambda: (200, [] if "label" in server.asked[-1] else services),
        "GET /tasks": lambda: (200, attachments if "attachment" in server.asked[-1] else []),
        "GET /networks": lambda: (200, [{"Id": "n1"}, *([] if server.changes else unused)]),
        "GET /networks/n1": (200, {"Containers": {"a" * 64: {"Name": "visitor"}}}),
        "GET /networks/unused": (200, {"Containers": None}),
        "DELETE /networks/unused": (200, {}),
    }

    assert "stays: bbbbbbbbbbbb on host of n3, fog_a_web, visitor on host of n2 still attached" in down(engine)
    assert server.changes == ["DELETE /networks/unused"]


def test_down_waits_for_a_network_that_is_removed_but_still_listed(
    server: EngineServer, engine: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """So it is on Docker 20.10 while the container of a service that has just been removed stops on this host."""
    monkeypatch.setattr(acts, "POLL_SECONDS", 0.01)
    server.answers |= {
        "GET /secrets": (200, [{"ID": "s1", "Spec": {"Name": "fog_s"}}]),
        "DELETE /secrets/s1": (204, b""),
        "GET /networks": lambda: (200, [{"Id": "n1"}] if len(server.changes) < 3 else []),
        "GET /networks/n1": (200, {}),
        "DELETE /networks/n1": lambda: (500, {"message": "network n1 not found"}) if server.changes[1:] else (200, {}),
    }

    down(engine)

    assert server.changes == [*["DELETE /networks/n1"] * 3, "DELETE /secrets/s1"]


def test_a_network_that_has_gone_since_it_was_listed_has_no_guests(engine: Engine) -> None:
    assert engine.guests("n1", "fog") == []


def test_down_does_not_wait_for_a_lost_host(server: EngineServer, engine: Engine) -> None:
    """Containers of a host that is down are told and not waited for: nobody knows when it is back."""
    server.answers |= {
        "GET /nodes": (200, [node_of(), node_of("down", key="n2")]),
        "GET /tasks": (200, [task_of("t1", "shutdown"), task_of("t2", node="n2")]),
    }

    assert down(engine) == "host of n2 is down and not waited for: its containers are stopped when that host is back"


def test_down_waits_for_containers_that_stop(
    server: EngineServer, engine: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Secrets stay until the last container has ended; when it does not, the error says where to look."""
    monkeypatch.setattr(acts, "POLL_SECONDS", 0.01)
    monkeypatch.setattr(acts, "DOWN_SECONDS", 0.1)
    server.answers |= {
        "GET /nodes": (200, [node_of()]),
        "GET /tasks": (200, [task_of("t1", wanted="remove")]),
        "GET /secrets": (200, [{"ID": "s1", "Spec": {"Name": "fog_s"}}]),
    }

    with pytest.raises(Exception, match=r"containers of fog that remain after 0\.1 s: 1"):
        down(engine)
    assert server.changes == []


@pytest.mark.parametrize(("said", "limit"), [("524288\n", 524288), ("unlimited\n", containers.UNLIMITED)])
def test_who_is_asked_for_the_limit_leaves_nothing_behind(
    server: EngineServer, engine: Engine, said: str, limit: int
) -> None:
    """The container goes with the volume that its image declares, and its log can be read on every engine."""
    server.answers |= {
        "POST /containers/create": (201, {"Id": "c1"}),
        "GET /containers/c1/json": (200, {"Id": "c1", "Config": {"Tty": False}}),
        "POST /containers/c1/start": (204, b""),
        "POST /containers/c1/wait": (200, {"StatusCode": 0}),
        "GET /containers/c1/logs": (200, frame(said)),
        "DELETE /containers/c1": (204, b""),
    }
    assert containers.open_files_limit(engine, "rmqcluster:latest") == limit
    assert server.bodies[0]["HostConfig"]["LogConfig"]["Type"] == "json-file"
    (removed,) = (address for address in server.asked if "force=True" in address)
    assert "v=True" in removed


def test_a_limit_that_nobody_tells_is_given_up(
    server: EngineServer, engine: Engine, monkeypatch: pytest.MonkeyPatch, silence
) -> None:
    """A container that does not end holds `make up` up for a time, not forever, and is removed."""
    monkeypatch.setattr(containers, "COMMAND_SECONDS", 0.1)
    engine.api.timeout = ENDLESS_SECONDS
    server.answers |= {
        "POST /containers/create": (201, {"Id": "c1"}),
        "GET /containers/c1/json": (200, {"Id": "c1"}),
        "POST /containers/c1/start": (204, b""),
        "POST /containers/c1/wait": silence,
        "DELETE /containers/c1": (204, b""),
    }
    with pytest.raises(EngineUnavailable):
        containers.open_files_limit(engine, "rmqcluster:latest")
    assert server.changes[-1] == "DELETE /containers/c1"


@pytest.fixture
def docker_program(tmp_path: Path, server: EngineServer) -> Iterator[Engine]:
    """An engine whose command-line client writes down what it is given; it fails when the stack is called `bad`."""
    program = tmp_path / "docker"
    words = 'echo "$DOCKER_HOST $*" >"$0.given"; cat >"$0.read"; case $* in *bad) echo no such thing >&2; exit 3;; esac'
    program.write_text(f"#!/bin/sh\n{words}\n")
    program.chmod(0o755)
    made = Engine({**server.environment, "PATH": f"{tmp_path}:/usr/bin:/bin"})
    yield made
    made.close()


def test_a_deployment_hands_on_the_login_of_the_registry(docker_program: Engine, tmp_path: Path) -> None:
    """Other hosts pull a private image; the file is read from the input, and the same engine is meant."""
    docker_program.deploy("fog", "services: {}", str(tmp_path))
    host, _, words = (tmp_path / "docker.given").read_text().strip().partition(" ")

    assert words == "stack deploy --resolve-image never --with-registry-auth -c - fog"
    assert host == docker_program.environment["DOCKER_HOST"]
    assert (tmp_path / "docker.read").read_text() == "services: {}"


def test_a_deployment_that_fails_is_told(docker_program: Engine, tmp_path: Path) -> None:
    """In the program's own words."""
    with pytest.raises(CommandFailed, match="docker stack deploy failed: no such thing"):
        docker_program.deploy("bad", "services: {}", str(tmp_path))


@pytest.mark.parametrize("given", [{}, {"DOCKER_HOST": ""}])
def test_the_program_asks_the_engine_that_the_sdk_asks(engine: Engine, given: dict[str, str]) -> None:
    """Without DOCKER_HOST the program would go where its current context leads, to another Swarm perhaps."""
    engine.environment = given

    assert engine.program_environment()["DOCKER_HOST"] == "unix:///var/run/docker.sock"


@pytest.mark.parametrize(
    ("present", "following"),
    [
        ("fog_rabbitmq_erlang_cookie_1", "fog_rabbitmq_erlang_cookie_2"),
        ("fog_renamed_1", "fog_renamed_2"),
        ("the-operators", "fog_rabbitmq_erlang_cookie_1"),
    ],
)
def test_a_visitor_gets_the_next_cookie_whatever_the_present_one_is_called(server, engine, present, following):
    """It is mounted beside the service's own, and named in the environment. No other secret is."""
    own = {"SecretID": f"id-{present}", "SecretName": present, "File": {"Name": containers.COOKIE_KEY}}
    template = {**SPEC, "ContainerSpec": {**SPEC["ContainerSpec"], "Secrets": [own]}}
    server.answers |= {
        "GET /services/fog_rabbitmq1": (200, service_of("rabbitmq1", template)),
        "POST /services/create": (201, {"ID": "s1"}),
        "GET /tasks": (200, [task_of("t1")]),
        "DELETE /services/s1": (200, {}),
    }

    def visit(*secrets):
        """The ids of its secrets by their files, and the files that it is told to read as cookies."""
        of_stack = [name for name in (*secrets, "fog_redis_pass_1") if name.startswith("fog_")]
        server.answers["GET /secrets"] = (200, [{"ID": f"id-{name}", "Spec": {"Name": name}} for name in of_stack])
        with containers.one_shot(engine, "fog", "rabbitmq1"):
            made = server.bodies[-1]["TaskTemplate"]["ContainerSpec"]
        files = {f"/run/secrets/{secret['File']['Name']}": secret["SecretID"] for secret in made["Secrets"]}
        variables = dict(line.split("=", 1) for line in made["Env"])
        return files, variables.get(OTHER_COOKIES_VARIABLE, "").replace(":", " ").split()

    usual = {f"/run/secrets/{containers.COOKIE_KEY}": f"id-{present}"}
    assert visit(present) == (usual, [])

    files, told = visit(present, following)
    assert usual.items() <= files.items()
    assert {files[path] for path in told} - {f"id-{present}"} == {f"id-{following}"}
    assert set(files.values()) == {f"id-{present}", f"id-{following}"}
