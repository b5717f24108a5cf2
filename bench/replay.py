"""What the replay log costs saturated clients, and how fast it is searched and replayed. As root.

Each command is timed whole, with its start.
"""

import tempfile
import time
from datetime import UTC, datetime

from bench.backup import Run, run_command
from bench.rivals import Say
from bench.saturation import Flood, rates_in_turn
from bench.sides import Side, formed
from bench.table import Row
from rmqcluster.cluster.core.replay_log import SETTING

RATE_RATIO_MIN = 0.98
SEARCH_SECONDS_MAX = 5.0
GROWTH_RATIO_MAX = 1.2
MESSAGES = 50_000
QUORUM = {"x-queue-type": "quorum"}


def measure(seconds: int, say: Say) -> list[Row]:
    """Flood each side for so long, which also fills the replay log."""
    with formed(is_ours=True) as ours:
        window = _consumed(ours)
        early = run_command(ours.cluster, "replay", "orders", *window, "--plan")
        with formed(is_ours=True, settings={SETTING: "0"}) as without:
            rates = rates_in_turn({"with": (ours, without), "without": (without, ours)}, Flood(turns=seconds))
        ratio = rates["with"] / rates["without"]
        say(f"confirms a second: {rates}")
        late = run_command(ours.cluster, "replay", "orders", *window, "--plan")
        size_mib = sum(path.stat().st_size for path in ours.cluster.mnesia(1).glob("rmqcluster/*/replay/*/*")) / 2**20
        replay = run_command(ours.cluster, "replay", "orders", *window, "--into", "again", "--yes")
        restore = _restore(ours)
    return [
        Row("confirms a second when saturated", f"{rates['with']:,.0f}",
            f"without the replay log: {rates['without']:,.0f}", f"{ratio:.2f}", f"≥ {RATE_RATIO_MIN}",
            ratio >= RATE_RATIO_MIN),
        Row(f"`replay --plan` of {MESSAGES:,} messages in a log of {size_mib:,.0f} MiB", f"{late.seconds:.1f} s",
            f"before the flood: {early.seconds:.1f} s", target=f"< {SEARCH_SECONDS_MAX:g} s",
            met=late.seconds < SEARCH_SECONDS_MAX),
        Row("its memory", f"{late.mib:.0f} MiB", f"before the flood: {early.mib:.0f} MiB",
            f"{late.mib / early.mib:.2f}", f"≤ {GROWTH_RATIO_MAX}", late.mib / early.mib <= GROWTH_RATIO_MAX),
        Row("their replay", f"{replay.seconds:.1f} s", f"restore from a file: {restore.seconds:.1f} s",
            f"{restore.seconds / replay.seconds:.2f}", "≥ 1", replay.seconds <= restore.seconds),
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


def _restore(side: Side) -> Run:
    with tempfile.TemporaryDirectory() as directory:
        file = f"{directory}/backup.zip"
        run_command(side.cluster, "backup", file, "--queue", "again", "--messages", "--only", "definitions")
        return run_command(side.cluster, "restore", file, "--queue", "again", "--into", "restored", "--yes")
