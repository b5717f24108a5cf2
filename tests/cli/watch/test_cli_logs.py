"""Logs of several members as one."""

import io

import pytest

from rmqcluster.cli.demo.logs import Source, merged
from tests.cli.cli_bench import Run

A = b"""\
2026-01-31T03:00:01.100Z rmqcluster booting [610] the broker boots
2026-01-31 04:00:03.000000+01:00 [info] <0.1.0> starting
  ##  RabbitMQ
2026-01-31 04:00:05.000000+01:00 [warning] <0.1.0> late
2026-01-31 04:00:0"""
B = b"""\
2026-01-31T03:00:02.000Z rmqcluster waiting for a
2026-01-31T03:00:04.000Z rmqcluster joining a
"""


def texts(sources: list[Source], level: str = "info") -> list[str]:
    return [f"{line.member} {line.text.split()[-1]}" for line in merged(sources, level)]


def test_lines_are_in_the_order_of_time() -> None:
    """Whatever the zones of their clocks; a line without a time stays with the one before, half a line waits."""
    file = io.BytesIO(A)
    sources = [Source("a", file), Source("b", io.BytesIO(B))]

    assert texts(sources) == ["a boots", "b a", "a starting", "a RabbitMQ", "b a", "a late"]
    assert texts(sources) == []
    at = file.tell()
    file.seek(0, io.SEEK_END)
    file.write(b"6.000000+01:00 [error] <0.1.0> whole\n")
    file.seek(at)
    assert texts(sources) == ["a whole"]


def test_a_level_hides_what_brokers_say_all_day() -> None:
    """What a supervisor writes is always told."""
    assert texts([Source("a", io.BytesIO(A))], "warning") == ["a boots", "a late"]


@pytest.mark.usefixtures("bare")
def test_logs_that_are_elsewhere(run: Run) -> None:
    """On plain hosts, the journal has them."""
    code, _, said = run("logs", "--follow", "--lines", "5")

    assert code == 1
    assert said.endswith("journalctl -u rmqcluster --lines 5 --follow\n")
