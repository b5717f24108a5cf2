"""Small values that would take minutes or years. Without the limits, these tests hang."""

from __future__ import annotations

import json
import sys
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal
from fractions import Fraction
from functools import reduce
from typing import Annotated, Any, Literal, NamedTuple
from uuid import UUID

import pydantic
import pytest
from typing_extensions import TypedDict

from rmqcluster.errors import ConfigurationError
from rmqcluster.tasks.protocol.functions import payload_of
from rmqcluster.tasks.protocol.values import PREFIX, UnfitValue, arguments_of, result_of, value_of
from tests.tasks.values_rig import ID, Page, Size, arrivals, taking

HUGE = Decimal("1e999999999")
COLLIDING = [number * sys.hash_info.modulus for number in range(3000)]


@dataclass
class Plus:
    inner: Plus | Minus | list[int] | None
    sign: str = "+"

    def __post_init__(self):
        if self.sign != type(self).sign:
            raise ValueError("wrong sign")


@dataclass
class Minus(Plus):
    sign: str = "-"


class Left(TypedDict):
    inner: Left | Right | UUID
    side: Literal["left"]


class Right(TypedDict):
    inner: Left | Right | UUID
    side: Literal["right"]


class Count(NamedTuple):
    number: int


@pydantic.dataclasses.dataclass
class Checked:
    number: int


def recursive_models(**options):
    class First(pydantic.BaseModel):
        kind: Literal["first"] = "first"
        inner: First | Second | None = pydantic.Field(**options)

    class Second(pydantic.BaseModel):
        kind: Literal["second"] = "second"
        inner: First | Second | None = pydantic.Field(**options)

    First.model_rebuild()
    return First


def wrapped(levels, wrap, value=None):
    return reduce(lambda inner, _: wrap(inner), range(levels), value)


def model_with(annotation):
    return pydantic.create_model("Holder", field=(annotation, ...))


def assert_not_read(packed, annotation, words):
    function = taking(annotation)
    with pytest.raises(UnfitValue, match=words):
        arguments_of(function, PREFIX + json.dumps([packed]).encode())
    with pytest.raises(UnfitValue, match=words):
        value_of(PREFIX + json.dumps(packed).encode(), function)


def assert_not_sent(value, annotation, words):
    with pytest.raises(UnfitValue, match=words):
        payload_of(taking(annotation), [value], {})
    with pytest.raises(UnfitValue, match=words):
        result_of(taking(annotation), value)


def test_a_recursive_union_of_dataclasses_arrives():
    value = wrapped(45, Minus)
    assert arrivals(value, Plus | Minus) == (value, value)


def test_a_recursive_union_of_dataclasses_with_a_wrong_leaf_is_refused():
    assert_not_read(wrapped(45, lambda inner: {"~dataclass": {"inner": inner}}, "~uuid:7"), Plus, "it is no Plus")


def test_a_large_part_is_not_decoded_again_for_every_level():
    packed = wrapped(45, lambda inner: {"~dataclass": {"inner": inner, "sign": "-"}}, {"rows": [0] * 20_000})
    assert_not_read(packed, Minus, "too many alternatives")


def test_a_recursive_union_of_containers_arrives():
    value = wrapped(90, lambda inner: {"inner": inner}, ID)
    assert arrivals(value, Left | Right) == (value, value)


def test_a_deep_union_that_pydantic_would_search_is_refused():
    model = recursive_models()
    shallow, deep = (wrapped(levels, lambda inner: model(inner=inner)) for levels in (12, 40))
    assert arrivals(shallow, model) == (shallow, shallow)
    assert_not_sent(deep, model, "discriminated union")
    assert_not_read({"~model": wrapped(40, lambda inner: {"inner": inner})}, model, "discriminated union")


def test_a_union_in_which_pydantic_would_collect_a_million_errors_is_refused():
    damaged = wrapped(19, lambda inner: {"kind": "first", "inner": inner}, 7)
    assert_not_read({"~model": damaged}, recursive_models(), "too many alternatives")


def test_a_deep_union_that_pydantic_would_search_to_dump_it_is_refused():
    model, value = model_with(Left | Right), wrapped(40, lambda inner: {"inner": inner, "side": "right"}, ID)
    assert_not_sent(model.model_construct(field=value), model, "too many alternatives")


@pytest.mark.parametrize("options", [{"discriminator": "kind"}, {"union_mode": "left_to_right"}])
def test_a_deep_union_that_pydantic_need_not_search_arrives(options):
    model = recursive_models(**options)
    value = wrapped(95, lambda inner: model(inner=inner))
    assert arrivals(value, model) == (value, value)
    damaged = wrapped(40, lambda inner: {"kind": "first", "inner": inner}, 7)
    assert_not_read({"~model": damaged}, model, "does not fit")


@pytest.mark.ci
@pytest.mark.parametrize("number", [HUGE, "1e-999999999", "9" * 1_000_000], ids=["large", "small", "long"])
def test_a_huge_decimal_is_not_converted(number):
    text = f"~decimal:{number}"
    cases = [(kind, text) for kind in (int, Size, Fraction, pydantic.ByteSize, int | Decimal, int | None)]
    cases += [(kind, [text]) for kind in (list[int], tuple[int, ...], set[int], deque[int], Sequence[int], Count)]
    cases += [(dict[int, str], {text: ""}), (dict[str, int], {"": text}), (Checked, {"number": text})]
    for annotation, packed in [*cases, (Annotated[int, pydantic.AfterValidator(abs)], text)]:
        assert_not_read({"~model": {"field": packed}}, model_with(annotation), "too many digits")
    assert_not_read({"~dataclass": {"number": text}}, Checked, "too many digits")


def test_the_sender_refuses_a_huge_decimal_for_an_int():
    model = model_with(int)
    assert_not_sent(model.model_construct(field=HUGE), model, "too many digits")


def test_long_numbers_count_together():
    model = model_with(list[int])
    assert value_of(PREFIX + b'{"~model":{"field":["~decimal:1e40000"]}}', taking(model)).field == [10**40000]
    assert_not_read({"~model": {"field": ["~decimal:1e40000"] * 1000}}, model, "too many digits")


@pytest.mark.parametrize("annotation", [Decimal, Any, Decimal | int])
def test_a_huge_decimal_that_stays_a_decimal_arrives(annotation):
    value = pydantic.create_model("Holder", field=(annotation, ...), count=(int, 1))(field=HUGE)
    assert arrivals(value, type(value)) == (value, value)


@pytest.mark.parametrize("text", ["1e999999999", "0e999999999", "0." + "9" * 1_000_000], ids=range(3))
def test_huge_text_does_not_become_a_fraction(text):
    assert_not_read({"~model": {"field": text}}, model_with(Fraction), "too many digits")
    assert_not_read({"~model": {"field": f'"{text}"'}}, model_with(pydantic.Json[Fraction]), "too many digits")


def test_a_duration_with_a_million_digits_is_refused():
    assert value_of(PREFIX + b'"~timedelta:0.%b"' % (b"1" * 5000)) == timedelta(microseconds=111_111)
    assert_not_read("~timedelta:0." + "1" * 1_000_000, Any, "too many digits")


@pytest.mark.ci
def test_keys_with_the_same_hash_are_refused():
    ids, texts = [str(UUID(int=number)) for number in COLLIDING], list(map(str, COLLIDING))
    for tag, keys in (("key", texts), ("decimal", texts), ("uuid", ids)):
        assert_not_read({f"~{tag}:{key}": 0 for key in keys}, Any, "same hash")
    assert_not_read({"~dataclass": {"items": [COLLIDING]}}, Page[set[int]], "same hash")
    for annotation, packed in (
        (set, COLLIDING),
        (set[UUID], ids),
        (frozenset[tuple[int]], [[text] for text in texts]),
        (dict[int, int], dict.fromkeys(texts, 0)),
    ):
        assert_not_read({"~model": {"field": packed}}, model_with(annotation), "same hash")
    assert_not_sent(dict.fromkeys(map(Decimal, COLLIDING)), Any, "same hash")


def test_large_sets_and_some_equal_hashes_arrive():
    numbers = {*range(5000), *COLLIDING[:500]}
    model = model_with(set[int])
    for value, annotation in ((Page([numbers]), Page[set[int]]), (model(field=numbers), model)):
        assert arrivals(value, annotation) == (value, value)
    assert value_of(PREFIX + json.dumps({"~model": {"field": [7] * 20_000}}).encode(), taking(model)).field == {7}


@pytest.mark.parametrize("hold", [list, lambda pair: dict(enumerate(pair)), Page, pydantic.RootModel[Any]])
def test_shared_parts_are_not_written_out_without_end(hold):
    assert_not_sent(wrapped(30, lambda inner: hold([inner, inner])), Any, "repeats its shared parts")


def test_shared_parts_arrive_up_to_the_size_of_a_payload():
    value = ["x" * 1000] * 1000
    assert arrivals(value) == (value, value)
    with pytest.raises(ConfigurationError):
        payload_of(taking(Any), [value * 10], {})
