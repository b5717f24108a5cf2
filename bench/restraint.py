"""What hiccups and rushes cost clients when nothing has died, beside RabbitMQ alone. As root."""

import math
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import asdict, dataclass, field
from functools import partial

import pika

from bench import sides
from bench.rivals import Say, until
from bench.sides import Side
from bench.table import Row, middle
from tests.support import crowd
from tests.support.clusters.netcluster import machine
from tests.support.everyday_clients import BESIDE, STRUCK, EverydayClients

AFTERMATH_SECONDS = 20.0  # longer than the grace period, so that a late reaction counts too
RECOVERY_SECONDS = 30.0
RUSH_SECONDS = 150.0
SLOW_LINK_SECONDS = 150.0
FULL_AT = 20
NEWCOMERS = 30
PAUSE_SECONDS_MAX = 1.2 * 2.6
RUSH_RATIO_MAX = 1.5
HARM_WORDS = {
    "disconnections": "disconnected",
    "lost": "lost",
    "repeated": "repeated",
    "refused": "refused",
    "unanswered": "still waiting",
    "wills": "wills",
    "restarts": "restarts",
    "asides": "events of setting a member aside",
}


@dataclass(frozen=True, slots=True)
class Trial:
    """One row. `provoke` returns its figure, or None if that is the pause of a quorum publisher beside the fault."""

    title: str
    provoke: Callable[[Side], float | None]
    unit: str = "s"
    target: str = "-"
    is_met: Callable[[float, float], bool] = lambda _ours, _theirs: True
    needs_new_cluster: bool = False
    spares: int | None = None  # the everyday clients stay away from this member


@dataclass(slots=True)
class Results:
    figures: list[float] = field(default_factory=list)
    harm: dict[str, int] = field(default_factory=lambda: defaultdict(int))


def _cut(seconds: float, side: Side) -> None:
    side.cluster.network.cable(machine(1), "down")
    time.sleep(seconds)
    side.cluster.network.cable(machine(1), "up")


def _stall(seconds: float, side: Side, times: int = 1) -> None:
    for turn in range(times):
        time.sleep(seconds / 2 if turn else 0)
        side.cluster.pause(1)
        time.sleep(seconds)
        side.cluster.resume(1)


def _split(seconds: float, side: Side) -> None:
    side.cluster.isolate(1, redis=False)
    side.cluster.isolate(2, redis=False)
    time.sleep(seconds)
    side.cluster.network.heal()


def publish_on_slow_links(side: Side) -> float:
    with side.quorum_queues(1) as [queue]:
        with side.only(1):
            connection = pika.BlockingConnection(pika.URLParameters(side.urls()[0]))
        channel = connection.channel()
        channel.confirm_delivery()
        with ThreadPoolExecutor() as pool, side.cluster.network.slowed("16mbit"):
            began = time.monotonic()
            publishing = pool.submit(channel.basic_publish, "", queue, bytes(15 * 2**20))
            wait([publishing], SLOW_LINK_SECONDS)
            is_confirmed = publishing.done() and publishing.exception() is None
            seconds = time.monotonic() - began if is_confirmed else math.inf
        with suppress(pika.exceptions.AMQPError):
            connection.close()
    return seconds


def _rush(count: int, side: Side) -> float:
    with crowd.rushing(side.urls(), count) as clients:
        return time.monotonic() - float(clients.began) if clients.is_served(count, RUSH_SECONDS) else math.inf


def _rush_from_killed_member(count: int, side: Side) -> float:
    with ExitStack() as ends:
        with side.only(3):
            clients = ends.enter_context(crowd.rushing(side.urls(3), count, are_spread=False))
            assert clients.is_served(count, RUSH_SECONDS)
        began = time.monotonic()
        side.cluster.kill(3)
        until(lambda: clients.counts["disconnections"], "clients that have lost their member")
        return time.monotonic() - began if clients.is_served(count, RUSH_SECONDS) else math.inf


def _refused_beside_full_member(side: Side) -> float:
    set_limit = partial(side.cluster.ctl, 3, "--longnames", "eval")
    set_limit(f"application:set_env(rabbit, connection_max, {FULL_AT}).")
    time.sleep(3)  # a supervisor reads the limit with its next probe
    with crowd.rushing(side.direct_urls(3)[:1], FULL_AT) as occupants:
        assert occupants.is_served(FULL_AT, RECOVERY_SECONDS)
        time.sleep(2)
        with crowd.rushing(side.urls(), NEWCOMERS) as newcomers:
            newcomers.is_served(NEWCOMERS, RECOVERY_SECONDS)
    set_limit("application:set_env(rabbit, connection_max, infinity).")
    return float(newcomers.counts["failures"])


def _hiccup(title: str, provoke: Callable[[Side], None]) -> Trial:
    return Trial(
        title, provoke, target=f"≤ {PAUSE_SECONDS_MAX:.1f} s", is_met=lambda ours, _: ours <= PAUSE_SECONDS_MAX
    )


def _rushed(title: str, provoke: Callable[[Side], float], spares: int | None = None) -> Trial:
    def is_met(ours: float, theirs: float) -> bool:
        return ours < math.inf and ours <= RUSH_RATIO_MAX * theirs

    return Trial(title, provoke, target=f"≤ {RUSH_RATIO_MAX}", is_met=is_met, needs_new_cluster=True, spares=spares)


TRIALS = (
    _hiccup("a member's network is cut for 2 s", partial(_cut, 2)),
    _hiccup("the same for 4 s", partial(_cut, 4)),
    _hiccup("the same for 8 s", partial(_cut, 8)),
    _hiccup("a member stalls for 4 s", partial(_stall, 4)),
    _hiccup("the same for 8 s", partial(_stall, 8)),
    _hiccup("the same five times for 4 s, 2 s apart", partial(_stall, 4, times=5)),
    Trial("no packet passes between members for 3 s", partial(_split, 3)),
    Trial("the same for 8 s", partial(_split, 8)),
    Trial("15 MiB over links of 16 Mbit/s: until confirmed", publish_on_slow_links),
    Trial(f"a member is full: failed logins of {NEWCOMERS} new clients", _refused_beside_full_member, "", "0",
          lambda ours, _: ours == 0),
    _rushed("3,000 clients connect at once: until all are served", partial(_rush, 3000)),
    _rushed("the same with 6,000", partial(_rush, 6000)),
    _rushed("3,000 clients lose their member to a kill", partial(_rush_from_killed_member, 3000), spares=3),
)  # fmt: skip


def measure(rounds: int, say: Say) -> list[Row]:
    return measure_trials(rounds, say, TRIALS)


def measure_trials(rounds: int, say: Say, trials: tuple[Trial, ...]) -> list[Row]:
    """Return a row for each trial. The sides take turns in going first."""
    results: dict[tuple[Trial, bool], Results] = defaultdict(Results)
    batches = [[trial for trial in trials if not trial.needs_new_cluster]]
    batches += [[trial] for trial in trials if trial.needs_new_cluster]
    for turn in range(rounds):
        for batch in filter(None, batches):
            for is_ours in (False, True) if turn % 2 else (True, False):
                with sides.formed(is_ours=is_ours) as side:
                    for trial in batch:
                        run(trial, side, results[trial, is_ours])
                        name = "rmqcluster" if is_ours else "alone"
                        say(f"{name}: {trial.title}: {_cell(trial, results[trial, is_ours])}")
    return [_row(trial, results[trial, True], results[trial, False]) for trial in trials]


def run(trial: Trial, side: Side, results: Results) -> None:
    """Provoke one trial while the everyday clients work, and add its outcome to the results."""
    with _counting_harm(side, results, trial.spares) as clients:
        began = time.monotonic()
        figure = trial.provoke(side)
        time.sleep(max(0.0, began + AFTERMATH_SECONDS - time.monotonic()))
        results.figures.append(clients.pause("publish_orders_beside", began) if figure is None else figure)


@contextmanager
def _counting_harm(side: Side, results: Results, spared: int | None = None) -> Iterator[EverydayClients]:
    """Run the everyday clients during the block, and add what they and the brokers have suffered to the results."""
    cluster = side.cluster
    cluster.await_members()
    brokers = {number: cluster.broker_pid(number) for number in cluster.numbers if number != spared}
    earlier_asides = side.aside_events()
    with side.everyday_clients({STRUCK: 1, BESIDE: 2}) as clients:
        yield clients
        harm = asdict(clients.harm(RECOVERY_SECONDS))
    harm["restarts"] = sum(
        not cluster.has_broker(number) or cluster.broker_pid(number) != pid for number, pid in brokers.items()
    )
    harm["asides"] = side.aside_events() - earlier_asides
    for kind, count in harm.items():
        results.harm[kind] += count


def _cell(trial: Trial, results: Results) -> str:
    figure = middle(results.figures)
    shown = f"{figure:.1f} s" if trial.unit == "s" else f"{figure:,.0f}{trial.unit}"
    harms = [f"{count:,} {HARM_WORDS[kind]}" for kind, count in results.harm.items() if count]
    return f"{shown if figure < math.inf else 'never'}; {', '.join(harms) or 'no harm'}"


def _row(trial: Trial, ours: Results, theirs: Results) -> Row:
    our_figure = middle(ours.figures)
    their_figure = middle(theirs.figures)
    ratio = f"{our_figure / their_figure:.2f}" if 0 < their_figure < math.inf else "-"
    is_no_worse = all(count <= theirs.harm[kind] for kind, count in ours.harm.items())
    is_met = is_no_worse and trial.is_met(our_figure, their_figure)
    return Row(trial.title, _cell(trial, ours), _cell(trial, theirs), ratio, f"no more harm; {trial.target}", is_met)
