"""A check of `doctor` that hangs holds nothing else back."""

import threading
from collections.abc import Iterator

import pytest

from rmqcluster.errors import ConfigurationError
from rmqcluster.operate import doctor_run
from rmqcluster.operate.doctor_checks import Finding, Level
from rmqcluster.operate.doctor_run import as_they_come
from tests.support.common import ENDLESS_SECONDS, PATIENCE_SECONDS

EARLY, LATE, OTHER = (Finding(about, Level.OK, "") for about in ("early", "late", "other"))


@pytest.fixture
def release(monkeypatch: pytest.MonkeyPatch) -> Iterator[threading.Event]:
    monkeypatch.setattr(doctor_run, "HEAD_START_SECONDS", 0.0)
    event = threading.Event()
    yield event
    event.set()


def hanging(release: threading.Event) -> Iterator[Finding]:
    yield EARLY
    release.wait(ENDLESS_SECONDS)
    yield LATE


def test_findings_come_while_a_check_hangs(release: threading.Event) -> None:
    findings = as_they_come({"slow": lambda: hanging(release), "quick": lambda: [OTHER]}, lambda: PATIENCE_SECONDS)

    assert {next(findings), next(findings)} == {EARLY, OTHER}
    release.set()
    assert list(findings) == [LATE]


def test_a_check_that_outlasts_the_deadline_fails(release: threading.Event) -> None:
    *_, last = as_they_come({"slow": lambda: hanging(release)}, lambda: 0.01)

    assert (last.about, last.level) == ("slow", Level.WRONG)


def test_the_error_of_a_check_is_raised() -> None:
    def refuse() -> list[Finding]:
        raise ConfigurationError("no such file")

    with pytest.raises(ConfigurationError, match="no such file"):
        list(as_they_come({"files": refuse}, lambda: PATIENCE_SECONDS))
