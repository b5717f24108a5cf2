"""Each try to rebuild a stream's replica keeps the files in a directory of its own, whatever the clock says."""

import subprocess
from pathlib import Path

import pytest

from rmqcluster.broker import erlang
from tests.support.common import PATIENCE_SECONDS


@pytest.mark.ci
def test_tries_in_the_same_second_overwrite_nothing(needs_erlang, tmp_path):
    segment = tmp_path / "stream/events/0.segment"
    segment.parent.mkdir(parents=True)
    segment.write_bytes(b"messages")
    script = Path(__file__).with_name("stream_rebuild_tries.escript")
    command = ["escript", script, erlang.DIRECTORY / "streams/rebuild_replica.erl", segment.parent]

    errors = subprocess.check_output(command, text=True, timeout=PATIENCE_SECONDS)

    assert errors.count("coordinator_unavailable") == 3
    assert segment.read_bytes() == b"messages"
    assert [kept.read_bytes() for kept in tmp_path.glob("kept-replicas/*/events/0.segment")] == [b"messages"] * 3
