"""The times that an operator types."""

import time
from datetime import UTC, datetime

import pytest

from rmqcluster.base.moments import in_both_zones, parse_moment
from rmqcluster.errors import WrongArgument

NOW = datetime(2026, 7, 1, 22, 30, tzinfo=UTC)  # half past midnight in the operator's zone


@pytest.fixture(autouse=True)
def _central_europe():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.parametrize(
    ("typed", "in_utc"),
    [
        ("00:10", "2026-07-01 22:10"),
        ("23:50", "2026-07-01 21:50"),
        (" 9:05:30 ", "2026-07-01 07:05:30"),
        ("22:10Z", "2026-07-01 22:10"),
        ("22:40 UTC", "2026-06-30 22:40"),
        ("2026-01-05 14:04", "2026-01-05 13:04"),
        ("2026-01-05 14:04:00 UTC", "2026-01-05 14:04"),
        ("2026-10-25T02:30+01:00", "2026-10-25 01:30"),
        ("2026-06-01", "2026-05-31 22:00"),
        ("1h30m", "2026-07-01 21:00"),
        ("2d", "2026-06-29 22:30"),
    ],
)
def test_a_time_without_a_zone_is_the_operators_own_and_never_ahead(typed, in_utc):
    assert parse_moment(typed, NOW) == datetime.fromisoformat(f"{in_utc}Z")


@pytest.mark.parametrize("typed", ["", "30", "25:00", "yesterday", "0001-01-01", "9" * 30 + "h", "14:04 CET"])
def test_what_is_no_time_is_refused_with_examples(typed):
    with pytest.raises(WrongArgument, match="is not a time; write it like 14:04"):
        parse_moment(typed, NOW)


@pytest.mark.parametrize("typed", ["2026-10-25 02:30", "2026-03-29 02:30"])
def test_a_time_that_was_repeated_or_skipped_needs_its_offset(typed):
    with pytest.raises(WrongArgument, match="add its offset from UTC"):
        parse_moment(typed, NOW)


def test_a_time_is_shown_in_both_zones():
    assert in_both_zones(NOW) == "2026-07-02 00:30:00 CEST (2026-07-01 22:30:00 UTC)"
