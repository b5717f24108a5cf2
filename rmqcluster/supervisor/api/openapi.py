"""The OpenAPI document, made of the table of routes when it is asked for."""

from collections.abc import Iterable
from dataclasses import is_dataclass
from enum import Enum
from http import HTTPStatus
from types import NoneType, UnionType
from typing import Any, get_args, get_origin

from rmqcluster.supervisor.api.answers import TEXT
from rmqcluster.supervisor.api.route import TEXT_CHARACTERS, Parameter, Route

TYPES = {str: "string", int: "integer", float: "number", bool: "boolean", NoneType: "null"}
TOKEN = "token"  # noqa: S105 - the name of the scheme


def document(routes: Iterable[Route]) -> dict[str, object]:
    """Everything that the supervisor serves."""
    return {
        "openapi": "3.1.0",
        "info": {"title": "A supervisor of rmqcluster", "version": "1"},
        "paths": {one.path: {"post" if one.changes else "get": _operation(one)} for one in routes},
        "components": {"securitySchemes": {TOKEN: {"type": "http", "scheme": "bearer"}}},
    }


def _operation(route: Route) -> dict[str, object]:
    good = {"description": route.meaning, "content": {route.content_type: _content(route.shape)}}
    refused = {
        str(status): {"description": HTTPStatus(status).phrase, "content": {TEXT: _content(str)}}
        for status in route.statuses
        if status >= 400
    }
    return {
        "summary": route.meaning,
        "parameters": [_parameter(one) for one in route.parameters],
        "responses": {**{str(status): good for status in (200, *route.statuses) if status < 400}, **refused},
        "security": [{TOKEN: []}] if route.changes else [{}, {TOKEN: []}] if route.names_clients else [],
    }


def _parameter(one: Parameter) -> dict[str, object]:
    text = {"type": "string", "minLength": 1, "maxLength": TEXT_CHARACTERS}
    kind = text if one.most is None else {"type": "integer", "minimum": 1, "maximum": one.most}
    return {"name": one.name, "in": "query", "description": one.meaning, "required": one.required, "schema": kind}


def _content(shape: object) -> dict[str, object]:
    return {} if shape is None else {"schema": schema(shape)}


def schema(shape: Any) -> dict[str, object]:
    """The JSON Schema of a shape."""
    origin, inner = get_origin(shape), get_args(shape)
    if isinstance(shape, dict):
        return {"type": "object", "properties": {n: schema(s) for n, s in shape.items()}, "required": list(shape)}
    if isinstance(shape, list) or origin is tuple:
        return {"type": "array", "items": schema((inner or shape)[0])}
    if is_dataclass(shape):
        return schema(shape.__annotations__)
    if isinstance(shape, UnionType):
        return {"anyOf": [schema(one) for one in inner]}
    if origin is dict:
        return {"type": "object", "additionalProperties": schema(inner[1])}
    if issubclass(shape, Enum):
        return {"type": "string", "enum": [one.value for one in shape]}
    return {"type": TYPES[shape]}
