"""Values that are too large for one global parameter."""

import json
from random import Random

import pytest

from rmqcluster.broker.definitions.large_parameters import joined, update
from rmqcluster.errors import TooLarge


def value_of(size):
    return {"size": size, "bulk": Random(size).randbytes(size).hex()}


def test_a_value_that_fits_is_stored_as_it_is():
    assert update({}, "p", value_of(50_000), ["bulk"]).values == {"p": value_of(50_000)}


def test_the_previous_value_is_readable_until_the_last_write():
    present = {"p_report_part_a0": "another value's"}
    previous = None
    for value in map(value_of, (300_000, 200_000, 100_000, 10)):
        planned = update(present, "p", value, ["bulk"])
        for name, content in planned.values.items():
            assert joined(present, "p") == previous
            assert len(json.dumps(content)) < 128 * 1024
            present[name] = content
        for name in planned.obsolete:
            del present[name]
        assert joined(present, "p") == value
        previous = value
    assert present.keys() == {"p", "p_report_part_a0"}


@pytest.mark.parametrize("part", [None, [], {"text": 1}, {"text": ""}, {"text": "AAAA"}, {"text": "é"}])
def test_a_damaged_part_gives_none_of_the_bulky_fields(part):
    present = {**update({}, "p", value_of(100_000), ["bulk"]).values, "p_part_a1": part}
    assert joined(present, "p") == {"size": 100_000}


def test_what_cannot_be_split_is_refused_with_its_size():
    with pytest.raises(TooLarge, match=r"200,\d+ bytes, and the limit is 122,880"):
        update({}, "p", value_of(100_000), ["size"])
