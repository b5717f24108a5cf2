"""On a RabbitMQ that is newer than the tables, `status` and `doctor` say what is off."""

import pytest

from rmqcluster.cluster.core.versions import NEWEST, can_run_janitor
from rmqcluster.cluster.status.model import Verdict
from rmqcluster.cluster.status.text import status_text
from rmqcluster.errors import OperationRefused
from rmqcluster.operate import doctor_checks
from rmqcluster.operate.backup.connection import require_series
from tests.support.builders.status_builder import A, B, C, said, status, store

KNOWN = f"{NEWEST[0]}.{NEWEST[1]}.9"
NEWER = f"{NEWEST[0]}.{NEWEST[1] + 1}.0"


def status_on(*versions):
    return status(store({node: said(node, version=version) for node, version in zip((A, B, C), versions, strict=True)}))


@pytest.mark.parametrize("versions", [(NEWER, NEWER, NEWER), (KNOWN, KNOWN, NEWER)])
def test_what_is_off_is_a_warning_and_degrades_nothing(versions):
    reading = status_on(*versions)
    [(warning, remedy)] = reading.warning_notes
    [finding] = [finding for finding in doctor_checks.cluster(reading) if finding.level is not doctor_checks.Level.OK]

    assert not can_run_janitor(NEWER)
    assert reading.verdict is Verdict.HEALTHY
    assert "OFF: removing a lost member's temporary queues" in warning
    assert warning.endswith("converting queues")
    assert warning in status_text(reading)
    assert (finding.level, f"WARN {finding.found}", finding.fix) == (doctor_checks.Level.WARN, warning, remedy)


def test_the_warning_names_backups_of_messages_from_the_first_series_that_refuses_them():
    require_series(KNOWN)
    with pytest.raises(OperationRefused):
        require_series(NEWER)
    [(warning, _)] = status_on(NEWER, NEWER, NEWER).warning_notes

    assert "backing up and restoring messages" in warning


@pytest.mark.parametrize("version", [KNOWN, "3.13.7", "tanzu+nightly", None])
def test_no_other_version_is_called_newer(version):
    assert status_on(version, version, version).warning_notes == ()
