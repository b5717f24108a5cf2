"""A cluster older than 0.19.0 is refused before anything changes, with the way to update it."""

import pytest

from rmqcluster import __version__
from rmqcluster.base.hosting import Hosting
from rmqcluster.cli import jobs, session
from rmqcluster.deploy import releases
from rmqcluster.errors import OperationRefused
from tests.support.releases import PREVIOUS, PREVIOUS_VERSION

STEP_BETWEEN = "Update to 0.19.0 first"


@pytest.mark.parametrize(
    ("running", "is_refused"),
    [
        ([], False),
        ([None], False),
        (["no version"], False),
        (["0.19.0", "0.19.10", __version__], False),
        (["0.18.2"], True),
        (["0.9.0", None], True),
        ([releases.UNRECORDED], True),
        (["0.18.2", "0.19.0"], True),
        (["0.18.2", "no version"], True),
        (["0.18.2", __version__], False),
    ],
)
def test_only_a_member_that_is_known_to_be_too_old_is_refused(running, is_refused):
    members = {f"m{number}": release for number, release in enumerate(running)}
    if is_refused:
        with pytest.raises(OperationRefused, match=STEP_BETWEEN):
            releases.refuse_old(members, Hosting.SSH)
    else:
        releases.refuse_old(members, Hosting.SSH)


def test_the_step_between_is_the_release_that_the_update_tests_start_from():
    assert (releases.OLDEST, releases.OLDEST_COMMIT) == (PREVIOUS_VERSION, PREVIOUS)


def test_the_commands_for_any_release_exist():
    assert jobs.MODULES.keys() >= session.FOR_ANY_RELEASE
