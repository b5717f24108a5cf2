"""The logs of quorum queues and streams: Ra's and Osiris's processes and files."""

import pytest

from rmqcluster.broker.node import log_progress, raft_files, stream_files
from tests.contract.broker import fill, receive

pytestmark = [pytest.mark.release, pytest.mark.xdist_group("contract")]
SAVE = """Indexes = in_queue(Q, fun(State) -> #{lanes := Lanes} = rmqcluster_fifo:messages(State),
              lists:sort([rmqcluster_fifo:index(M) || {_, Back, Front} <- Lanes, M <- Back ++ Front]) end),
          Entries = rmqcluster_backup_log:entries(server(Q), Indexes),
          Commands = [rmqcluster_backup_quorum:command(map_get(Index, Entries)) || Index <- Indexes],
          Records = rmqcluster_backup_records:split(iolist_to_binary(
              [rmqcluster_backup_records:of_message(rmqcluster_backup_quorum:message(C)) || C <- Commands]))"""
FIRST_MARK = """#{marks := Marks} = map_get(element(1, server(Q)), rmqcluster_stale_identity:replicas()),
                UId = ra_directory:uid_of(quorum_queues, element(1, server(Q))),
                [lists:keymember(first, 1, Marks), is_tuple(rmqcluster_stale_identity:entry(UId, 1))]"""


@pytest.mark.parametrize("place", ["memory", "files"])
def test_messages_are_read_from_a_log_and_written_to_another(broker, place):
    restore = (
        """rmqcluster_backup_enqueue:write(queue(To), Records, #{<<"grace_ms">> => 0, <<"had_consumers">> => true})"""
    )
    with broker.channel() as channel:
        fill(channel, f"saved_{place}", "quorum", 3, headers={"kept": 1}, expiration="3600000")
        fill(channel, f"restored_{place}", "quorum")
        if place == "files":
            broker.flush(f"saved_{place}")

        broker.value(f"{SAVE}, {restore}", Q=f"saved_{place}", To=f"restored_{place}")

        assert [
            (method.routing_key, properties.headers["kept"], properties.expiration, body)
            for method, properties, body in receive(channel, f"restored_{place}", 3)
        ] == [(f"saved_{place}", 1, "3600000", f"message {number}".encode()) for number in range(3)]


def test_a_replica_s_server_shows_its_role_and_its_unlogged_commands(broker):
    code = """rmqcluster_backup_log:inside(server(Q), fun(Role, #{cluster := Cluster}, Unlogged) ->
                  [Role, map_size(Cluster), ra_ets_queue:len(Unlogged)] end)"""
    with broker.channel() as channel:
        fill(channel, "entered", "quorum", 1)

    assert broker.value(code, Q="entered") == ["leader", 1, 0]


@pytest.mark.parametrize("place", ["memory", "files"])
def test_the_first_entry_of_a_log_identifies_its_queue(broker, place):
    with broker.channel() as channel:
        fill(channel, f"marked_{place}", "quorum", 1)
    if place == "files":
        broker.flush(f"marked_{place}")

    assert broker.value(FIRST_MARK, Q=f"marked_{place}") == [True, True]


def test_the_files_of_a_replica_show_how_far_its_log_reaches(broker):
    with broker.channel() as channel:
        fill(channel, "on_disk", "quorum", 20)
        broker.flush("on_disk")
        fill(channel, "in_wal", "quorum", 1)
    replica = broker.directory_of("on_disk")

    progress = log_progress.advance(replica.parent, log_progress.Progress())

    assert raft_files.has_config(replica)
    assert raft_files.reach(replica, 0).last > 20
    assert progress.wal_bytes > 0
    assert progress.entries is not None
    assert log_progress.first_loss({replica.parent: progress}) is None
    broker.shows(True, lambda: replica.name in raft_files.names_in_table(replica.parent / "names.dets"))


def test_the_name_of_a_new_replica_can_be_saved_at_once(broker):
    code = """UId = rmqcluster_ra:uid(rmqcluster_ra:name(queue(Q))), rmqcluster_ra:save_names([node()], 5000),
              {ok, Table} = file:read_file(filename:join(filename:dirname(rmqcluster_ra:directory(UId)), "names.dets")),
              binary:match(Table, UId) =/= nomatch"""
    with broker.channel() as channel:
        fill(channel, "saved_first", "quorum")
        assert broker.value(code, Q="saved_first")  # This has compiled the code, which takes longer than Ra's delay.
        fill(channel, "saved_at_once", "quorum")

        assert broker.value(code, Q="saved_at_once")


def test_the_window_of_a_replica_can_be_set_in_its_state(broker):
    code = """rmqcluster_janitor_window:resize(maps:keys(rmqcluster_janitor_window:positions())),
              {ok, #{max_pipeline_count := Entries}, _} = ra:member_overview(server(Q)), Entries"""
    with broker.channel() as channel:
        fill(channel, "deep", "quorum")
        for _ in range(17):
            channel.basic_publish("", "deep", bytes(1024 * 1024))

        broker.await_value(4, code, Q="deep")
        channel.queue_delete("deep")


def test_a_full_log_waits_in_the_mailbox_of_the_segment_writer(broker):
    with broker.channel() as channel:
        fill(channel, "unflushed", "quorum", 1)
    try:
        assert not broker.value("sys:suspend(segment_writer()), rmqcluster_janitor_intake:is_flush_behind()")
        broker.value("ra_log_wal:force_roll_over(wal()), true")
        broker.await_value(True, "rmqcluster_janitor_intake:is_flush_behind()")
    finally:
        broker.value("sys:resume(segment_writer())")


def test_the_failure_detector_takes_heartbeats_and_shows_the_last(broker):
    beat = "gen_server:cast(aten_sink, {hb, node()}), is_pid(whereis(ra_systems_sup))"

    assert not broker.value("rmqcluster_janitor_backlog:is_late(node())")
    assert broker.value(f"{beat}, timer:sleep(10), {beat}")
    broker.await_value(True, "rmqcluster_janitor_backlog:is_late(node())")


def test_a_stream_takes_entries_at_a_chosen_offset(broker):
    code = """Entry = <<0, 16#53, 16#75, 16#a0, 4, "body">>,
              Records = [{5, <<100:64, (os:system_time(millisecond)):64>>}, {3, Entry}],
              Options = #{<<"grace_ms">> => 0, <<"stored_offsets">> => #{<<"reader">> => 100}},
              rmqcluster_backup_append:write(queue(Q), Records, [0, 0], Options),
              map_get(offsets, osiris:read_tracking(server(Q)))"""
    with broker.channel() as channel:
        fill(channel, "appended", "stream")

        assert broker.value(code, Q="appended") == {"reader": 100}

        [(_, properties, body)] = receive(channel, "appended", 1, {"x-stream-offset": "first"})
        assert (properties.headers["x-stream-offset"], body) == (100, b"body")


def test_the_files_of_a_stream_show_where_it_ends(broker):
    with broker.channel() as channel:
        fill(channel, "indexed", "stream", 3)
    [index] = broker.rig.base.glob("mnesia/*/stream/*indexed*/*.index")

    assert stream_files._read_segment(index, 0).next_offset == 3
    assert stream_files.find_break(index.parent) is None
