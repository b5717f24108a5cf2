"""What arguments and results become on their way. Annotations are text here, as in many applications."""

from __future__ import annotations

import json
import subprocess
import sys
from collections import Counter
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from types import ModuleType

import pydantic
import pytest

from rmqcluster.tasks.modules import tables_of
from rmqcluster.tasks.protocol.functions import payload_of, task
from rmqcluster.tasks.protocol.values import (
    EXACT_PREFIX,
    PREFIX,
    UnfitValue,
    arguments_of,
    as_plain_json,
    is_extended,
    result_of,
    value_of,
)
from tests.tasks.values_rig import (
    ID,
    NEW_YORK,
    Address,
    Color,
    Customer,
    Doubling,
    Line,
    Login,
    Order,
    Page,
    Right,
    Row,
    Size,
    Status,
    arrivals,
    taking,
)


@pytest.mark.parametrize(
    "value",
    [
        *(ID, Decimal("1.50"), Decimal("-1E+30"), Decimal("NaN"), b"", bytes(range(256)), date(2026, 1, 2), date.min),
        *(datetime.min, datetime(2026, 1, 2, 3, 4, 5, 6, UTC), time(1, 2), time(1, tzinfo=NEW_YORK)),  # noqa: DTZ901
        datetime(2026, 11, 1, 1, 30, tzinfo=NEW_YORK, fold=1),
        datetime(2026, 1, 1, tzinfo=timezone(timedelta(hours=5, minutes=45))),
        *(timedelta(0), timedelta(microseconds=-1), timedelta.max, timedelta.min),
        {ID: [{date.max: b"x"}], "~uuid:1": "~uuid:1", "~dataclass": "~~", "": "\udc80"},
        *({7: 3}, {1: "a", "1": "b"}, (1, [(2.5, None)]), bytearray(b"a"), {"~tuple": [()]}),
    ],
    ids=lambda value: type(value).__name__,
)
def test_these_types_arrive_as_they_were_sent(value):
    assert [repr(arrived) for arrived in arrivals(value)] == [repr(value)] * 2


@pytest.mark.parametrize(
    ("value", "annotation"),
    [
        ([1, [2.5, None]], "tuple[int, Any]"),
        ({"1": True, "null": "é"}, "dict[int, Any]"),
        ({"price": 1}, "Line"),
        (["new", "~odd", 2], "list[Status | Size]"),
        (str(ID), "UUID"),
        ([f"~uuid:{ID}", {"~dataclass": {"price": 1}}, PREFIX.decode()], "list[Line]"),
    ],
)
def test_what_json_carries_is_json_whatever_its_annotation_and_its_neighbours(value, annotation):
    function, text = taking(annotation), json.dumps(value, separators=(",", ":"))
    assert payload_of(function, [value], {}) == f'{{"value":{text}}}'.encode()
    assert result_of(function, value) == text.encode()
    beside_an_id = arguments_of(function, payload_of(function, [value, ID], {}))[1]["value"]
    assert {repr(arrived) for arrived in (*arrivals(value, annotation), beside_an_id)} == {repr(json.loads(text))}


def test_earlier_releases_cannot_read_the_extended_form():
    """Their workers and clients parse it as JSON."""
    for data in (payload_of(taking("UUID"), [ID], {}), result_of(taking("UUID"), ID)):
        assert is_extended(data)
        with pytest.raises(json.JSONDecodeError):
            json.loads(data)


LINE = Line(Decimal("9.90"))
CUSTOMER = Customer(fullName="Ada", addresses=[Address(site="https://example.org/"), Address(city="Rome")], more=ID)


@pytest.mark.parametrize(
    ("value", "annotation"),
    [
        (list(Color), "list[Color]"),
        ({Size.M: Status.ODD}, "dict[Size, Status]"),
        (Row(LINE), "Row"),
        (Page([(1, {2})]), "Page"),
        (Order([LINE], {}, {}), "Order"),
        (Right.READ | Right.WRITE, "Right | None"),
        ({Color.RED: [LINE]}, "dict[Color, list[Line]]"),
        (Order((LINE,), {Size.M: {"a"}}, {3: ID}, Order((), {}, {})), "Annotated[Order, 'note']"),
        ([LINE, Page([])], "list[Page | Line]"),
        (Page([LINE]), "Page[Line]"),
        (Page([Row(LINE)]), "Page[Row]"),
        ({"line": LINE}, "Entry"),
        (Page([Address(city="Rome")]), "Page[Address]"),
        (pydantic.RootModel[list[int]]([1]), "pydantic.RootModel[list[int]]"),
    ],
)
def test_objects_follow_annotations(value, annotation):
    assert [repr(arrived) for arrived in arrivals(value, annotation)] == [repr(value)] * 2


def test_a_model_keeps_its_values_and_which_of_them_were_set():
    for arrived in arrivals(CUSTOMER, "Address | Customer"):
        assert arrived == CUSTOMER
        assert arrived.model_dump(exclude_unset=True) == CUSTOMER.model_dump(exclude_unset=True)
    assert b"Customer" not in result_of(taking("Customer"), CUSTOMER)


def test_without_the_function_a_result_has_dicts_and_values():
    result = result_of(taking("tuple[Line, Color]"), (LINE, Color.RED))
    assert value_of(result) == ({"price": Decimal("9.90"), "status": "~odd"}, "red")
    assert as_plain_json(result) == b'[{"price":"9.90","status":"~odd"},"red"]'
    assert as_plain_json(PREFIX + b"of a program") == PREFIX + b"of a program"


def nested(levels, value):
    for _ in range(levels):
        value = [value]
    return value


CIRCLE = [ID]
CIRCLE.append(CIRCLE)


class LastValues(dict):
    """Like Django's QueryDict, it shows less than it holds."""

    def items(self):
        return [(key, values[-1]) for key, values in super().items()]


@pytest.mark.parametrize(
    ("value", "annotation", "base"),
    [(Status.NEW, "str", str), (Size.M, "Any", int), (Counter("a"), "Any", dict), (Row(LINE), "tuple[Line]", tuple)],
)
def test_a_subclass_that_no_annotation_names_arrives_equal_as_its_base(value, annotation, base):
    assert [(arrived, type(arrived)) for arrived in arrivals(value, annotation)] == [(value, base)] * 2


def test_such_a_subclass_still_travels_as_plain_json():
    assert payload_of(taking("str"), [Status.NEW], {}) == payload_of(taking("str"), ["new"], {})


@pytest.mark.parametrize(
    ("value", "annotation", "words"),
    [
        (LINE, "Any", "has a dataclass where its annotation has none"),
        (LINE, "Fraction", "must be imported at run time"),
        (Color.RED, "Line", "has an enum where"),
        (Page([Counter("a")]), "Page", "would arrive as dict, not Counter; convert it to dict"),
        (LastValues(a=[1, 2]), "Any", "would arrive as dict, not LastValues"),
        ("\ud83d" + "\ude00", "Any", "would arrive with another value"),
        (Color.RED, "Right", "'red' is no value of Right"),
        (LINE, "Order", "it is no Order"),
        (LINE, "Twin | Line", "would arrive as Twin, not Line"),
        (Doubling(1), "Doubling", "Doubling.amount would arrive with another value"),
        (Login(password="canary"), "Login", "Login.password would arrive with another value"),
        ([ID, {1}], "Any", "type set cannot be sent"),
        ({(1, 2): 3}, "Any", "a tuple cannot be the key"),
        ([ID, float("nan")], "Any", "is not JSON"),
        (nested(101, 1), "Any", "nested too deeply"),
        (nested(101, ID), "Any", "nested too deeply"),
        (nested(5000, 1), "Any", "nested too deeply"),
        (CIRCLE, "Any", "contains itself"),
    ],
    ids=lambda given: given if isinstance(given, str) else "",
)
def test_the_sender_refuses_what_would_not_arrive(value, annotation, words):
    function = taking(annotation)
    for send in (lambda: payload_of(function, [value], {}), lambda: result_of(function, value)):
        with pytest.raises(UnfitValue, match=words) as refused:
            send()
        assert "of function()" in str(refused.value)
        assert "canary" not in str(refused.value)


@pytest.mark.parametrize(
    "text",
    [
        *('"~"', '"~pickle:x"', '"~uuid:7"', '"~decimal:x"', '"~bytes:*"', '"~datetime:2026-01-01T00:00[../x]"'),
        *('"~timedelta:1e999999999"', '"~timedelta:NaN"', '"~enum:["', '{"~key:[]":1}', '{"~dataclass":7}', "{"),
        *('{"~dataclass":{"price":1,"__class__":2}}', '{"~model":{},"~unset":7}', '{"~model":{"city":[]}}'),
    ],
)
def test_a_damaged_payload_is_refused(text):
    with pytest.raises(UnfitValue, match=r"of function\(\)"):
        arguments_of(taking("Line | Address | Color"), PREFIX + f"[{text}]".encode())


@pytest.mark.parametrize("text", ['{"~tuple":7}', '{"~set":[[]]}', '{"~namedtuple":[]}', '"~bytearray:*"'])
def test_a_damaged_payload_in_the_exact_form_is_refused(text):
    with pytest.raises(UnfitValue, match=r"of function\(\)"):
        arguments_of(taking("Row"), EXACT_PREFIX + f"[{text}]".encode())


def test_a_model_may_have_a_default_of_another_type_but_no_private_state():
    class Account(pydantic.BaseModel):
        balance: float = 0
        _token: str = ""

    account = Account()
    assert arrivals(account, Account) == (account, account)
    account._token = "set later"
    with pytest.raises(UnfitValue, match="would arrive with another value"):
        arrivals(account, Account)


def test_a_time_in_an_unknown_zone_keeps_its_instant():
    assert value_of(PREFIX + b'"~datetime:2026-01-01T01:00+01:00[Mars/Base]"') == datetime(2026, 1, 1, tzinfo=UTC)


def test_a_schedule_may_have_such_arguments(monkeypatch):
    monkeypatch.setitem(sys.modules, "scheduled", ModuleType("scheduled"))
    job = sys.modules["scheduled"].job = task(schedule="@daily", payload={"annotation": ID})(taking)
    assert arguments_of(job, tables_of(["scheduled"])["taking"]["payload"].encode()) == ([], {"annotation": ID})


def test_no_library_is_imported_for_it():
    told = "import sys, rmqcluster.tasks.protocol.functions; print(*sys.modules)"
    loaded = subprocess.run([sys.executable, "-c", told], capture_output=True, text=True, check=True).stdout.split()
    assert "rmqcluster.tasks.protocol.values" in loaded
    assert {"pydantic", "psycopg"}.isdisjoint(loaded)
