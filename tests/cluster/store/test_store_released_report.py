"""Members of this release and of 0.14.0 read each other's report on the workload."""

import os
from dataclasses import replace

import pytest

from rmqcluster.base.config.settings import Secret
from rmqcluster.cluster.store import codec, workload
from tests.support import releases
from tests.support.builders.shown_reports import troubled

pytestmark = pytest.mark.release
REWRITE = """
import sys
from rmqcluster import __version__
from rmqcluster.config.settings import Secret
from rmqcluster.store import codec, workload
assert __version__ == "0.14.0"
report = codec.open_signed("key", sys.argv[1], Secret("cookie"), workload.read, (), workload.BYTES_MAX).value
print(codec.sign("key", report, None, Secret("cookie")))
"""


def test_a_report_passes_through_the_release_whole(tmp_path):
    cookie = Secret("cookie")
    signed = codec.sign("key", troubled(), None, cookie)

    rewritten = releases.python(releases.unpack("5bd46867", tmp_path), os.environ, "-c", REWRITE, signed).strip()

    ours, theirs = (
        codec.open_signed("key", raw, cookie, workload.read, (), workload.BYTES_MAX).value
        for raw in (signed, rewritten)
    )
    assert len(theirs.warnings) == len(troubled().warnings) > 0
    assert [gap.kinds for gap in theirs.unchecked] == [("refused",)], "that release does not look for refusals"
    assert replace(theirs, unchecked=()) == ours
