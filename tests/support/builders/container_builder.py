"""Nodes, services and tasks as Docker's API describes them."""

from typing import Any

SPEC: dict[str, Any] = {
    "ContainerSpec": {
        "Image": "rmqcluster@sha256:1",
        "Args": ["serve"],
        "Hostname": "rabbitmq1",
        "Env": ["REDIS_HOST=redis"],
        "User": "rabbitmq",
        "StopGracePeriod": 30,
        "StopSignal": "SIGINT",
        "ReadOnly": True,
        "CapabilityDrop": ["ALL"],
        "Healthcheck": {"Test": ["CMD", "rmqcluster", "healthcheck"]},
        "Mounts": [
            {"Type": "volume", "Source": "fog_rabbitmq1_data", "Target": "/var/lib/rabbitmq"},
            {"Type": "tmpfs", "Target": "/tmp"},
        ],
        "Secrets": [{"SecretID": "s1", "File": {"Name": "redis_pass"}}],
        "Configs": [{"ConfigID": "c1", "File": {"Name": "/etc/rabbitmq/rabbitmq.conf"}}],
    },
    "Resources": {"Limits": {"MemoryBytes": 1}},
    "RestartPolicy": {"Condition": "any"},
    "Placement": {"Constraints": ["node.labels.manager-master == true"]},
    "Networks": [{"Target": "n1", "Aliases": ["rabbitmq", "rabbitmq1"]}],
    "LogDriver": {"Name": "json-file"},
}


def node_of(state: str = "ready", availability: str = "active", key: str = "n1") -> dict[str, Any]:
    return {
        "ID": key,
        "Spec": {"Role": "manager", "Availability": availability},
        "Description": {"Hostname": f"host of {key}"},
        "Status": {"State": state, "Addr": "10.0.0.1"},
    }


def service_of(name: str, template: dict[str, Any] | None = None, **spec: Any) -> dict[str, Any]:
    return {
        "ID": f"id-{name}",
        "Version": {"Index": 7},
        "Spec": {"Name": f"fog_{name}", "TaskTemplate": template or SPEC, "Labels": {}, **spec},
    }


def task_of(key: str, state: str = "running", wanted: str = "running", node: str = "n1") -> dict[str, Any]:
    return {
        "ID": key,
        "NodeID": node,
        "DesiredState": wanted,
        "CreatedAt": f"2026-01-01T00:00:0{key[-1]}.5Z",
        "Status": {"State": state, "Message": "started", "ContainerStatus": {"ContainerID": f"container of {key}"}},
    }
