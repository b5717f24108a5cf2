"""Scenes that are written out by hand, for the tests of the rows in `allowed.py`."""

from collections import Counter
from dataclasses import replace

from tests.equivalence.observations import Aspect, Consumer, Delivery, Observation
from tests.equivalence.scene import Queue, Scene
from tests.equivalence.steps import Call, Close, Consume, Declare, Get, Policy, Publish, Settle

CONSUMER = Consumer("c1", "q1")
DECLARE, SELECT, COMMIT = Declare("a1", "q1"), Call("a1", "Tx.Select"), Call("a1", "Tx.Commit")
BURST, ONE_BY_ONE = Publish("a1", "m1", "q1", count=20), Publish("a1", "m1", "q1", count=20, one_by_one=True)
UNCOMMITTED, ELSEWHERE = Publish("a1", "m1", "q1", count=20, commits=False), Publish("a1", "m0", "q2")
DELAYED = Publish("a1", "m1", "q1", properties={"headers": {"x-opt-delivery-time": 1}})
DELETE, ACK = Call("a1", "Queue.Delete", {"queue": "q1"}), Settle("a1", "ack")
DROPS, BYTES, ZERO_TTL = {"max-length": 10}, {"max-length-bytes": 100}, {"message-ttl": 0}
REFUSES, ROUTE = DROPS | {"overflow": "reject-publish"}, {"dead-letter-exchange": "", "dead-letter-routing-key": "q2"}
REFUSES_DLX = DROPS | ROUTE | {"overflow": "reject-publish-dlx"}
AGAIN = {"redelivered": True}


def seen(q1=0, q2=0, *, got=(), traits=(), told=None, answers=None, code=None, held=0, orphans=0):
    """The first two are the queues' counts. `told` is the outcome of the message `m1.1`."""
    observation = Observation(held=+Counter({CONSUMER: held}), settled_orphans=Counter(q1=orphans))
    for message in got:
        observation.add_delivery(Delivery(message, CONSUMER, {"redelivered": False} | dict(traits), 1))
    values = {(Aspect.READY, "q1"): q1, (Aspect.READY, "q2"): q2, (Aspect.PUBLISHED, "m1.1"): told and (told,)}
    values |= {(Aspect.ANSWERS, "a1"): answers and (answers,), (Aspect.CLOSED, "a1"): code and (code,)}
    observation.values = {key: value for key, value in values.items() if value is not None}
    return observation


def scene(settings, steps, alone, ours, *, before=(0,), classic=None):
    """The queue `q1` has these settings, or with None it is classic on our cluster too."""
    queues = {} if settings is None else {"q1": Queue(settings if classic is None else classic, settings)}
    return Scene([ELSEWHERE, *steps[:-1]], steps[-1], alone, ours, queues, {"q1": list(before)})


def mixed(messages):
    """Those in capitals are dead letters."""
    observation = seen(got=messages)
    for delivery in observation.deliveries["q1"]["c1"]:
        delivery.traits["header x-last-death-queue"] = "q2" if delivery.message.isupper() else None
    return observation


def copies(messages):
    """A dead letter has the name of the message that has also come directly."""
    observation = mixed(messages)
    got = observation.deliveries["q1"]["c1"]
    got[:] = [replace(one, message=one.message.lower()) for one in got]
    return observation


def from_sources(*queues):
    """The same message has come as a dead letter from each of these queues."""
    observation = seen(got=["m1.1"] * len(queues))
    for delivery, queue in zip(observation.deliveries["q1"]["c1"], queues, strict=True):
        delivery.traits["header x-last-death-queue"] = queue
    return observation


def from_q2(messages):
    """The message `c` is redelivered."""
    observation = seen()
    for message in messages:
        observation.add_delivery(Delivery(message, Consumer("c2", "q2"), {"redelivered": message == "c"}, 1))
    return observation


def requeued(messages):
    """The one in capitals is new. Only `b` has no priority."""
    observation = seen(got=messages)
    for delivery in observation.deliveries["q1"]["c1"]:
        delivery.traits.update(redelivered=delivery.message.islower(), priority=int(delivery.message != "b"))
    return observation


def policy(definition):
    return Policy("p", "q1", definition)


def died(reason):
    return seen(got=["m1.1"], traits={"header x-death": [{"queue": "q1", "reason": reason}]})


def one(message, priority=None, **traits):
    return seen(got=[message], traits=traits | ({} if priority is None else {"priority": priority}))


def ranked(maximum, *, is_quorum):
    """`m1` goes to `q1`, whose maximum is 3. `m2` and `m3` are dead letters of `q2`, which has this maximum."""
    steps = [Declare("a1", "q1", {"x-max-priority": 3}), Declare("a1", "q2", TO_Q1 | {"x-max-priority": maximum})]
    steps += [Publish("a1", "m1", "q1", properties={"priority": 9}), Publish("a1", "m3", "q2")]
    steps += [Publish("a1", "m2", "q2", properties={"priority": 4})]
    queues = {name: Queue({"max-priority": 3}, {}) for name in (["q1", "q2"] if is_quorum else ["q1"])}
    return lambda alone, ours: Scene(steps, None, alone, ours, queues)


def dropped_after(*delivered):
    """The message `a` was dropped at the limit of `q2`, and is redelivered only on our cluster."""
    death = {"header x-death": [{"queue": "q2", "reason": "maxlen"}]}
    ours = one("a", **death, **AGAIN)
    ours.ever_delivered |= set(delivered)
    return scene({}, [BURST], one("a", **death), ours)


TO_Q1 = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "q1"}
SOURCE, DEAD = Declare("a1", "q2", TO_Q1), {"header x-last-death-queue": "q2"}
TO_SOURCE, DIRECT = Publish("a1", "M", "q2", commits=False), Publish("a1", "m", "q1")
REQUEUE, EXCLUSIVE = Settle("a1", "nack", requeue=True), Consume("b1", "q1", "c2", exclusive=True)
GET, LIMITED_SOURCE = Get("a1", "q1"), Declare("a1", "q2", TO_Q1 | {"x-max-length": 5})
LIMITED_TARGET = Declare("a1", "q2", {"x-max-length": 5})
OWN, PURGE = Declare("a1", "q1", exclusive=True), Call("a1", "Queue.Purge", {"queue": "q1"})
LIMIT_OF_Q2, LIMIT_OF_BOTH = Policy("p2", "q2", {"max-length": 1}), Policy("p", "q.*", DROPS | ROUTE)
WITH_LIMIT = Declare("a1", "q1", {"x-delivery-limit": 5})
NO_ACK = Consume("a1", "q1", "c1", no_ack=True)
INVALID = Consume("a1", "q1", "c1", {"x-stream-offset": "first"})
DROPS_HEAD, PRIORITIES = DROPS | {"overflow": "drop-head"}, {"max-priority": 5}
OVERRIDDEN = [Declare("a1", "q1", {"x-overflow": "drop-head"}), replace(policy(REFUSES), is_of_operator=True), BURST]
CORRECTED = [OVERRIDDEN[0], policy(REFUSES), BURST]
REVERSED = [Declare("a1", "q1", {"x-overflow": "reject-publish"}), policy(DROPS_HEAD), BURST]
TWO_PRIORITIES = [Publish("a1", f"m{at}", "q1", count=20, properties={"priority": at}) for at in (1, 2)]
LATE_DLX, QUORUM_ONLY = [DECLARE, policy(REFUSES_DLX), BURST], [policy(DROPS | {"target-group-size": 3}), BURST]
URGENT = seen(got="b", traits={"priority": 1})
SHARED = [
    Declare("a1", "q2", {"x-max-priority": 5}),
    policy(ROUTE),
    Publish("a1", "m1", "q1", properties={"priority": 1}),
]
EXPIRING = Publish("a1", "m1", "q1", count=2, properties={"expiration": "100"})
TO_BOTH = Publish("a1", "m1", "q1", properties={"headers": {"CC": ["q2"]}})
COMMITS_BURST = [SELECT, BURST]
FAILED, COMMITTED = seen(code=406), seen(20, answers="Tx.CommitOk")
# The row that allows all differences, or None if one is left.
CASES = [
    ("prefetch", scene({}, [BURST], seen(got="ab", held=2001), seen(1, got="a", held=2000))),
    (None, scene({}, [BURST], seen(got="ab", held=2000), seen(1, got="a", held=1999))),
    ("late_limit", scene(REFUSES, [BURST, policy(REFUSES)], seen(10), seen(20), before=[20])),
    (None, scene(DROPS, [BURST, policy(DROPS)], seen(10), seen(20), before=[20])),
    (None, scene(REFUSES, [BURST, policy(REFUSES)], seen(10), seen(5), before=[5])),
    ("overflow", scene(REFUSES, [BURST], seen(10, told="nack"), seen(20, told="ack"))),
    ("overflow", scene(REFUSES, [ONE_BY_ONE], seen(10, told="nack"), seen(11, told="ack"))),
    (None, scene(REFUSES, [ONE_BY_ONE], seen(10, told="nack"), seen(20, told="ack"))),
    (None, scene(REFUSES, [BURST], seen(10, told="nack"), seen(10, told="ack"))),
    (None, scene(REFUSES, [BURST], seen(10, told="nack"), seen(20))),
    (None, scene(REFUSES, [BURST], seen(5), seen(6))),
    (None, scene(REFUSES, [BURST], seen(10, 0), seen(20, 1))),
    (None, scene(DROPS, [BURST], seen(10), seen(20))),
    (None, scene(None, [BURST], seen(10), seen(20))),
    ("overflow_pause", scene(REFUSES, [BURST], seen(10, told="ack"), seen(9, told="nack"), before=[11, 9])),
    (None, scene(REFUSES, [BURST], seen(10, told="ack"), seen(8, told="nack"), before=[11, 8])),
    (None, scene(REFUSES, [BURST], seen(10, told="ack"), seen(9, told="nack"), before=[10, 9])),
    ("late_reject_publish_dlx", scene(REFUSES_DLX, LATE_DLX, seen(10, told="nack"), seen(10, told="ack"))),
    (None, scene(REFUSES_DLX, [policy(REFUSES_DLX), DECLARE, BURST], seen(10, told="nack"), seen(10, told="ack"))),
    ("length_limit", scene(BYTES, [BURST], seen(10), seen(2))),
    ("length_limit", scene(BYTES, [policy(ROUTE), BURST], seen(10, 10), seen(2, 18))),
    (None, scene(BYTES, [BURST], seen(10, 10), seen(2, 18))),
    (None, scene(BYTES, [BURST], seen(10), seen(11))),
    (None, scene({"max-length-bytes": 10_000}, [BURST], seen(10), seen(2))),
    (None, scene(BYTES, [BURST], seen(10), seen("error 404"))),
    ("expired_count", scene(ZERO_TTL, [BURST], seen(1), seen(21), before=[1])),
    (None, scene(ZERO_TTL, [BURST], seen(0), seen(20))),
    (None, scene(ZERO_TTL, [BURST], seen(2), seen(1), before=[2])),
    (None, scene({"message-ttl": 60_000}, [BURST], seen(1), seen(21), before=[1])),
    ("zero_ttl", scene(ZERO_TTL | DROPS, [BURST], died("expired"), died("maxlen"))),
    ("zero_ttl", scene(ZERO_TTL, [BURST], seen(), seen(got=["m1.1"]))),
    (None, scene(ZERO_TTL | DROPS, [BURST], died("expired"), died("rejected"))),
    (None, scene(ZERO_TTL, [BURST], seen(got=["m1.1"]), seen())),
    ("delay", scene({}, [DELAYED], seen(1), seen(0))),
    (None, scene({}, [DELAYED], seen(2), seen(0))),
    (None, scene({}, [BURST], seen(1), seen(0))),
    ("quorum_policy", scene(DROPS, QUORUM_ONLY, seen(20), seen(10), classic={})),
    (None, scene(DROPS, QUORUM_ONLY, seen(20), seen(10))),
    (None, scene(DROPS, [policy(DROPS), BURST], seen(20), seen(10), classic={})),
    ("priorities", scene({}, SHARED, seen(got="a"), URGENT)),
    (None, scene({}, SHARED, seen(got="b", traits={"priority": 5}), seen(got="a"))),
    (None, scene({}, SHARED[1:], seen(got="a"), URGENT)),
    (None, scene({}, SHARED[::2], seen(got="a"), URGENT)),
    ("early_expiry", scene({}, [EXPIRING, Settle("a1", "nack", requeue=True)], seen(3), seen(1))),
    (None, scene({}, [EXPIRING, Settle("a1", "nack", requeue=True)], seen(4), seen(1))),
    (None, scene({}, [EXPIRING, ACK], seen(3), seen(1))),
    ("dead_letter_order", scene({}, [TO_BOTH], mixed("abXY"), mixed("aXbY"))),
    (None, scene({}, [TO_BOTH], mixed("abXY"), mixed("aYbX"))),
    (None, scene({}, [BURST], mixed("abXY"), mixed("aXbY"))),
    ("dead_letter_order", scene({}, [TO_BOTH], copies("abAB"), copies("AabB"))),
    (None, scene({}, [TO_BOTH], copies("abAB"), copies("AbaB"))),
    ("requeue_priority", scene({"max-priority": 5}, [BURST], URGENT, seen(got="a", traits=AGAIN))),
    (None, scene({"max-priority": 5}, [BURST], URGENT, seen(got="a"))),
    (None, scene({}, [BURST], URGENT, seen(got="a", traits=AGAIN))),
    ("requeue_at_limit", scene({"max-length": 1}, [ACK], seen(got="b", traits=AGAIN), seen(got="ab", traits=AGAIN))),
    (None, scene(DROPS, [ACK], seen(got="b", traits=AGAIN), seen(got="ab", traits=AGAIN))),
    ("commit_order", scene(DROPS, [SELECT, UNCOMMITTED, ACK, COMMIT], seen(10), seen(10, got="a"))),
    (None, scene(DROPS, [SELECT, UNCOMMITTED, COMMIT], seen(10), seen(10, got="a"))),
    (None, scene(DROPS, [SELECT, ACK, COMMIT, UNCOMMITTED, COMMIT], seen(10), seen(10, got="a"))),
    (None, scene(DROPS, [SELECT, UNCOMMITTED, ACK, COMMIT], seen(10), seen(9))),
    ("recreated_queue", scene({}, [SELECT, UNCOMMITTED, DELETE, DECLARE, COMMIT], FAILED, COMMITTED)),
    (None, scene({}, [SELECT, DELETE, DECLARE, UNCOMMITTED, COMMIT], FAILED, COMMITTED)),
    ("overflow", scene(REFUSES, COMMITS_BURST, seen(13, code=406), seen(11, held=3, answers="Tx.CommitOk"))),
    (None, scene(REFUSES, COMMITS_BURST, seen(13, code=406), seen(10, held=3, answers="Tx.CommitOk"))),
    ("prefetch", scene(DROPS, [BURST], seen(got="abc", held=2002), seen(got="a", held=2000))),
    (None, scene(DROPS, [BURST], seen(1, got="abc", held=2002), seen(got="a", held=2000))),
    (None, scene({}, [BURST], seen(got="abc", held=2002), seen(got="a", held=2000))),
    ("late_overflow", scene(REFUSES, OVERRIDDEN, seen(10, told="ack"), seen(11, told="nack"), classic=DROPS_HEAD)),
    (None, scene(REFUSES, CORRECTED, seen(10, told="ack"), seen(11, told="nack"), classic=DROPS_HEAD)),
    (None, scene(REFUSES, OVERRIDDEN[1:], seen(10, told="ack"), seen(11, told="nack"), classic=DROPS_HEAD)),
    (None, scene(DROPS_HEAD, OVERRIDDEN, seen(10, told="ack"), seen(11, told="nack"))),
    (None, scene(DROPS_HEAD, REVERSED, seen(10, told="nack"), seen(10, told="ack"), classic=REFUSES)),
    ("old_delivery", scene({}, [REQUEUE], seen(12, orphans=1), seen(11, orphans=1))),
    (None, scene({}, [REQUEUE], seen(12, orphans=1), seen(10, orphans=1))),
    (None, scene({}, [REQUEUE], seen(12), seen(11))),
    ("old_delivery", scene(None, [REQUEUE], seen(orphans=1), seen(got="a", orphans=1))),
    (None, scene(None, [REQUEUE], seen(), seen(got="a"))),
    ("old_delivery", scene({}, [ACK], seen(5, got="abc", orphans=1), seen(6, got="ab", orphans=1))),
    (None, scene({}, [ACK], seen(5, got="abc"), seen(6, got="ab"))),
    ("old_delivery", scene({}, [ACK], seen("error 404", orphans=1), seen(9, orphans=1))),
    (None, scene({}, [ACK], seen(9, orphans=1), seen("error 404", orphans=1))),
    (None, scene({}, [ACK], seen("error 404"), seen(9))),
    ("dead_letter_order", scene({}, COMMITS_BURST, seen(3, got="a", traits=DEAD, code=406), seen(3, code=406))),
    (None, scene({}, COMMITS_BURST, seen(3, got="a", traits=DEAD, code=406), seen(2, code=406))),
    (None, scene({}, COMMITS_BURST, seen(3, got="a", code=406), seen(3, code=406))),
    ("dead_letter_order", scene({}, COMMITS_BURST, seen(3, got=["m1.1"], code=406), seen(3, code=406))),
    ("dead_letter_order", scene(DROPS, [SOURCE, policy(ROUTE), BURST], seen(got="a"), seen(got="b"))),
    (None, scene({}, [SOURCE, policy(ROUTE), BURST], seen(got="a"), seen(got="b"))),
    (None, scene(DROPS, [policy(ROUTE), BURST], seen(got="a"), seen(got="b"))),
    ("commit_order", scene(DROPS, [SELECT, UNCOMMITTED, REQUEUE, COMMIT, ACK], seen(got="a"), seen(got="b"))),
    (None, scene(DROPS, [SELECT, UNCOMMITTED, REQUEUE, COMMIT, ACK], seen(got="a"), seen())),
    (None, scene(DROPS, [SELECT, UNCOMMITTED, COMMIT, ACK, COMMIT, ACK], seen(got="a"), seen(got="b"))),
    ("death_reason", scene(DROPS | {"message-ttl": 100}, [BURST], died("maxlen"), died("expired"))),
    (None, scene({"message-ttl": 100}, [BURST], died("maxlen"), died("expired"))),
    ("dead_letter_order", scene({}, [NO_ACK, BURST], seen(0, code=406), seen(3, code=406))),
    (None, scene({}, [NO_ACK, BURST], seen(3, code=406), seen(0, code=406))),
    (None, scene({}, [NO_ACK, BURST], seen(0), seen(3))),
    ("deleted_queue", scene({}, [SELECT, UNCOMMITTED, DELETE, COMMIT], seen(answers="Tx.CommitOk"), FAILED)),
    (None, scene({}, [SELECT, DELETE, DECLARE, UNCOMMITTED, COMMIT], seen(answers="Tx.CommitOk"), FAILED)),
    ("requeue_victim", scene(DROPS, [BURST, REQUEUE, ACK], seen(got="a"), seen(got="b"))),
    (None, scene({}, [BURST, REQUEUE, ACK], seen(got="a"), seen(got="b"))),
    ("refusal_code", scene({}, [EXCLUSIVE, INVALID], seen(code=406), seen(code=403))),
    (None, scene({}, [INVALID], seen(code=406), seen(code=403))),
    (None, scene({}, [EXCLUSIVE, INVALID], seen(), seen(code=403))),
    ("redelivered_dead_letter", dropped_after(("a", "q2"))),
    (None, dropped_after(("b", "q2"), ("a", "q3"))),
    ("requeue_at_limit", scene(DROPS, [REQUEUE], seen(9, got="a", traits=AGAIN), seen(10, got="a", traits=AGAIN))),
    (None, scene(DROPS, [ACK], seen(9, got="a", traits=AGAIN), seen(10, got="a", traits=AGAIN))),
    (None, scene(DROPS, [REQUEUE], seen(10, got="a", traits=AGAIN), seen(11, got="a", traits=AGAIN))),
    ("requeue_dropped", scene(DROPS | PRIORITIES, TWO_PRIORITIES, one("m1.1", 1, **AGAIN), one("m2.1", 2))),
    (None, scene(DROPS | PRIORITIES, TWO_PRIORITIES, one("m1.1", 1), one("m2.1", 2))),
    (None, scene(PRIORITIES, TWO_PRIORITIES, one("m1.1", 1, **AGAIN), one("m2.1", 2))),
    ("priorities", ranked(5, is_quorum=True)(one("m1.1", 9), one("m2.1", 4))),
    (None, ranked(3, is_quorum=True)(one("m1.1", 9), one("m2.1", 4))),
    ("priorities", ranked(5, is_quorum=False)(one("m2.1", 4), one("m3.1"))),
    (None, ranked(5, is_quorum=True)(one("m2.1", 4), one("m3.1"))),
    ("early_expiry", scene({}, [*SHARED, EXPIRING], seen(3), seen(1))),
    (None, scene({}, [*SHARED[1:], EXPIRING], seen(3), seen(1))),
    ("dead_letter_order", scene({}, [SOURCE, SELECT, TO_SOURCE, DIRECT, ACK], mixed("mM"), mixed("Mm"))),
    (None, scene({}, [SOURCE, SELECT, TO_SOURCE, COMMIT, DIRECT, ACK], mixed("mM"), mixed("Mm"))),
    ("dead_letter_order", scene({}, [SOURCE, TO_BOTH], one("m1.1"), one("m1.1", **DEAD))),
    (None, scene({}, [SOURCE, BURST], one("m1.1"), one("m1.1", **DEAD))),
    (None, scene({}, [SOURCE, TO_BOTH], one("m1.1"), one("m1.1", 1, **DEAD))),
    ("dead_letter_order", scene({}, [BURST], from_sources("q2", "q3"), from_sources("q3", "q2"))),
    (None, scene({}, [BURST], from_sources("q2", "q3"), from_sources("q2"))),
    ("other_type", scene(None, [GET, DELETE, DECLARE, GET], seen(), seen(code=541))),
    (None, scene({}, [GET, DELETE, DECLARE, GET], seen(), seen(code=541))),
    (None, scene(None, [DELETE, DECLARE, GET, GET], seen(), seen(code=541))),
    ("dead_letter_order", scene({}, [LIMITED_SOURCE, policy(ROUTE), BURST], seen(0, 1), seen(0, 5))),
    (None, scene({}, [LIMITED_SOURCE, BURST], seen(0, 1), seen(0, 5))),
    ("dead_letter_order", scene(DROPS, [LIMITED_TARGET, policy(ROUTE), TO_BOTH], from_q2("a"), from_q2("b"))),
    (None, scene(DROPS, [LIMITED_TARGET, policy(ROUTE), TO_BOTH], from_q2("ab"), from_q2("b"))),
    (None, scene(DROPS, [LIMITED_TARGET, policy(ROUTE), BURST], from_q2("a"), from_q2("b"))),
    (None, scene(DROPS, [policy(ROUTE), TO_BOTH], from_q2("a"), from_q2("b"))),
    ("commit_order", scene(ZERO_TTL, [SELECT, UNCOMMITTED, REQUEUE, COMMIT, ACK], seen(got="a"), seen(got="b"))),
    (None, scene({}, [SELECT, UNCOMMITTED, REQUEUE, COMMIT, ACK], seen(got="a"), seen(got="b"))),
    ("dead_letter_order", scene({}, [Close("a1")], seen(3, got="a", traits=DEAD), seen(3))),
    (None, scene({}, [ACK], seen(3, got="a", traits=DEAD), seen(3))),
    ("other_type", scene({}, [OWN, SELECT, UNCOMMITTED, DELETE, DECLARE, BURST], FAILED, seen(code=541))),
    (None, scene({}, [DECLARE, SELECT, UNCOMMITTED, DELETE, DECLARE, BURST], FAILED, seen(code=541))),
    ("policy_order", scene(DROPS, [LIMIT_OF_Q2, BURST, LIMIT_OF_BOTH], seen(10, 10), seen(10, 1), before=[20])),
    (None, scene(DROPS, [BURST, LIMIT_OF_BOTH], seen(10, 10), seen(10, 1), before=[20])),
    ("quorum_arguments", scene({}, [DECLARE, Declare("a1", "q1", {"x-queue-version": 2})], FAILED, seen())),
    (None, scene({}, [DECLARE, Declare("a1", "q1", {"x-max-length": 2})], FAILED, seen())),
    ("delay", scene({}, [DELAYED, PURGE], seen(answers="Queue.PurgeOk(0)"), seen(answers="Queue.PurgeOk(1)"))),
    (None, scene({}, [BURST, PURGE], seen(answers="Queue.PurgeOk(0)"), seen(answers="Queue.PurgeOk(1)"))),
    ("overflow", scene(REFUSES, [DELAYED], seen(10, told="nack"), seen(10, told="ack"))),
    ("old_delivery", scene({}, [ACK], seen(9, got="a", orphans=1), seen(7, got="abc", orphans=1))),
    ("dead_letter_order", scene(ZERO_TTL, [policy(ROUTE), REQUEUE], from_q2("ABc"), from_q2("cAB"))),
    (None, scene(ZERO_TTL, [policy(ROUTE), REQUEUE], from_q2("ABc"), from_q2("cBA"))),
    ("quorum_arguments", scene({}, [DECLARE, WITH_LIMIT], seen(), FAILED)),
    (None, scene({"delivery-limit": 5}, [WITH_LIMIT, WITH_LIMIT], seen(), FAILED)),
    (None, scene({}, [DECLARE, DECLARE], seen(), FAILED)),
    ("requeue_priority", scene(PRIORITIES, [BURST], requeued("aNb"), requeued("baN"))),
    (None, scene({}, [BURST], requeued("aNb"), requeued("baN"))),
]


SINGLE = [Declare("a1", "q1", {"x-single-active-consumer": True}), BURST, Get("a1", "q1")]
EARLIER = Publish("a1", "m2", "q1")
