"""How a replica's files are verified and marked, and its leader is moved, in a VM with stand-ins for RabbitMQ."""

import struct
import zlib

import pytest

from rmqcluster.broker.erlang.modules import Modules
from tests.support.stand_ins import printed_by

pytestmark = [pytest.mark.ci, pytest.mark.usefixtures("needs_erlang")]

STAND_INS = {
    "rabbit": 'data_dir() -> filename:absname("data").',
    "rabbit_boot_state": "get() -> ready.",
    "rabbit_maintenance": "is_being_drained_local_read(_) -> false.",
    "rabbit_misc": "r(_, _, _) -> resource.",
    "rabbit_amqqueue": "lookup(_) -> {ok, queue}.",
    "amqqueue": """get_type_state(_) -> #{name => "events", nodes => [node(), b, c]}. get_pid(_) -> {orders, node()}.
        get_type(_) -> rabbit_quorum_queue.""",
    "osiris_log": 'directory(#{name := Id}) -> filename:absname(filename:join("stream", Id)).',
    "ra_directory": 'uid_of(_, _) -> <<"UID">>.',
    "ra_env": 'server_data_dir(_, _) -> filename:absname("log").',
}
STREAM = 'osiris_log:directory(#{name => "events"})'
BODY = b"message"
CHUNK_BYTES = 48 + len(BODY)


def value_of(expression, directory, **stand_ins):
    modules = Modules("rmqcluster_checksums", "rmqcluster_rebuild")
    program = modules.run(f'logger:set_primary_config(level, none), io:format("~0p", [begin {expression} end])')
    return printed_by(program, directory, **STAND_INS | stand_ins)


def verified(directory, kind):
    """Returns the verdict of steps that have no time to spare, how many there were, and the marks."""
    return value_of(
        f"""Step = fun Step(Place, Count) ->
            Places = #{{atom_to_binary(node()) => Place}},
            case rmqcluster_checksums:verify(<<"{kind}">>, <<"/">>, <<"q">>, Places, 0) of
                Verdict when is_boolean(Verdict) -> [Verdict, Count];
                Next -> Step(Next, Count + 1)
            end
        end,
        Step(null, 1) ++ rmqcluster_altered:stream_offset({STREAM}) ++ maps:values(rmqcluster_altered:replicas())""",
        directory,
    )


def write_segment(directory, first, *, listed=3):
    """Writes a stream's segment of three chunks, of which its index has `listed`."""
    path = directory / f"stream/events/{first:020}.segment"
    path.parent.mkdir(parents=True, exist_ok=True)
    header = struct.Struct(">B3xI16xQIIIB3x")
    chunks = (header.pack(0x50, 1, first + number, zlib.crc32(BODY), len(BODY), 0, 0) + BODY for number in range(3))
    path.write_bytes(b"OSIL\0\0\0\1" + b"".join(chunks))
    records = (struct.pack(">Q16xIx", first + number, 8 + number * CHUNK_BYTES) for number in range(listed))
    path.with_suffix(".index").write_bytes(b"OSII\0\0\0\1" + b"".join(records))
    return path


def write_log(directory, first, last_body=BODY):
    (directory / "log").mkdir(exist_ok=True)
    record = struct.Struct(">QQQII")
    records = (record.pack(first + n, 1, 8 + 3 * 32 + n * len(BODY), len(BODY), zlib.crc32(BODY)) for n in range(3))
    (directory / f"log/{first:08}.segment").write_bytes(b"RASG\0\2\0\3" + b"".join(records) + 2 * BODY + last_body)


@pytest.mark.parametrize(("last_body", "expected"), [(BODY, "[true,6]"), (b"massage", "[false,6,2]")])
@pytest.mark.parametrize("kind", ["log", "stream"])
def test_each_step_gets_further_however_little_time_it_has(tmp_path, kind, last_body, expected):
    if kind == "log":
        write_log(tmp_path, 0, last_body)
        write_log(tmp_path, 3)
    else:
        oldest = write_segment(tmp_path, 0)
        oldest.write_bytes(oldest.read_bytes().removesuffix(BODY) + last_body)
        write_segment(tmp_path, 3)

    assert verified(tmp_path, kind) == expected


@pytest.mark.parametrize("missing_bytes", [1, len(BODY) + 1, CHUNK_BYTES], ids=["body", "header", "all"])
@pytest.mark.parametrize(("listed", "verdict", "end"), [(3, "[false", ",12]"), (2, "[true", "]")])
def test_a_chunk_that_is_cut_off_is_damage_unless_it_is_being_written(tmp_path, missing_bytes, listed, verdict, end):
    segment = write_segment(tmp_path, 10, listed=listed)
    segment.write_bytes(segment.read_bytes()[:-missing_bytes])

    answer = verified(tmp_path, "stream")

    assert (answer.startswith(verdict), answer.endswith(end)) == (True, True), answer


@pytest.mark.parametrize("field_at", [36, 40], ids=["data", "trailer"])
def test_an_altered_length_that_reaches_beyond_the_file_is_damage(tmp_path, field_at):
    segment = write_segment(tmp_path, 10)
    content = bytearray(segment.read_bytes())
    content[8 + field_at] = 0x7F
    segment.write_bytes(content)

    assert verified(tmp_path, "stream") == "[false,1,10]"


def test_a_mark_that_the_disk_refuses_counts_and_is_written_later(tmp_path):
    write_segment(tmp_path, 0)
    (tmp_path / "data").write_text("in the way")
    (tmp_path / "stream/events/rmqcluster-altered").mkdir()
    marks = f"{{rmqcluster_altered:replicas(), rmqcluster_altered:stream_offset({STREAM})}}"
    expression = f"""rmqcluster_altered:mark_replica(<<"UID">>, 7), rmqcluster_altered:mark_stream("events", 1),
        Refused = {marks}, ok = file:delete("data"), ok = file:del_dir("stream/events/rmqcluster-altered"),
        [Refused, {marks}, rmqcluster_altered:unwritten()]"""
    expected = '{#{<<"UID">> => 7},[1]}'

    assert value_of(expression, tmp_path) == f"[{expected},{expected},[]]"
    assert value_of(marks, tmp_path) == expected, "after a restart"


def test_a_mark_does_not_outlive_its_replica(tmp_path):
    (tmp_path / "data").write_text("in the way")
    expression = """rmqcluster_altered:mark_replica(<<"UID">>, 7), rmqcluster_altered:forget_replica(<<"UID">>),
        rmqcluster_altered:mark_stream("deleted", 1), rmqcluster_altered:unwritten()"""

    assert (value_of(expression, tmp_path), (tmp_path / "stream").exists()) == ("[]", False)


def test_the_lead_goes_to_the_next_replica_if_the_first_does_not_take_it(tmp_path):
    ra = """members(_) -> {ok, [], {orders, persistent_term:get(leader, node())}}.
        transfer_leadership(_, {_, b}) -> {error, non_voter};
        transfer_leadership(_, {_, Heir}) -> persistent_term:put(leader, Heir)."""
    expression = 'rmqcluster_rebuild:rebuild(<<"log">>, <<"/">>, <<"q">>), persistent_term:get(leader, unmoved)'

    assert value_of(expression, tmp_path, ra=ra) == "c"
