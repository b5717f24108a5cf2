"""Days of normal work raise no warning, and the series stays small."""

import math
import pickle
import random

import pytest

from rmqcluster.cluster.core.queues.helpers import MOVER_ACCOUNT, helper_name
from rmqcluster.cluster.core.workload.report import Client, LimitUsage, SubjectType
from rmqcluster.cluster.core.workload.sample import ClientSample, ClientShare, DownLink, DroppingExchange, MessageHolder
from tests.cluster.workload.simulated_workload import (
    CLIENT,
    DAY,
    GIB,
    HOUR,
    LOG_LIMIT,
    MIB,
    MINUTE,
    Watched,
    queue,
    sample,
)

MOVER = Client(f"{MOVER_ACCOUNT}1-abcdef01")


def batch(t, period, filling=10 * MINUTE, working=40 * MINUTE, size=200_000):
    age = t % period
    return int(size * max(0, min(age / filling, 1 - (age - filling) / working)))


def queues(t, drawn):
    is_restart = t % (5 * HOUR) < 7 * MINUTE and t % MINUTE < 15  # of seven members in turn
    return (
        queue("batch", ready=batch(t, 67 * MINUTE), consumers=2),
        queue("batch on a standing backlog", ready=500 + drawn.randrange(200) + batch(t, 71 * MINUTE), consumers=2),
        queue("plateau", ready=50_000 + drawn.randrange(2000), consumers=9),
        queue("delay", ready=5 * min(t, DAY), has_ttl=True, dead_letters=True),
        queue("retry", ready=5 * (t % DAY), head_expires=True, dead_letters=True),
        queue("dead letters", ready=3 + t // HOUR),
        queue("stream", type="stream", ready=100 * t),
        queue("results.success", ready=min(50_000, t), drops_head=True),
        queue("full", ready=10_000 + drawn.randrange(3), consumers=1),
        queue(
            "slow",
            unacknowledged=40,
            holders=(MessageHolder(str(t // 600), CLIENT, 40, t % 600, t % 600),),
            redeliver_rate=3 * is_restart,
        ),
        queue("countdown", unacknowledged=9, holders=(MessageHolder("1", CLIENT, 9, t, 0),), disk_bytes=90 * MIB),
        queue("second try", publish_rate=9, ack_rate=9, redeliver_rate=9, deliveries=drawn.randrange(3)),
        queue(
            "limited",
            publish_rate=1,
            redeliver_rate=20,
            deliveries=drawn.randrange(21),
            delivery_limit=20,
            dead_letters=True,
        ),
        queue("migrated", ready=3 * t, publishers=(ClientShare(MOVER, 3),)),
        queue("exported", unacknowledged=50, holders=(MessageHolder("2", MOVER, 50, t, t),)),
    )


def member(t, drawn, log_rate):
    """The log and a stream's last segment fill and empty, on a small disk and under the stack's memory limit."""
    log, stream = log_rate * t % LOG_LIMIT, min(2 * MIB * t, 4 * GIB + 2 * MIB * t % (500 * MIB))
    return {
        "disk_free": 9 * GIB - log - stream - 1000 * batch(t, 67 * MINUTE) - drawn.randrange(MIB),
        "log_bytes": log,
        "bounded_streams": (LimitUsage(stream, 4 * GIB + 500 * MIB),),
        "memory_used": 200 * MIB + int(1.3 * log) + drawn.randrange(40 * MIB),
        "unflushed_memory": log,
    }


def everything(t, drawn, log_rate):
    is_away, is_back = t % (5 * HOUR) < MINUTE, MINUTE <= t % (5 * HOUR) < 2 * MINUTE
    fleet = 0 if is_away else int(120 + 60 * math.sin(t / DAY * math.tau))
    return sample(
        member(t, drawn, log_rate),
        queues=queues(t, drawn),
        exchanges=(
            DroppingExchange("shop", "events", 50, False),
            *[DroppingExchange("shop", "", 0.1, True)] * (t % HOUR == 0),
        ),
        clients=(
            ClientSample("web", "10.0.0.1", fleet, 2 * fleet, connect_rate=30 if is_back else 0.1),
            ClientSample(
                "worker1", "10.0.0.2", 9, 9, 3, 3, main_connections={"connect_rate": "offers"}, is_worker=True
            ),
        ),
        links=(DownLink(SubjectType.SHOVEL, "shop", "out"),) * is_away,
    )


@pytest.mark.ci
@pytest.mark.parametrize(
    ("days", "log_rate"),
    [
        (0.3, MIB // 2),
        pytest.param(3, MIB // 2, marks=pytest.mark.slow),
        *(pytest.param(7, rate, marks=pytest.mark.slow) for rate in (20_000, 200_000, 3 * MIB, 35 * MIB)),
    ],
)
def test_normal_work_raises_nothing_for_days(days, log_rate):
    drawn = random.Random(log_rate)
    watched = Watched().run(lambda t: everything(t, drawn, log_rate), int(days * DAY))
    assert [(at, warning.text) for at, warning in watched.began] == []
    assert watched.report.unchecked == ()
    assert len(pickle.dumps((watched.series, watched.report))) < 25_000


def test_a_conversion_raises_nothing_and_names_what_is_not_checked():
    def converting(t):
        moved = (queue(helper_name("orders"), ready=10**7 - 900 * t), queue(ready=900 * t))
        links = (DownLink(SubjectType.SHOVEL, "shop", "out"),)
        return sample({"disk_free": 20 * GIB - 4 * MIB * t}, queues=moved, links=links, is_converting=True)

    watched = Watched().run(converting, HOUR)
    assert watched.began == []
    assert {kind for gap in watched.report.unchecked for kind in gap.kinds} == {"alarm", "backlog", "link"}
