"""Members of this release and of an earlier one read each other's report on the workload."""

import os
from dataclasses import replace

import pytest

from rmqcluster.base.config.settings import Secret
from rmqcluster.cluster.store import codec, workload
from tests.support import releases
from tests.support.builders.shown_reports import troubled

REWRITE = """
import sys
from rmqcluster import __version__
from rmqcluster.config.settings import Secret
from rmqcluster.store import codec, workload
assert __version__ == sys.argv[2]
report = codec.open_signed("key", sys.argv[1], Secret("cookie"), workload.read, (), workload.BYTES_MAX).value
print(codec.sign("key", report, None, Secret("cookie")))
"""


@pytest.mark.parametrize(
    ("commit", "version", "unknown_kinds"),
    [
        pytest.param("5bd46867", "0.14.0", [("refused", "dead_letters")], marks=pytest.mark.slow, id="0.14.0"),
        pytest.param("6c543570", "0.17.0", [("dead_letters",)], marks=pytest.mark.slow, id="0.17.0"),
        pytest.param(releases.PREVIOUS, releases.PREVIOUS_VERSION, [], marks=pytest.mark.ci, id="previous"),
    ],
)
def test_a_report_passes_through_the_release_whole(tmp_path, commit, version, unknown_kinds):
    cookie = Secret("cookie")
    signed = codec.sign("key", troubled(), None, cookie)

    rewritten = releases.python(releases.unpack(commit, tmp_path), os.environ, "-c", REWRITE, signed, version).strip()

    ours, theirs = (
        codec.open_signed("key", raw, cookie, workload.read, (), workload.BYTES_MAX).value
        for raw in (signed, rewritten)
    )
    assert len(theirs.warnings) == len(troubled().warnings) > 0
    assert [gap.kinds for gap in theirs.unchecked] == unknown_kinds
    queues = tuple(replace(queue, held_dead_letters=None) for queue in ours.queues)
    assert replace(theirs, unchecked=()) == replace(ours, queues=queues)
