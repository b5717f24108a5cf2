"""What the replay log costs saturated clients, and how fast it is searched and replayed. As root.

Each command is timed whole, with its start.
"""

import tempfile
import time
from datetime import UTC, datetime
from statistics import median

from bench.backup import run_command
from bench.rivals import Say
from bench.saturation import Flood, rates_in_turn
from bench.sides import Side, formed
from bench.table import Row
from rmqcluster.cluster.core.replay_log import SETTING

RATE_RATIO_MIN = 0.98
SEARCH_SECONDS_MAX = 5.0
GROWTH_RATIO_MAX = 1.2
MESSAGES = 50_000
LOG_MIB = 3072  # the room on a volume of 30 GiB
ROUNDS = 3
QUORUM = {"x-queue-type": "quorum"}


def measure(seconds: int, say: Say) -> list[Row]:
    """Flood each side for so long. The replay log then gets `LOG_MIB` of other messages around the sought ones."""
    with formed(is_ours=True) as ours:
        first_window = _consumed(ours)
        run_command(ours.cluster, "replay", "orders", *first_window, "--plan")  # The brokers compile our code once.
        early = run_command(ours.cluster, "replay", "orders", *first_window, "--plan")
        with formed(is_ours=True, settings={SETTING: "0"}) as without:
            rates = rates_in_turn({"with": (ours, without), "without": (without, ours)}, Flood(turns=seconds))
        ratio = rates["with"] / rates["without"]
        say(f"confirms a second: {rates}")
        _pass_through(ours, LOG_MIB // 2)
        window = _consumed(ours)
        _pass_through(ours, LOG_MIB // 2)
        late = run_command(ours.cluster, "replay", "orders", *window, "--plan")
        size_mib = sum(path.stat().st_size for path in ours.cluster.mnesia(1).glob("rmqcluster/*/replay/*/*")) / 2**20
        replay_seconds, restore_seconds = _replays_and_restores(ours, window)
    return [
        Row("confirms a second when saturated", f"{rates['with']:,.0f}",
            f"without the replay log: {rates['without']:,.0f}", f"{ratio:.2f}", f"≥ {RATE_RATIO_MIN}",
            ratio >= RATE_RATIO_MIN),
        Row(f"`replay --plan` of {MESSAGES:,} messages in a log of {size_mib:,.0f} MiB", f"{late.seconds:.1f} s",
            f"in a new log: {early.seconds:.1f} s", target=f"< {SEARCH_SECONDS_MAX:g} s",
            met=late.seconds < SEARCH_SECONDS_MAX),
        Row("its memory", f"{late.mib:.0f} MiB", f"in a new log: {early.mib:.0f} MiB",
            f"{late.mib / early.mib:.2f}", f"≤ {GROWTH_RATIO_MAX}", late.mib / early.mib <= GROWTH_RATIO_MAX),
        Row("their replay", f"{replay_seconds:.1f} s", f"restore from a file: {restore_seconds:.1f} s",
            f"{restore_seconds / replay_seconds:.2f}", "≥ 1", replay_seconds <= restore_seconds),
    ]  # fmt: skip


def _consumed(side: Side) -> tuple[str, ...]:
    """Publish and consume the messages, and return the options for that time."""
    since = datetime.now(UTC).isoformat()
    with side.connect(1) as connection:
        publisher, consumer = connection.channel(), connection.channel()
        publisher.queue_declare("orders", durable=True, arguments=QUORUM)
        publisher.tx_select()
        for _ in range(MESSAGES // 1000):
            for _ in range(1000):
                publisher.basic_publish("", "orders", bytes(1000))
            publisher.tx_commit()
        for number, _ in enumerate(consumer.consume("orders", auto_ack=True), 1):
            if number == MESSAGES:
                break
        time.sleep(1)
    return "--since", since, "--until", datetime.now(UTC).isoformat()


def _pass_through(side: Side, size_mib: int) -> None:
    with side.connect(1) as connection:
        channel = connection.channel()
        channel.queue_declare("bulk", durable=True, arguments=QUORUM)
        channel.tx_select()
        for _ in range(size_mib // 16):
            for _ in range(64):
                channel.basic_publish("", "bulk", bytes(2**18))
            channel.tx_commit()
            channel.queue_purge("bulk")


def _replays_and_restores(side: Side, window: tuple[str, ...]) -> tuple[float, float]:
    """Return the median seconds of each. They take turns, and each fills a new queue."""
    replays, restores = [], []
    with tempfile.TemporaryDirectory() as directory:
        file = f"{directory}/backup.zip"
        for number in range(ROUNDS):
            replay = ("replay", "orders", *window, "--into", f"replayed-{number}", "--yes")
            replays.append(run_command(side.cluster, *replay).seconds)
            if not number:
                choice = ("--queue", "replayed-0", "--messages", "--only", "definitions")
                run_command(side.cluster, "backup", file, *choice)
            restore = ("restore", file, "--queue", "replayed-0", "--into", f"restored-{number}", "--yes")
            restores.append(run_command(side.cluster, *restore).seconds)
    return median(replays), median(restores)
