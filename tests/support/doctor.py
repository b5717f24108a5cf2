"""What `doctor` has to say of a new cluster of any kind."""

from collections.abc import Callable

from rmqcluster.base.retry import Retry
from tests.support.common import PATIENCE_SECONDS


def assert_nothing_is_unknown(doctor: Callable[[], str]) -> None:
    """Run `doctor` until it has made every check. Some need the members' first measurements."""
    text = Retry(PATIENCE_SECONDS, 2.0).until(doctor, lambda output: "UNKNOWN" not in output)
    assert "UNKNOWN" not in text, text
    assert "connection limits" in text, text
