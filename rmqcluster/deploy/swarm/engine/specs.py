"""Reads and updates Swarm's configs and services in ways for which Docker's SDK has no method.

Every function that contacts the engine may raise EngineUnavailable.
"""

import base64
from collections.abc import Mapping
from typing import Any

from docker.errors import create_api_error_from_http_exception
from requests import HTTPError

from rmqcluster.deploy.swarm.engine.client import ANSWER_SECONDS, Engine, docker_errors
from rmqcluster.deploy.swarm.facts import IMAGE_LABEL


def find_config(engine: Engine, name: str) -> Mapping[str, Any] | None:
    """Return the config with exactly this name, as Docker's API describes it, or None."""
    with docker_errors():
        configs = engine.api.configs(filters={"name": name})  # the filter matches by prefix
    return next((config for config in configs if config["Spec"]["Name"] == name), None)


def config_content(engine: Engine, name: str) -> bytes | None:
    """Return the content of the config with this name, or None if there is no such config."""
    config = find_config(engine, name)
    return None if config is None else base64.b64decode(config["Spec"].get("Data") or "")


def labels_of(config: Mapping[str, Any]) -> Mapping[str, str]:
    return config["Spec"].get("Labels") or {}


def relabel_config(engine: Engine, config: Mapping[str, Any], labels: Mapping[str, str]) -> None:
    """Replace the labels of a config. They are the only part of a config that Swarm can change."""
    _update(engine, "configs", config, {**config["Spec"], "Labels": dict(labels)})


def roll_back(engine: Engine, service_id: str) -> None:
    """Return the service to its previous specification, as `docker service rollback` does."""
    with docker_errors():
        service = engine.api.inspect_service(service_id)
    _update(engine, "services", service, service["Spec"], rollback="previous")


def scale(engine: Engine, service_id: str, replicas: int) -> None:
    """Set the number of the service's tasks, as `docker service scale` does."""
    with docker_errors():
        service = engine.api.inspect_service(service_id)
    _update(engine, "services", service, {**service["Spec"], "Mode": {"Replicated": {"Replicas": replicas}}})


def resume(engine: Engine, service_id: str) -> None:
    """Resume a service's paused update, by sending an update that changes nothing. Any update ends the pause."""
    with docker_errors():
        service = engine.api.inspect_service(service_id)
    _update(engine, "services", service, service["Spec"])


def forget_deployed_image(engine: Engine, service_id: str) -> None:
    """Make the next `docker stack deploy` set the service's image, by removing the label that records the last one.

    As long as the file names the same image as that label, Docker keeps whichever image the service has, even one that
    was set by hand.
    """
    with docker_errors():
        service = engine.api.inspect_service(service_id)
    labels = {name: text for name, text in labels_of(service).items() if name != IMAGE_LABEL}
    _update(engine, "services", service, {**service["Spec"], "Labels": labels})


def _update(engine: Engine, kind: str, current: Mapping[str, Any], spec: Mapping[str, Any], **options: str) -> None:
    """Send a new specification for a config or service. Swarm refuses it if the object changed after it was read."""
    url = f"{engine.api.base_url}/v{engine.api.api_version}/{kind}/{current['ID']}/update"
    with docker_errors():
        query = {"version": current["Version"]["Index"], **options}
        try:
            engine.api.post(url, params=query, json=spec, timeout=ANSWER_SECONDS).raise_for_status()
        except HTTPError as error:
            create_api_error_from_http_exception(error)
