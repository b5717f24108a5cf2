"""Builds the OpenAPI document for `/openapi.json` from the table of routes in `routes.py`.

A *shape* describes a JSON document with Python types. `shapes.py` explains the notation.
"""

from collections.abc import Iterable
from dataclasses import is_dataclass
from enum import Enum
from http import HTTPStatus
from types import NoneType, UnionType
from typing import Any, get_args, get_origin

from rmqcluster.supervisor.api.answers import TEXT
from rmqcluster.supervisor.api.route import TEXT_CHARACTERS, Parameter, Route

TYPES = {str: "string", int: "integer", float: "number", bool: "boolean", NoneType: "null"}
TOKEN = "token"  # noqa: S105 - this is only the name of the security scheme


def document(routes: Iterable[Route]) -> dict[str, object]:
    """Return the OpenAPI document that describes these routes."""
    return {
        "openapi": "3.1.0",
        "info": {"title": "A supervisor of rmqcluster", "version": "1"},
        "paths": {route.path: {"post" if route.changes else "get": _operation(route)} for route in routes},
        "components": {"securitySchemes": {TOKEN: {"type": "http", "scheme": "bearer"}}},
    }


def _operation(route: Route) -> dict[str, object]:
    """Describe one route as an OpenAPI operation, with its parameters, responses and need for the token."""
    success = {"description": route.meaning, "content": {route.content_type: _content(route.shape)}}
    errors = {
        str(status): {"description": HTTPStatus(status).phrase, "content": {TEXT: _content(str)}}
        for status in route.statuses
        if status >= 400
    }
    security: list[dict[str, list[str]]] = []
    if route.changes:  # A route that changes something requires the HTTP token.
        security = [{TOKEN: []}]
    elif route.names_clients:
        # This route answers everybody, but shows clients' accounts and addresses only to a request with the token.
        # In OpenAPI, an empty alternative makes the token optional.
        security = [{}, {TOKEN: []}]
    return {
        "summary": route.meaning,
        "parameters": [_parameter(parameter) for parameter in route.parameters],
        "responses": {**{str(status): success for status in (200, *route.statuses) if status < 400}, **errors},
        "security": security,
    }


def _parameter(parameter: Parameter) -> dict[str, object]:
    """Describe a query parameter. It is a whole number if it has a maximum (`most`), and otherwise text."""
    text_schema = {"type": "string", "minLength": 1, "maxLength": TEXT_CHARACTERS}
    value_schema = (
        text_schema if parameter.most is None else {"type": "integer", "minimum": 1, "maximum": parameter.most}
    )
    return {
        "name": parameter.name,
        "in": "query",
        "description": parameter.meaning,
        "required": parameter.required,
        "schema": value_schema,
    }


def _content(shape: object) -> dict[str, object]:
    """Describe the body of a response. Without a shape, its format is left open."""
    return {} if shape is None else {"schema": schema(shape)}


def schema(shape: Any) -> dict[str, object]:
    """Convert a shape into a JSON Schema."""
    origin = get_origin(shape)
    type_arguments = get_args(shape)
    if isinstance(shape, dict):
        return {
            "type": "object",
            "properties": {name: schema(field_shape) for name, field_shape in shape.items()},
            "required": list(shape),
        }
    if isinstance(shape, list) or origin is tuple:
        # An array is written as `[X]` or as `tuple[X, ...]`. Either way, the first element is the shape of its items.
        return {"type": "array", "items": schema((type_arguments or shape)[0])}
    if is_dataclass(shape):
        return schema(shape.__annotations__)
    if isinstance(shape, UnionType):
        return {"anyOf": [schema(alternative) for alternative in type_arguments]}
    if origin is dict:
        return {"type": "object", "additionalProperties": schema(type_arguments[1])}
    if issubclass(shape, Enum):
        return {"type": "string", "enum": [member.value for member in shape]}
    return {"type": TYPES[shape]}
