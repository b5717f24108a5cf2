"""A service as Docker's API has it, beside the description in its label."""

from copy import deepcopy
from functools import reduce

import pytest

from rmqcluster.deploy.swarm.compose import by_hand, stack_label
from rmqcluster.deploy.swarm.deploy import changed_services
from rmqcluster.deploy.swarm.engine import client, containers

DESCRIBED = {
    "image": "docker.io/library/postgres",
    "command": ["postgres"],
    "environment": {"PORT": 1, "EMPTY": "", "DB_PASSWORD": "canary"},
    "volumes": ["data:/data"],
    "secrets": ["login"],
    "cap_add": ["KILL"],
    "deploy": {"labels": {"rmqcluster.role": "postgres"}, "resources": {"limits": {"memory": "1G", "cpus": "0.1"}}},
    "names": {"login": "fog_login_1"},
}
CONTAINER = "TaskTemplate/ContainerSpec"
MOUNT = {"Type": "volume", "Source": "fog_data", "Target": "/data"}
SPEC = {
    "Name": "fog_postgres",
    "TaskTemplate": {
        "ContainerSpec": {
            "Image": "postgres:latest",
            "Args": ["postgres"],
            "Env": ["DB_PASSWORD=canary", "EMPTY=", "PORT=1"],
            "Mounts": [MOUNT],
            "Secrets": [{"SecretName": "fog_login_1"}],
            "CapabilityAdd": ["CAP_KILL"],
        },
        "Resources": {"Limits": {"MemoryBytes": 2**30, "NanoCPUs": 10**8}},
        "Networks": [{"Target": "n1", "Aliases": ["postgres"]}],
    },
}


def answer(path, value):
    labels = {stack_label.RENDERED_LABEL: stack_label.label(DESCRIBED), by_hand.VOLUMES_LABEL: '{"data": "fog_data"}'}
    spec = deepcopy(SPEC) | {"Labels": labels}
    *parents, key = path.split("/")
    reduce(lambda part, name: part.setdefault(name, {}), parents, spec)[key] = value
    return {"ID": "id-postgres", "Version": {"Index": 1}, "Spec": spec}


def changes(path, value):
    return by_hand.changes(client._service(answer(path, value), "fog"))


@pytest.mark.parametrize(
    ("path", "value", "expected"),
    [
        ("Mode/Replicated/Replicas", 2, "replicas (2 instead of 1)"),
        ("Mode/Replicated/Replicas", 0, "replicas (0 instead of 1)"),
        (f"{CONTAINER}/Image", "postgres:17", "image"),
        (
            f"{CONTAINER}/Env",
            ["DB_PASSWORD=other", "PORT=1", "A=b"],
            "variable A, variable DB_PASSWORD, variable EMPTY",
        ),
        (f"{CONTAINER}/Mounts", [MOUNT | {"Source": "other"}], "mount /data"),
        (f"{CONTAINER}/Mounts", [MOUNT | {"ReadOnly": True}], "mount /data"),
        (f"{CONTAINER}/Mounts", [MOUNT | {"Target": "/new"}], "mount /data, mount /new"),
        (f"{CONTAINER}/Args", ["postgres", "-F"], "command"),
        (f"{CONTAINER}/Secrets", [{"SecretName": "fog_login_2"}], "secrets"),
        (f"{CONTAINER}/Healthcheck/Test", ["NONE"], "healthcheck.test"),
        ("TaskTemplate/Resources/Limits/MemoryBytes", 0, "deploy.resources.limits.memory"),
        ("TaskTemplate/Placement/Constraints", ["node.role == worker"], "placement"),
        ("TaskTemplate/Networks", [], "networks"),
        ("EndpointSpec/Ports", [{"TargetPort": 5432}], "ports"),
    ],
)
def test_a_change_is_named(path, value, expected):
    assert ", ".join(changes(path, value)) == expected


@pytest.mark.parametrize(
    ("path", "value"),
    [
        ("TaskTemplate/ForceUpdate", 3),
        ("TaskTemplate/RestartPolicy", {"Condition": "any", "MaxAttempts": 0}),
        (f"{CONTAINER}/StopGracePeriod", 10**10),
        (f"{CONTAINER}/Image", "postgres:latest@sha256:1"),
        (f"{CONTAINER}/Env", ["PORT=1", "EMPTY=", "DB_PASSWORD=canary"]),
        (f"{CONTAINER}/Privileges", {"NoNewPrivileges": False}),
        (f"Labels/{by_hand.VOLUMES_LABEL}", "{}"),
        (f"Labels/{stack_label.RENDERED_LABEL}", '{"image": "of-the-user"}'),
    ],
)
def test_no_false_alarm(path, value):
    assert changes(path, value) == []


@pytest.mark.parametrize("label", ["", "{", "1", '{"ports": "x"}'])
def test_nothing_is_known_without_a_description(label):
    assert changes(f"Labels/{stack_label.RENDERED_LABEL}", label) is None


def test_status_warns_of_it(server, engine):
    server.answers["GET /services"] = (200, [answer(f"{CONTAINER}/User", "root")])
    changed = changed_services.read(engine, "fog")

    assert changed.after("HEALTHY").startswith("HEALTHY\n\nWARNING services were changed by hand\n  postgres: user\n")
    assert changed.within({}) == {"changed_by_hand": {"postgres": ["user"]}}
    assert [changed.exit_code(0, False), changed.exit_code(0, True), changed.exit_code(2, True)] == [0, 1, 2]
    server.answers["GET /services"] = (503, {"message": "no leader"})
    assert changed_services.read(engine, "fog").within({}) == {"changed_by_hand": None}


def test_commands_run_in_the_server_that_has_the_volume(server, engine):
    server.answers["GET /containers/json"] = (200, [{"Id": "newer"}, {"Id": "older"}])

    assert [containers.local(engine, "fog", name) for name in ("postgres", "worker-small")] == ["older", "newer"]


def test_a_replica_that_was_scaled_away_does_not_stand_for_its_service(server, engine):
    serving = {"ID": "serving", "Slot": 1, "DesiredState": "running", "CreatedAt": "1"}
    refused = {"ID": "refused", "Slot": 2, "DesiredState": "shutdown", "CreatedAt": "2"}
    server.answers["GET /tasks"] = (200, [refused, serving])

    assert [task.id for task in engine.tasks("id-postgres")] == ["serving", "refused"]
