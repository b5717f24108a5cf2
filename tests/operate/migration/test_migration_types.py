"""The types of arguments, which the source's JSON leaves out."""

import base64

import pytest

from rmqcluster.operate.migration.erlang_hash import phash2
from tests.operate.migration.plan_builder import binding, named, plan, queue

# Each as RabbitMQ holds it, with what `erlang:phash2/2` says of it, as JSON, and on the wire.
VOID = [(b"a", "void", "undefined")], 972185960, {"a": "undefined"}, b"\1aV"
NUMBERS = [(b"", "long", -5), (b"twelve bytes and more", "long", -(2**40)), (b"n", "timestamp", 2**64 - 1)]
NUMBERS += [(b"e", "long", 2**27), (b"f", "long", -(2**27))]
NESTED = [(b"a", "double", 0.1), (b"d", "decimal", (2, 1990)), (b"t", "table", [])]
NESTED += [(b"u", "array", [("bool", "true"), ("unsignedshort", 7)])]


def bound(table, arguments):
    key = base64.urlsafe_b64encode(phash2(table).to_bytes(4)).decode().rstrip("=")
    return binding("amq.match", "work") | {"arguments": arguments, "properties_key": f"%23~{key}"}


@pytest.mark.parametrize(("term", "erlangs"), [VOID[:2], (NUMBERS, 3775538094), (NESTED, 448316563)])
def test_the_hash_is_erlangs(term, erlangs):
    assert phash2(term) == erlangs


@pytest.mark.parametrize(
    ("table", "arguments", "wire"),
    [
        (VOID[0], *VOID[2:]),
        ([(b"a", "longstr", b"undefined")], {"a": "undefined"}, None),
        ([(b"a", "signedint", 1), (b"b", "timestamp", 2)], {"b": 2, "a": 1}, b"\1aI\0\0\0\1\1bT" + (2).to_bytes(8)),
        ([(b"a", "binary", b"\xff")], {"a": "Not UTF-8, base64 is: /w=="}, b"\1ax\0\0\0\1\xff"),
        ([(b"a", "decimal", (2, 1990))], {"a": 2.199}, b"\1aD\2" + (1990).to_bytes(4)),
        ([(b"a", "float", 0.5)], {"a": 0.5}, b"\1af\x3f\0\0\0"),
        (
            [(b"a", "table", [(b"z", "byte", 1), (b"y", "array", [("void", "undefined")])])],
            {"a": {"y": ["undefined"], "z": 1}},
            b"\1aF\0\0\0\x0c\1zb\1\1yA\0\0\0\1V",
        ),
    ],
)
def test_a_binding_gets_the_types_that_have_its_hash(table, arguments, wire):
    planned = plan(queue("work"), bindings=[bound(table, arguments)])

    assert [row.get("table") for row in planned.additions["bindings"]] == [wire and wire.hex()]
    assert named(planned, "arguments") == set()


def test_a_binding_that_only_looks_the_same_is_not_taken_for_it():
    void, text = bound(VOID[0], VOID[2]), bound([(b"a", "longstr", b"undefined")], VOID[2])

    def added(here):
        return len(plan(queue("work"), bindings=[void], here={"bindings": [here]}).additions["bindings"])

    assert (added(text), added(void)) == (1, 0)
    assert "bindings" not in plan(queue("work"), bindings=[void]).as_file()


def test_types_that_cannot_be_found_are_named_by_queue():
    queues = queue("work"), queue("odd", arguments={"mine": "undefined"}), queue("plain", arguments={"x-expires": 9})

    planned = plan(*queues, bindings=[bound(NUMBERS, VOID[2])])

    assert named(planned, "arguments") == {"work", "odd"}
