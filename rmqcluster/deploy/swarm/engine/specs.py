"""Requests on Swarm's configs and services that Docker's SDK has no method for. All raise EngineUnavailable."""

import base64
from collections.abc import Mapping
from typing import Any

from docker.errors import create_api_error_from_http_exception
from requests import HTTPError

from rmqcluster.deploy.swarm.engine.client import ANSWER_SECONDS, Engine, docker_errors
from rmqcluster.deploy.swarm.facts import IMAGE_LABEL


def find_config(engine: Engine, name: str) -> Mapping[str, Any] | None:
    with docker_errors():
        found = engine.api.configs(filters={"name": name})  # matches by prefix
    return next((one for one in found if one["Spec"]["Name"] == name), None)


def config_content(engine: Engine, name: str) -> bytes | None:
    found = find_config(engine, name)
    return None if found is None else base64.b64decode(found["Spec"].get("Data") or "")


def labels_of(config: Mapping[str, Any]) -> Mapping[str, str]:
    return config["Spec"].get("Labels") or {}


def relabel_config(engine: Engine, config: Mapping[str, Any], labels: Mapping[str, str]) -> None:
    """Labels are all of a config that can change."""
    _update(engine, "configs", config, {**config["Spec"], "Labels": dict(labels)})


def roll_back(engine: Engine, service_id: str) -> None:
    """As `docker service rollback`."""
    with docker_errors():
        found = engine.api.inspect_service(service_id)
    _update(engine, "services", found, found["Spec"], rollback="previous")


def resume(engine: Engine, service_id: str) -> None:
    """Any update ends the pause of the last one; this one changes nothing else."""
    with docker_errors():
        found = engine.api.inspect_service(service_id)
    _update(engine, "services", found, found["Spec"])


def forget_deployed_image(engine: Engine, service_id: str) -> None:
    """`docker stack deploy` keeps whichever image a service has, as long as the file names the same as last time."""
    with docker_errors():
        service = engine.api.inspect_service(service_id)
    labels = {name: text for name, text in labels_of(service).items() if name != IMAGE_LABEL}
    _update(engine, "services", service, {**service["Spec"], "Labels": labels})


def _update(engine: Engine, kind: str, found: Mapping[str, Any], spec: Mapping[str, Any], **options: str) -> None:
    url = f"{engine.api.base_url}/v{engine.api.api_version}/{kind}/{found['ID']}/update"
    with docker_errors():
        query = {"version": found["Version"]["Index"], **options}
        try:
            engine.api.post(url, params=query, json=spec, timeout=ANSWER_SECONDS).raise_for_status()
        except HTTPError as error:
            create_api_error_from_http_exception(error)
