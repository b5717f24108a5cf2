"""Descriptors that are left when all are used up."""

import os
import resource
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress

import pytest

from rmqcluster.base.process import reserve as descriptors
from rmqcluster.base.process.reserve import Reserve, shortage_in_words


@pytest.fixture
def reserve() -> Iterator[Reserve]:
    """Two portions of five, in a process that has used up all others."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(256, soft), hard))
    made, used = Reserve(5, portions=2), list[int]()
    try:
        while True:
            used.append(os.dup(0))
    except OSError:
        yield made
    finally:
        made.close()
        for one in used:
            os.close(one)
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def test_a_program_can_be_started_with_the_reserve(reserve: Reserve) -> None:
    """Lent repeatedly, and only for that time; the cause is named."""
    for _ in range(2):
        with reserve.lent() as is_short:
            assert subprocess.run(["true"], check=True).returncode == 0
            assert "256 file descriptors are used up, most by" in shortage_in_words()
        assert is_short
        with pytest.raises(OSError, match="Too many open files"):
            os.dup(0)


def test_too_few_are_as_bad_as_none(reserve: Reserve) -> None:
    """One that is free by chance starts no program."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft + 1, hard))
    with reserve.lent() as is_short:
        assert subprocess.run(["true"], check=True).returncode == 0
    assert is_short


def test_one_reserve_does_not_keep_what_another_has_lent(reserve: Reserve) -> None:
    """Else each connection would cost the health check a descriptor, until it had none."""
    with closing(Reserve(16)) as empty:
        for _ in range(12):
            with reserve.lent():
                connection = os.dup(0)
            os.close(connection)
            with empty.lent():
                pass


def test_a_leak_gets_only_the_portion_that_is_lent(reserve: Reserve) -> None:
    """The next step has another one."""
    with ExitStack() as leaked:
        with reserve.lent(), suppress(OSError):
            while True:
                leaked.callback(os.close, os.dup(0))
        with reserve.lent():
            assert subprocess.run(["true"], check=True).returncode == 0


def test_a_step_is_taken_when_the_reserve_is_used_up_too(reserve: Reserve) -> None:
    """It may need no descriptor, though finding out who has them does."""
    with closing(Reserve(1)) as empty, empty.lent():
        assert "256 file descriptors are used up: raise" in shortage_in_words()


def test_nothing_is_lent_while_there_are_others() -> None:
    reserve = Reserve(5)
    with reserve.lent() as is_short:
        assert not is_short
    reserve.close()


@pytest.mark.parametrize(
    ("limits", "raised", "said"),
    [
        ((1024, 524_288), 65_536, ""),  # what an engine gives that sets nothing
        ((1024, 20_000), 20_000, ""),
        ((100_000, 100_000), 100_000, ""),  # never lowered
        ((1024, 2048), 2048, "only 2048 file descriptors"),
    ],
)
def test_the_limit_is_raised_as_far_as_it_may(
    monkeypatch: pytest.MonkeyPatch, limits: tuple[int, int], raised: int, said: str
) -> None:
    """To what RabbitMQ advises; a warning only where too few are allowed."""
    found: list[tuple[int, int]] = []
    monkeypatch.setattr(descriptors.resource, "getrlimit", lambda _: limits)
    monkeypatch.setattr(descriptors.resource, "setrlimit", lambda _, wanted: found.append(wanted))
    warnings = descriptors.raise_limit()

    assert found == [(raised, limits[1])]
    assert said in "".join(warnings)
    assert bool(warnings) is bool(said)
