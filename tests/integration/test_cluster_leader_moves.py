"""Moving a queue's leader loses none of the dead letters that are sent to it only once."""

import pika
import pytest

from rmqcluster.broker.erlang.modules import Modules
from tests.support.clusters.cluster import await_ready, drain
from tests.support.clusters.quorum_site import VHOST

EACH, MOVES = 1500, 12
TO_DEAD = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
# Moves the leaders of `dead` and of its feeder in turn, and counts the moves of the first.
MOVE = f"""
    Move = fun(Name) ->
        {{ok, _, {{_, From}}}} = ra:members(amqqueue:get_pid(rmqcluster_queue_records:fetch(<<"{VHOST}">>, Name))),
        To = hd(lists:sort([node() | nodes()]) -- [From]),
        rmqcluster_leaders:move([[<<"{VHOST}">>, Name, atom_to_binary(From), atom_to_binary(To)]], 5000) =:= 0
    end,
    length([Turn || Turn <- lists:seq(1, {MOVES}), timer:sleep(100) =:= ok, is_boolean(Move(<<"quorum">>)),
                    Move(<<"dead">>)])
"""


@pytest.mark.ci
def test_dead_letters_arrive_while_the_leader_of_their_target_moves(site):
    channel = site.channel(confirms=False)
    channel.queue_declare("dead", durable=True)
    modules = Modules("rmqcluster_leaders")
    site.cluster.ctl(1, "eval", modules.run("loaded") + ".")
    bodies = []
    channel.tx_select()
    for kind in ("classic", "quorum"):
        channel.queue_declare(kind, durable=True, arguments=TO_DEAD | {"x-queue-type": kind})
        for number in range(EACH):
            bodies.append(f"{kind} {number}".encode())
            channel.basic_publish("", kind, bodies[-1], pika.BasicProperties(expiration=str(500 + 3 * number)))
    channel.tx_commit()

    assert int(site.cluster.ctl(1, "eval", modules.run(MOVE) + ".")) > 0
    reader = site.channel()
    await_ready(reader, "dead", len(bodies))
    assert sorted(drain(reader, "dead")) == sorted(bodies)
