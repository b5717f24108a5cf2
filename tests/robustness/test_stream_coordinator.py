"""A race in RabbitMQ's stream coordinator leaves a replica down. It is reported, and the manual's remedy ends it."""

import pytest
from support import never, wait_until

from .kinds import KINDS
from .observer import Observer
from .sites import lived_in_site
from .validator import PATIENCE_SECONDS, validated

pytestmark = [pytest.mark.broker, pytest.mark.timeout(1200)]

ON_PLAIN_HOSTS = [
    pytest.param(kind, id=kind.name, marks=pytest.mark.xdist_group(kind.name))
    for kind in KINDS
    if kind.name in ("khepri", "mnesia")
]
STAYS_DOWN_SECONDS = 20.0
FIND_LEADER = "{ok, _, {_, Node}} = ra:members({rabbit_stream_coordinator, node()}), Node."
# A partition causes this by chance. The process that starts a replica calls the supervisor, and then the new replica.
# Here it is held with the second answer unread, until the stream has elected a new writer.
# The expression runs on the coordinator's leader, picks a replica on another node, and returns that node.
START_DURING_ELECTION = """
{ok, Stream} = rabbit_amqqueue:lookup(rabbit_misc:r(<<"shop">>, queue, <<"events">>)),
#{name := Name} = amqqueue:get_type_state(Stream),
{ok, Members} = rabbit_stream_coordinator:members(Name),
[Replica | _] = [Pid || {Pid, replica} <- maps:values(Members), node(Pid) =/= node()],
Supervisor = erpc:call(node(Replica), erlang, whereis, [osiris_server_sup]),
CallerOf = fun Look(Server, Tries) when Tries > 0 ->
    timer:sleep(100),
    {messages, Waiting} = erpc:call(node(Server), erlang, process_info, [Server, messages]),
    case [Caller || {'$gen_call', {Caller, _}, _} <- Waiting, node(Caller) =:= node()] of
        [First | _] -> First;
        [] -> Look(Server, Tries - 1)
    end
end,

sys:suspend(Supervisor),
exit(Replica, kill),
Starter = CallerOf(Supervisor, 100),
erlang:suspend_process(Starter),
sys:resume(Supervisor),

{Name, NewReplica, _, _} = lists:keyfind(Name, 1, supervisor:which_children(Supervisor)),
sys:suspend(NewReplica),
erlang:resume_process(Starter),
Starter = CallerOf(NewReplica, 100),
erlang:suspend_process(Starter),
sys:resume(NewReplica),
sys:get_state(NewReplica),

{ok, _} = rabbit_stream_coordinator:restart_stream(Stream),
erlang:resume_process(Starter),
node(Replica).
"""
REMEDY = (
    "{ok, All, Leader} = ra:members({rabbit_stream_coordinator, node()}), "
    "ra:transfer_leadership(Leader, hd(All -- [Leader]))."
)


@pytest.mark.parametrize("kind", ON_PLAIN_HOSTS)
def test_a_replica_that_started_during_an_election_returns_under_a_new_coordinator(kind):
    with lived_in_site(kind.name, kind.start) as site, validated(site.driver, site.traffic) as allowance:
        driver, seen = site.driver, Observer(site.driver)

        def evaluate(node, expression):
            return driver.rabbitmqctl(node, "eval", expression).strip().strip("'")

        leader = evaluate(driver.nodes()[0], FIND_LEADER)
        stuck = evaluate(leader, START_DURING_ELECTION)
        reason = "STUCK replicas, a majority confirms: shop events"
        wait_until(lambda: reason in seen.reasons(leader), PATIENCE_SECONDS, "the replica is reported")

        allowance.restarted.add(stuck)
        driver.stop(stuck)
        driver.start(stuck)
        wait_until(lambda: seen.is_member(stuck), PATIENCE_SECONDS, "its member is back")
        never(
            lambda: stuck in driver.api(leader, "queues/shop/events")["online"],
            STAYS_DOWN_SECONDS,
            "restarting its member was enough, so the manual is out of date",
        )

        assert evaluate(stuck, REMEDY) == "ok"
