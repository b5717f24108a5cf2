"""Each try to rebuild a stream's replica keeps the files in a directory of its own, whatever the clock says."""

import pytest

from rmqcluster.broker.erlang.modules import Modules
from tests.support.stand_ins import printed_by

# A broker whose stream coordinator refuses to remove the replica.
STAND_INS = {
    "rabbit_boot_state": "get() -> ready.",
    "rabbit_maintenance": "is_being_drained_local_read(_) -> false.",
    "rabbit_misc": "r(_, _, _) -> resource.",
    "rabbit_amqqueue": "lookup(_) -> {ok, queue}.",
    "amqqueue": 'get_type_state(_) -> #{name => "events"}.',
    "osiris_log": 'directory(#{name := Id}) -> filename:absname(filename:join("stream", Id)).',
    "rabbit_stream_queue": "delete_replica(_, _, _) -> {error, coordinator_unavailable}.",
}
THREE_TRIES = """[io:format("~ts~n", [map_get(error, rmqcluster_rebuild:rebuild(<<"stream">>, <<"/">>, <<"events">>))])
    || _ <- lists:seq(1, 3)]"""


@pytest.mark.ci
def test_tries_in_the_same_second_overwrite_nothing(needs_erlang, tmp_path):
    segment = tmp_path / "stream/events/0.segment"
    segment.parent.mkdir(parents=True)
    segment.write_bytes(b"messages")

    errors = printed_by(Modules("rmqcluster_rebuild").run(THREE_TRIES), tmp_path, **STAND_INS)

    assert errors.count("coordinator_unavailable") == 3
    assert segment.read_bytes() == b"messages"
    assert [kept.read_bytes() for kept in tmp_path.glob("kept-replicas/*/events/0.segment")] == [b"messages"] * 3
