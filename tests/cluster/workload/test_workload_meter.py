"""The meter's own logic, in an Erlang VM without a broker."""

import subprocess

import pytest

from rmqcluster.broker.erlang import DIRECTORY, SMALL_VM

pytestmark = pytest.mark.erlang


def assert_in_erlang(module, matches):
    program = f"""try
        [begin {{ok, M, Code}} = compile:file(M, [binary, export_all]), code:load_binary(M, "", Code) end
            || M <- [rmqcluster_meter_tools, {module}]],
        {matches}, halt(0)
    catch _:Why -> erlang:display(Why), halt(1) end."""
    argv, sources = ["erl", *SMALL_VM, "-noshell", "-eval", program], DIRECTORY / "meter"
    done = subprocess.run(argv, cwd=sources, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_counts_that_could_not_be_read_keep_the_time_that_they_cover():
    assert_in_erlang(
        "rmqcluster_meter",
        """State = #{read_at => 7, link_errors => #{}, clients => unreadable},
        {_, #{read_at := 7}} = rmqcluster_meter:reading(#{<<"weigh_queues">> => false}, State)""",
    )


def test_a_brokers_reply_is_kept_apart_from_its_code():
    assert_in_erlang(
        "rmqcluster_meter_links",
        """Reason = fun rmqcluster_meter_links:reason/1,
        {<<"closed: NOT_ALLOWED">>, <<"NOT_ALLOWED - ada">>} = Reason({error, {closed, 530, <<"NOT_ALLOWED - ada">>}}),
        {<<"refused: ACCESS_REFUSED">>, <<"ACCESS_REFUSED - ada">>} = Reason({refused, "ACCESS_REFUSED - ada"}),
        {<<"failed to connect">>, <<>>} = Reason("failed to connect"),
        {<<>>, <<>>} = Reason({error, <<"NOT_FOUND - amqp://ada:secret@host">>})""",
    )


def test_refusals_are_bounded_and_keep_no_name_that_is_not_known_to_be_an_account():
    assert_in_erlang(
        "rmqcluster_meter_refusals",
        """Refusals = rmqcluster_meter_refusals,
        Flood = [#{cause => login, client => [Account]} || Account <- lists:seq(1, 5000) ++ [7]],
        Counted = lists:foldl(fun Refusals:note/2, #{}, Flood),
        [#{client := [7], count := 2} | Others] = Refusals:read(Counted),
        {2000, 99} = {map_size(Counted), length(Others)},
        Login = #{name => <<"secret">>, error => "bad token secret", connection_name => <<"[::1]:5 -> [::1]:1883">>},
        {_, Failed} = Refusals:of_login(fun(K) -> maps:get(K, Login, undefined) end),
        {login, _, [<<"::1">>, <<"[::1]:5 -> [::1]:1883">>], <<>>} = Failed,
        0 = map_size(Refusals:note(Failed, #{})),
        logger:set_primary_config(level, critical),
        null = Refusals:read(Counted)""",
    )


def test_the_overflow_in_force_depends_on_the_queues_type():
    assert_in_erlang(
        "rmqcluster_meter_tools",
        """Refuses = fun(Type, Overflows) -> rmqcluster_meter_tools:overflow(Type, Overflows) =/= <<"drop-head">> end,
        [Drop, Reject, Dlx] = [<<"drop-head">>, <<"reject-publish">>, <<"reject-publish-dlx">>],
        ArgumentAndPolicy = [[], [Drop], [Reject], [Dlx], [Drop, Reject], [Reject, Drop], [Reject, Dlx]],
        [false, false, true, false, true, false, false] = [Refuses(rabbit_quorum_queue, O) || O <- ArgumentAndPolicy],
        [false, false, true, true, false, true, true] = [Refuses(rabbit_classic_queue, O) || O <- ArgumentAndPolicy]""",
    )


@pytest.mark.parametrize(
    ("miscounts_replies", "second_member", "blamed"),
    [
        ("false", "counted", "[Replier, Publisher]"),
        ("false", "away", "[Publisher]"),
        ("false", "restarted", "[Publisher]"),
        ("true", "counted", "[Publisher]"),
        ("true", "away", "[]"),
        ("true", "restarted", "[]"),
    ],
)
def test_what_may_be_a_direct_reply_is_no_drop(miscounts_replies, second_member, blamed):
    second_reading = {"counted": ", Reading(b, 15, [])", "restarted": ", Reading(b, null, [])", "away": ""}
    assert_in_erlang(
        "rmqcluster_meter_sample",
        f"""[Replier, Publisher] = Drops = [{{{{Account, host, connection}}, 0.7}} || Account <- [scheduler, shop]],
        Reading = fun(Node, Seconds, Receivers) -> {{Node, #{{seconds => Seconds,
            clients => #{{receivers => Receivers, miscounts_replies => {miscounts_replies}}}}}}} end,
        Readings = [Reading(a, 15, [{{scheduler, host}}]){second_reading[second_member]}],
        Kept = fun(Exchange) ->
            rmqcluster_meter_sample:without_replies({{resource, vhost, exchange, Exchange}}, Drops, Readings, [a, b])
        end,
        {blamed} = Kept(<<>>),
        Drops = Kept(<<"events">>)""",
    )


def test_a_client_whose_channel_has_just_closed_is_still_a_receiver():
    assert_in_erlang(
        "rmqcluster_meter_clients",
        """Flows = #{{inbox, delivered, {scheduler, host, connection}} => 10, {inbox, delivered, null} => 1,
                   {inbox, routed, {shop, host, connection}} => 10},
        [{scheduler, host}] = rmqcluster_meter_clients:receivers([], Flows, #{})""",
    )


def test_replies_are_miscounted_in_the_sample_during_which_the_cluster_is_finalized(tmp_path):
    feature_flags = tmp_path / "rabbit_feature_flags.erl"
    feature_flags.write_text(
        """-module(rabbit_feature_flags).
        -export([is_enabled/2]).
        is_enabled('rabbitmq_4.2.0', non_blocking) -> get(flag_state).
        """
    )
    assert_in_erlang(
        "rmqcluster_meter_clients",
        f"""{{ok, Flags, FlagsCode}} = compile:file("{feature_flags}", [binary]),
        code:load_binary(Flags, "", FlagsCode),
        [ets:new(Table, [named_table]) || Table <- [connection_created, channel_created,
            channel_exchange_metrics, channel_queue_exchange_metrics, channel_queue_metrics]],
        Read = fun(FlagState, State) ->
            put(flag_state, FlagState),
            {{#{{miscounts_replies := Miscounts}}, NextState}} = rmqcluster_meter_clients:read(State),
            {{Miscounts, NextState}}
        end,
        put(flag_state, false),
        {{[true, true, true, false], _}} =
            lists:mapfoldl(Read, rmqcluster_meter_clients:new(), [false, state_changing, true, true])""",
    )
