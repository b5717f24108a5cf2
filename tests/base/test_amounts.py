"""Counts and sizes in words."""

import pytest

from rmqcluster.base.amounts import and_more, mebibytes, plural, quantity, size_in_words


@pytest.mark.parametrize(
    ("count", "words"), [(0, "0 queues"), (1, "1 queue"), (1.4, "1 queue"), (1.6, "2 queues"), (1200, "1,200 queues")]
)
def test_a_noun_agrees_with_the_count_that_is_shown(count, words):
    assert quantity(count, "queue") == words


def test_a_count_that_is_a_word_takes_the_plural():
    assert plural("any", "row") == "rows"


def test_a_list_says_how_many_more_there_are_only_if_there_are_any():
    assert [and_more(count) for count in (-3, 0, 2)] == ["", "", " and 2 more"]


def test_sizes():
    assert [size_in_words(size) for size in (1023, 1536 * 2**20, 2**50)] == ["1023 B", "1.5 GiB", "1024.0 TiB"]
    assert [mebibytes(1536 * 2**20), mebibytes(2**19, 1)] == ["1,536 MiB", "0.5 MiB"]
