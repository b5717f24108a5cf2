"""Random arguments and results arrive equal and with their types, or their sender refuses them."""
# ruff: noqa: F811 - fixtures

import os
import struct
from collections import Counter, OrderedDict, defaultdict
from dataclasses import dataclass, fields, is_dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from random import Random
from typing import Any, NamedTuple
from uuid import UUID

import pydantic
import pytest

from rmqcluster.errors import OperationRefused
from rmqcluster.tasks import task
from rmqcluster.tasks.definition import of_tables
from rmqcluster.tasks.protocol.extended import as_base_types
from rmqcluster.tasks.protocol.functions import payload_of, tables
from rmqcluster.tasks.protocol.values import UnfitValue, arguments_of, result_of, value_of
from tests.support import releases
from tests.support.application_rig import filled, finish, server, tasks  # noqa: F401
from tests.tasks.values_rig import NEW_YORK, Color, Size, Status


class Pair(NamedTuple):
    left: "Value"
    right: "Value"


@dataclass
class Box:
    anything: "Value"
    numbers: tuple[int, ...] | set[int] = ()


class Parcel(pydantic.BaseModel):
    anything: Any


Value = Color | Size | Status | Pair | Box | Parcel | list[Any] | str | int
ITEM = Color | Size | Status | Pair | Box | Parcel


@task
def echo(value: ITEM | list[ITEM] | dict[ITEM, ITEM]) -> ITEM | list[ITEM] | dict[ITEM, ITEM]:
    return value


def subclass(base):
    return type(f"My{base.__name__}", (base,), {})


TEXTS = (
    *("", "1", "true", "null", "1.0", "é", "\U0001f600", "\0", "\\u0000", "\ud83d", "\ude00", '"', "\n"),
    *("~", "~~", "~tuple", "~key:1", "~enum:1", "~dataclass", "~model", "~unset", "~bytes:", "rmqcluster-values/2 "),
)
KEYS = (
    *(*TEXTS, None, True, False, 0, 1, -1, 2**53 + 1, -(10**400), 0.0, -0.0, 1.0, 0.1, 1e308, 5e-324, 1e22),
    *(UUID(int=7), Decimal("1.50"), Decimal("-0"), b"", b"\0\xff", date.min, time(1, tzinfo=UTC), timedelta.min),
    datetime(2026, 11, 1, 1, 30, tzinfo=NEW_YORK, fold=1),
    datetime(2026, 1, 1, tzinfo=timezone(timedelta(minutes=-345))),
)
# These may be refused.
ODD_KEYS = (
    *(*Color, *Size, *Status, float("nan"), float("inf"), "\ud83d" + "\ude00", 10**5000, (1, 2), frozenset([1])),
    *(subclass(str)("a"), subclass(int)(1), subclass(float)(1), subclass(bytes)(b"a"), subclass(Decimal)(1)),
    *(subclass(UUID)(int=7), subclass(date)(2026, 1, 1), memoryview(b"a")),
    datetime(2026, 1, 1, tzinfo=timezone(timedelta(microseconds=1))),
)
ODD_MAPPINGS = (OrderedDict, Counter, lambda items: defaultdict(list, items))


def random_value(random, *, is_odd, depth=0):
    """Without `is_odd`, only what has to be accepted."""

    def key():
        return random.choice(ODD_KEYS if is_odd and random.random() < 0.15 else KEYS)

    def part():
        return random_value(random, is_odd=is_odd, depth=depth + 1)

    def parts():
        return [part() for _ in range(random.randrange(4))]

    def number():
        [drawn] = struct.unpack("d", random.randbytes(8))
        return drawn if drawn - drawn == 0 else 0.0

    makers = [key, key, number, lambda: bytearray(b"a"), lambda: "a".join(random.choices(TEXTS, k=2))]
    if depth < 3:
        makers += [parts, lambda: tuple(parts()), lambda: {key(): item for item in parts()}] * 2
    if depth < 3 and is_odd:
        makers += [
            lambda: Pair(part(), part()),
            lambda: Box(part(), random.choice([list, tuple, set, frozenset])([1, 2])),
            lambda: Parcel(anything=random_value(random, is_odd=False, depth=depth + 1)),
            lambda: random.choice(ODD_MAPPINGS)({key(): 1}),
            lambda: subclass(random.choice([list, tuple]))(parts()),
        ]
    return random.choice(makers)()


def described(value):
    """Tells apart what `==` does not, like 1 and True, or 0.0 and -0.0."""
    if isinstance(value, dict):
        content = [(described(key), described(item)) for key, item in value.items()]
    elif isinstance(value, list | tuple):
        content = [described(item) for item in value]
    elif is_dataclass(value):
        content = [described(getattr(value, field.name)) for field in fields(value)]
    else:
        content = described(value.anything) if isinstance(value, Parcel) else ascii(value)
    return type(value), content


def samples(count, *, is_odd):
    return ((seed, random_value(Random(seed), is_odd=is_odd)) for seed in range(count))


def assert_same(arrived, sent, seed):
    assert described(arrived) in (described(sent), described(as_base_types(sent))), f"seed {seed}"
    assert arrived == sent, f"seed {seed}"


def as_argument(value):
    payload = payload_of(echo, [value], {})
    return lambda: arguments_of(echo, payload)[1]["value"]


def as_result(value):
    result = result_of(echo, value)
    return lambda: value_of(result, echo)


@pytest.mark.parametrize("send", [as_argument, as_result])
def test_the_supported_types_arrive_unchanged(send):
    for seed, value in samples(1000, is_odd=False):
        assert described(send(value)()) == described(value), f"seed {seed}"


@pytest.mark.parametrize("send", [as_argument, as_result])
def test_any_value_arrives_unchanged_or_its_sender_refuses_it(send):
    outcomes = Counter()
    for seed, value in samples(3000, is_odd=True):
        try:
            receive = send(value)
        except UnfitValue:
            outcomes["refused"] += 1
        else:
            outcomes["arrived"] += 1
            assert_same(receive(), value, seed)
    assert min(outcomes["refused"], outcomes["arrived"]) > 300


@pytest.fixture
def echoing(tasks):
    tasks.apply(of_tables(tables([echo])))
    return tasks


def test_values_pass_through_postgresql_unchanged(filled, echoing):
    for seed, value in (*samples(60, is_odd=False), *samples(60, is_odd=True)):
        try:
            submitted = echoing.submit(echo, value)
        except UnfitValue:
            continue
        [row] = echoing.rows("select payload from task where id = %s", [submitted])
        finish(filled, [submitted], result=result_of(echo, echo(**arguments_of(echo, row["payload"])[1])))
        assert_same(echoing.result(submitted, 0), value, seed)


@pytest.mark.parametrize(("first", "second"), [([1], (1,)), ({"7": 3}, {7: 3}), (1, Size.S)])
def test_a_key_tells_such_arguments_apart(echoing, first, second):
    echoing.submit(echo, first, key="k")
    with pytest.raises(OperationRefused, match="with another payload"):
        echoing.submit(echo, second, key="k")


OLD_VALUES = """[(1, 2), {7: 3, None: 1, 0.5: 2}, [Status.ODD, Size.M], ("~a", UUID(int=7), bytearray(b"a"), {1: 2})]"""
OLD_APPLICATION = f"""
import sys
from enum import IntEnum, StrEnum
from uuid import UUID
from rmqcluster.tasks import Tasks, task

Size, Status = IntEnum("Size", "S M"), StrEnum("Status", {{"ODD": "~odd"}})
def echo(value): ...
echo.__module__ = {__name__!r}
with Tasks(sys.argv[1]) as tasks:
    ids = [tasks.submit(task(echo), value, key=str(place)) for place, value in enumerate({OLD_VALUES})]
    print(tasks.gather(ids, 0) if sys.argv[2:] else " ".join(ids))
"""


@pytest.mark.ci
def test_the_stored_tasks_of_0_18_keep_their_keys_and_get_results_that_it_reads(filled, echoing, tmp_path):
    release = releases.unpack(releases.RELEASE_0_18, tmp_path)
    ids = releases.python(release, os.environ, "-c", OLD_APPLICATION, filled.url).split()
    values = [(1, 2), {7: 3, None: 1, 0.5: 2}, [Status.ODD, Size.M], ("~a", UUID(int=7), bytearray(b"a"), {1: 2})]

    assert [echoing.submit(echo, value, key=str(place)) for place, value in enumerate(values)] == ids
    with pytest.raises(OperationRefused, match="with another payload"):
        echoing.submit(echo, (1, 3), key="0")

    as_before = [[1, 2], {"7": 3, "null": 1, "0.5": 2}, ["~odd", 2], ["~a", UUID(int=7), b"a", {"1": 2}]]
    payloads = [row["payload"] for row in echoing.rows("select payload from task order by number")]
    assert [arguments_of(echo, payload)[1]["value"] for payload in payloads] == as_before
    for submitted, value in zip(ids, values, strict=True):
        finish(filled, [submitted], result=result_of(echo, value, submitted))
    assert releases.python(release, os.environ, "-c", OLD_APPLICATION, filled.url, "read").strip() == str(as_before)
