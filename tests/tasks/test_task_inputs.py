"""Definitions, times and payloads as people write them."""

from contextlib import nullcontext
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace

import click
import pytest

from rmqcluster.cli.durations import Seconds, point_in_time
from rmqcluster.cli.main import run
from rmqcluster.cli.tasks.commands import _payload
from rmqcluster.errors import ConfigurationError, WrongArgument
from rmqcluster.tasks.definition import Definition, read


def now() -> datetime:
    return datetime(2026, 12, 24, 18, 25, tzinfo=UTC)


def test_sizes_durations_and_any_case_are_stored_as_plain_values() -> None:
    text = """[report]\r
        run = "report"
        memory_bytes = "1.5GB"
        wall_seconds = "30s"
        cpu_seconds = "1h30m"
        priority = "HIGH"
        retries = "2"
        processes = 5.0
        schedule = "@daily"
    """
    [found] = read(text)

    assert found == Definition("report", "report", "high", "small", 3 * 2**29, 5400, 30, 5, 2, schedule="0 0 * * *")
    assert type(found.processes) is int


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("memory_bytes = 512", 'from "1MB" to "1PB"'),
        ('memory_bytes = "lots"', 'like "512MB"'),
        ("memory_bytes = 512MB", "line 3.*straight quotes"),
        ('wall_seconds = "31d"', 'to "30d"'),
        ('most_per_minute = "nan"', "from 0 to 1000000"),
        ("retries = 2.5", "whole number"),
        ("retries = " + "9" * 5000, "no TOML"),
        ("retries = " + "[" * 1000, "nested too deeply"),
    ],
    ids=lambda text: text[:24],
)
def test_a_refusal_names_the_file_and_what_is_allowed(line: str, words: str) -> None:
    with pytest.raises(ConfigurationError, match=f"^tasks.toml: .*{words}"):
        read(f'[a]\nrun = "a"\n{line}\n', "tasks.toml")


@pytest.mark.parametrize(
    "text",
    [
        *("2026-12-24T18:30", "2026-12-24 18:30:00", "2026-12-24t18:30z", "2026-12-24 18:30 UTC", "20261224T1830"),
        *("2026-12-24T19:30+01:00", "2026-12-24 9:30 -0900", "2026-12-24T18:30:00.000Z", "+300", "+5m", " +5 min"),
        *("+3e2", "+3E2", "++300", "+3_00", "+ 300", "2026-12-24/18:30", "2026-12-24T19:30:30+01:00:30"),
    ],
)
def test_times(text: str) -> None:
    assert point_in_time(text, now) == datetime(2026, 12, 24, 18, 30, tzinfo=UTC)


@pytest.mark.parametrize(
    "text",
    [
        *("2026-12-24 18.30", "2026-12-24 18,30", "2026-12-24 18:30.5", "2026-12-24 08-10", "2026-12-24+02:00"),
        *("2026-12-24 18:30-19:00", "2026-12-24 6:30 pm", "01/02/2026", "18:30", "2026-02-30", "+nan", "+inf", "5m"),
        "+999999999999d",
    ],
)
def test_what_could_be_another_time_is_refused(text: str) -> None:
    with pytest.raises(WrongArgument, match="2026-12-24T18:30"):
        point_in_time(text, now)


def test_submit_takes_any_number_of_seconds_from_now(monkeypatch: pytest.MonkeyPatch, tmp_path) -> None:
    monkeypatch.chdir(tmp_path)
    given = {}
    client = SimpleNamespace(now=now, submit=lambda *_, **options: given.update(options) or "id")
    monkeypatch.setattr("rmqcluster.cli.tasks.commands.opened", lambda _: nullcontext(client))

    assert run(["task", "submit", "report", "--not-before", "+-60", "--deadline", "+1e3"]) == 0
    assert [(given[name] - now()).total_seconds() for name in ("not_before", "deadline")] == [-60, 1000]


def test_options_in_seconds_take_durations() -> None:
    kind = Seconds(0, 3600)
    assert [kind.convert(one, None, None) for one in ("90", "1m30s", "9e1", "9E1", 90.0)] == [90] * 5
    for wrong in ("2h", "soon", "nan", "-1"):
        with pytest.raises(click.BadParameter):
            kind.convert(wrong, None, None)


def test_a_payload_is_read_as_it_is_and_only_up_to_its_limit(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"\xef\xbb\xbf\r\n")
    assert _payload(f"@{tmp_path}/file") == b"\xef\xbb\xbf\r\n"
    with pytest.raises(ConfigurationError, match="larger than 1 MiB"):
        _payload("@/dev/zero")
