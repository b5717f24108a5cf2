"""Patterns that list queues by name."""

import random
import re
from hashlib import sha256

import pytest

from rmqcluster.broker.definitions.name_patterns import exactly, fits, listed_in, respared, sparing

ODD = ["", "a", "ab", "a.b", "a|b", "a\n", "ü", "üb", r")(?![\s\S]))[\s\S]*?(?:", "\\"]
ODD += ["b" * length for length in range(1, 255)]


@pytest.mark.parametrize("count", [1, 20, 200])
def test_sparing_leaves_out_exactly_the_names(count):
    names = set(random.Random(count).sample(ODD, count))
    pattern = sparing("a|b|^$", names)

    assert {name for name in ODD if re.search(pattern, name)} == {n for n in ODD if re.search("a|b|^$", n)} - names
    assert respared(pattern, "c") == sparing("c", names)


def test_a_pattern_that_spares_nothing_is_its_own():
    assert respared("^(?!a)b", "^(?!x)y") == sparing("^(?!x)y", []) == "^(?!x)y"


def test_the_names_of_a_list_can_be_read_back():
    assert all(listed_in(pattern) == names for pattern, names in exactly(ODD[1:]))
    assert listed_in("^(?:a.b)") is listed_in(".*") is None


def test_thousands_of_related_names_fit_and_unrelated_ones_do_not():
    assert fits(sparing(".*", [f"billing.invoices.customer-{number:06}.retry" for number in range(2000)]))
    assert not fits(sparing(".*", [sha256(b"%d" % number).hexdigest() for number in range(1000)]))


def test_later_releases_accept_only_short_patterns():
    pattern = sparing(".*", [sha256(b"%d" % number).hexdigest() for number in range(20)])
    assert (fits(pattern, "4.2.5"), fits(pattern, "4.3.5")) == (True, False)


def test_any_names_can_be_listed_in_patterns_that_fit():
    names = [(sha256(b"%d" % number).hexdigest() + "." * 255)[:255] for number in range(250)]
    patterns = list(exactly(names))

    assert all(fits(pattern, "4.3.5") for pattern, _ in patterns)
    assert sorted(name for pattern, _ in patterns for name in names if re.search(pattern, name)) == sorted(names)
