"""Members of this release and of the previous one read each other's report on the workload."""

import os

import pytest

from rmqcluster.base.config.settings import Secret
from rmqcluster.cluster.store import codec, workload
from tests.support import releases
from tests.support.builders.shown_reports import troubled

REWRITE = """
import sys
from rmqcluster import __version__
from rmqcluster.base.config.settings import Secret
from rmqcluster.cluster.store import codec, workload
assert __version__ == sys.argv[2]
report = codec.open_signed("key", sys.argv[1], Secret("cookie"), workload.read, (), workload.BYTES_MAX).value
print(codec.sign("key", report, None, Secret("cookie")))
"""


@pytest.mark.ci
def test_a_report_passes_through_the_release_whole(tmp_path):
    cookie = Secret("cookie")
    signed = codec.sign("key", troubled(), None, cookie)

    release = releases.unpack(releases.PREVIOUS, tmp_path)
    rewritten = releases.python(release, os.environ, "-c", REWRITE, signed, releases.PREVIOUS_VERSION).strip()

    ours, theirs = (
        codec.open_signed("key", raw, cookie, workload.read, (), workload.BYTES_MAX).value
        for raw in (signed, rewritten)
    )
    assert len(theirs.warnings) == len(troubled().warnings) > 0
    assert theirs == ours
