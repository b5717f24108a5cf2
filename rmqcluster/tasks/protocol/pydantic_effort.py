"""Estimates how much work pydantic would have validating a value, by walking the class's core schema.

pydantic cannot be stopped once it has begun, so `extended` refuses a value whose estimate exceeds the budget of
`effort`. Three things can be slow: nested unions, numbers with many digits, and keys with equal hashes. None of the
class's own code runs here, so a validator is assumed to pass its input on unchanged.
"""

import sys
from collections.abc import Hashable, Iterable, Iterator
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import IntEnum
from functools import lru_cache
from itertools import chain, repeat
from typing import Any, NamedTuple
from uuid import UUID

from rmqcluster.base.strict_json import parse_json
from rmqcluster.tasks.protocol.effort import (
    COLLISIONS,
    DIGITS,
    FEW_KEYS,
    UNIONS,
    Effort,
    collision_steps,
    decimal_steps,
    digit_steps,
)

Schema = dict[str, Any]

_VISIT_STEPS = 0.1  # the cost of visiting one item, which is less than a step because pydantic is compiled
_ERROR_GROWTH = 1.3  # where no alternative fits, each level also copies the errors of all levels below
_SCALARS: dict[str, type] = {kind.__name__.lower(): kind for kind in (str, int, float, bool, bytes, Decimal, UUID)}
_SCALARS |= {kind.__name__: kind for kind in (date, datetime, time, timedelta)}
# The keys of a scalar's schema that do not restrict its values.
_NO_CONSTRAINTS = {"type", "metadata", "ref", "serialization", "strict", "microseconds_precision"}
_SETS = ("set", "frozenset")
# The keys under which a schema wraps a single other one, and all keys under which it may hold others.
_WRAPPED = ("schema", "lax_schema", "python_schema", "arguments_schema")
_PARTS = (*_WRAPPED, "definitions", "steps", "items_schema", "keys_schema", "values_schema", "extras_schema")


class SchemaFit(IntEnum):
    """How surely a value fits a schema.

    A union stops at an EXACT alternative, and also at a VALID one if it goes from left to right. UNKNOWN means that the
    value may not fit, so the union tries its other alternatives too.
    """

    UNKNOWN = 0
    VALID = 1
    EXACT = 2


class ValidationCost(NamedTuple):
    """How well a value fits a schema, and the steps that validating it costs for each of the three causes."""

    fit: SchemaFit = SchemaFit.UNKNOWN
    visits: float = _VISIT_STEPS
    digits: int = 0
    collisions: int = 0


class SchemaRisks(NamedTuple):
    """What can make a class slow to validate. Most classes have none of it, and their values need no estimate."""

    nests_unions: bool  # it has a union that can branch again at every level of a value
    parses_text: bool  # it has a Json or Fraction field, whose text can hide a costly value
    hashes_numbers: bool  # it has a set or dict whose keys are not text, so that their hashes can collide
    definitions: dict[str, Schema]  # the schemas that others refer to, by their `ref`


@lru_cache(maxsize=4096)
def risks_of(kind: Any) -> SchemaRisks:
    """Find out what can make validation slow for a model or a pydantic dataclass."""
    schemas = list(_schemas_in(dict(kind.__pydantic_core_schema__)))  # dict() completes a class that was deferred
    keys = [schema.get("items_schema" if schema["type"] in _SETS else "keys_schema") for schema in schemas]
    shared = [inner for definition in schemas[0].get("definitions", ()) for inner in _schemas_in(definition)]
    return SchemaRisks(
        nests_unions=any(map(_branches, shared)),
        parses_text=any(schema["type"] == "json" or _is_fraction(schema) for schema in schemas),
        hashes_numbers=any(key and key["type"] != "str" for key in keys),
        definitions={schema["ref"]: schema for schema in schemas if "ref" in schema},
    )


def spend_on_model(effort: Effort, kind: Any, value: object) -> None:
    """Charge the budget with the estimated cost of validating the value. Raises TooMuchEffort if it runs out.

    `kind` is a model or a pydantic dataclass, and `value` is either its input or an instance of it.
    """
    cost = ValidationEstimate(risks_of(kind).definitions).cost(kind.__pydantic_core_schema__, value)
    effort.spend(cost.visits, UNIONS)
    effort.spend(cost.digits, DIGITS)
    effort.spend(cost.collisions, COLLISIONS)


class ValidationEstimate:
    """An estimate of the cost of validating one value.

    The estimate itself stays quick: it visits each part of the value once for each union that may hold it, however
    often pydantic would.
    """

    def __init__(self, definitions: dict[str, Schema]) -> None:
        self._definitions = definitions
        # The costs of unions, by the ids of schema and value. An entry holds the value, so that its id is not
        # reused.
        self._unions: dict[tuple[int, int], tuple[ValidationCost, object]] = {}

    def cost(self, schema: Schema, value: Any) -> ValidationCost:
        """Return the cost of validating the value against the schema."""
        schema, value = self._unwrapped(schema, value)
        if "choices" in schema:
            if cached := self._unions.get(key := (id(schema), id(value))):
                cost = cached[0]
                return cost._replace(visits=cost.visits * _ERROR_GROWTH) if cost.fit is SchemaFit.UNKNOWN else cost
            cost = self._union(schema, value) if schema["type"] == "union" else self._tagged_union(schema, value)
            self._unions[key] = cost, value
            return cost
        if "steps" in schema:
            return _total([self.cost(step, value) for step in schema["steps"]])
        if isinstance(value, dict):
            return self._mapping(schema, value)
        if isinstance(value, list | tuple | set | frozenset):
            return self._collection(schema, value)
        return _scalar(schema, value)

    def _unwrapped(self, schema: Schema, value: Any) -> tuple[Schema, Any]:
        """Follow references and wrappers to the schema that does the work, and return it with the value it gets."""
        while True:
            kind = schema["type"]
            if kind == "nullable" and value is None:
                return {"type": "any"}, value
            if kind in ("model", "dataclass") and isinstance(value, schema["cls"]):
                value = value.root if schema.get("root_model") else getattr(value, "__dict__", None)
            elif kind == "json" and isinstance(value, str | bytes):
                with suppress(ValueError):
                    value = parse_json(value)
            if kind == "definition-ref":
                schema = self._definitions.get(schema["schema_ref"], {"type": "unknown"})
            elif kind == "arguments":  # the schema of a NamedTuple
                return {"type": kind, "fields": schema["arguments_schema"]}, value
            elif wrapped := schema.keys() & _WRAPPED:
                schema = schema[wrapped.pop()]
            else:
                return schema, value

    def _union(self, schema: Schema, value: object) -> ValidationCost:
        """Add up the costs of the alternatives that pydantic would try before it settles on one."""
        enough = SchemaFit.VALID if schema.get("mode") == "left_to_right" else SchemaFit.EXACT
        costs = []
        for choice in _choices(schema):
            costs.append(self.cost(choice, value))
            if costs[-1].fit >= enough:
                break
        return _total(costs)._replace(fit=max(cost.fit for cost in costs))

    def _tagged_union(self, schema: Schema, value: Any) -> ValidationCost:
        """Return the cost of the alternative that the discriminator picks, or of the worst if that is unknown."""
        try:
            choices = [schema["choices"][value[schema["discriminator"]]]]
        except (KeyError, TypeError):  # the tag may be found through an alias or a function
            choices = _choices(schema)
        fits, visits, digits, collisions = zip(*[self.cost(choice, value) for choice in choices], strict=True)
        return ValidationCost(min(fits), max(visits), max(digits), max(collisions))

    def _mapping(self, schema: Schema, value: dict[Any, Any]) -> ValidationCost:
        """Return the cost of a dict, whose schema is either that of a mapping or has named fields."""
        if "keys_schema" in schema and "values_schema" in schema:
            costs = [self.cost(schema["keys_schema"], key) for key in value]
            costs += [self.cost(schema["values_schema"], item) for item in value.values()]
            return _total([*costs, _hashing(schema["keys_schema"], value), _container(schema, value)])
        if "fields" not in schema:
            return _scalar(schema, value)
        fields = _named_fields(schema)
        costs = [self.cost(field["schema"], value[name]) for name, field in fields.items() if name in value]
        if "extras_schema" in schema:
            costs += [self.cost(schema["extras_schema"], value[name]) for name in value.keys() - fields.keys()]
        fit = SchemaFit.VALID if value.keys() == fields.keys() else SchemaFit.UNKNOWN
        return _total([*costs, ValidationCost(fit, _VISIT_STEPS * len(value.keys() ^ fields.keys()))])

    def _collection(self, schema: Schema, value: Any) -> ValidationCost:
        """Return the cost of a list, tuple or set. The last of the items' schemas applies to all further items."""
        if isinstance(schema.get("fields"), list):
            item_schemas = [field["schema"] for field in schema["fields"]]
        else:
            items = schema.get("items_schema", [])
            item_schemas = items if isinstance(items, list) else [items]
        if not item_schemas:
            return _scalar(schema, value)
        costs = [
            self.cost(item_schema, item)
            for item_schema, item in zip(chain(item_schemas, repeat(item_schemas[-1])), value, strict=False)
        ]
        if schema["type"] in _SETS:
            costs.append(_hashing(item_schemas[0], value))
        return _total([*costs, _container(schema, value)])


def _total(costs: Iterable[ValidationCost]) -> ValidationCost:
    """Combine the costs of a value's parts: the steps add up, and the worst fit counts."""
    fits, visits, digits, collisions = zip(*costs, strict=True)
    return ValidationCost(min(fits), sum(visits) + _VISIT_STEPS, sum(digits), sum(collisions))


def _container(schema: Schema, value: Any) -> ValidationCost:
    """Return how well a container itself fits its schema, by its length and type, without regard to its items."""
    if not schema.get("min_length", 0) <= len(value) <= schema.get("max_length", len(value)):
        return ValidationCost()
    if schema["type"] == type(value).__name__:
        return ValidationCost(SchemaFit.EXACT)
    return ValidationCost(SchemaFit.VALID if "variadic_item_index" in schema else SchemaFit.UNKNOWN)


def _scalar(schema: Schema, value: object) -> ValidationCost:
    """Return the cost of a value that is not walked any further."""
    kind = schema["type"]
    if isinstance(value, Decimal) and ("int" in (kind, schema.get("sub_type")) or _is_fraction(schema)):
        return ValidationCost(digits=decimal_steps(value))
    if isinstance(value, str) and _is_fraction(schema):
        with suppress(ValueError):
            exponent = min(abs(int(value.lower().partition("e")[2] or 0)), sys.maxsize)
            return ValidationCost(digits=digit_steps(len(value) + exponent))
    is_exact = type(value) is _SCALARS.get(kind) and schema.keys() <= _NO_CONSTRAINTS
    is_exact = is_exact or kind == "any" or (isinstance(value, str | int) and value in schema.get("expected", ()))
    length = len(value) if isinstance(value, str | bytes) else 0
    return ValidationCost(SchemaFit.EXACT if is_exact else SchemaFit.UNKNOWN, _VISIT_STEPS + length // 1000)


def _hashing(schema: Schema, keys: Any) -> ValidationCost:
    """Return the cost of hash collisions among the keys of a dict or the items of a set."""
    is_quick = len(keys) <= FEW_KEYS or schema["type"] == "str"
    return ValidationCost(SchemaFit.EXACT, collisions=0 if is_quick else collision_steps(map(_as_key, keys), keys))


def _as_key(value: Any) -> Hashable:
    """Return a stand-in for a key, whose hash collides whenever that of the validated key may."""
    if isinstance(value, dict):
        return frozenset((str(name), _as_key(item)) for name, item in value.items())
    if isinstance(value, list | tuple | set):
        return tuple(map(_as_key, value))
    for convert in (UUID, Decimal) if isinstance(value, str) else ():
        with suppress(ValueError, TypeError, ArithmeticError):
            return hash(convert(value))
    return value if isinstance(value, Hashable) else id(value)


def _is_fraction(schema: Schema) -> bool:
    """Tell whether the schema is that of a Fraction. Earlier versions of pydantic use a plain function for it."""
    function = schema["function"]["function"] if schema["type"] == "function-plain" else None
    return schema["type"] == "fraction" or getattr(function, "__name__", "") == "fraction_validator"


def _branches(schema: Schema) -> bool:
    """Tell whether the schema is a union with several alternatives that lead to a recursive or shared type."""
    choices = _choices(schema) if schema["type"] == "union" else []
    return sum(any("schema_ref" in inner for inner in _schemas_in(choice)) for choice in choices) > 1


def _schemas_in(schema: Schema) -> Iterator[Schema]:
    """Yield the schema and all schemas inside it, without following references."""
    if "type" in schema:  # the entry for a parameter has no type, and only holds a schema
        yield schema
    for part in (*(schema[key] for key in _PARTS if key in schema), _choices(schema), *_named_fields(schema).values()):
        for inner in part if isinstance(part, list) else [part]:
            yield from _schemas_in(inner)


def _choices(schema: Schema) -> list[Schema]:
    """Return the alternatives of a plain or tagged union, and none for any other schema."""
    choices = schema.get("choices", [])
    if isinstance(choices, dict):
        return [choice for choice in choices.values() if isinstance(choice, dict)]
    return [choice[0] if isinstance(choice, tuple) else choice for choice in choices]  # a tuple adds a label


def _named_fields(schema: Schema) -> dict[str, Schema]:
    """Return the fields of a schema by name, whether it has them in a dict or in a list."""
    # A schema of type `dataclass` lists only the names; the schema that it wraps has the fields.
    fields = {} if schema.get("type") == "dataclass" else schema.get("fields", {})
    return fields if isinstance(fields, dict) else {field["name"]: field for field in fields}
