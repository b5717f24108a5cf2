"""A wiped member heals while gigabytes of messages wait, beside RabbitMQ alone that is healed by hand. As root."""

from contextlib import nullcontext

from bench.deep_cluster import backlogs, filled
from bench.deep_healing import Healing, heal
from bench.rivals import Say
from bench.table import Row

PAUSE_SECONDS_MAX = 5.0
TIME_RATIO_MAX = 1.2
GROWTH_MAX = 12.0  # of the time, for ten times the size
SUPERVISOR_MIB_MAX = 150
ESTIMATE_FACTOR_MAX = 2.0
SLOW_RATE = "34mbit"
JUDGED_SHARE = 0.9  # Estimates are judged up to this share of the time. After that, seconds make a large factor.


def measure(percent: int, say: Say) -> list[Row]:
    """Heal both sides at this percentage of the full backlog, and at a tenth of that."""
    ours_tenth, alone_tenth = (_run(percent / 1000, say, is_ours=is_ours) for is_ours in (True, False))
    ours, alone = (_run(percent / 100, say, is_ours=is_ours) for is_ours in (True, False))
    growth = ours.seconds / ours_tenth.seconds
    return [
        _time_row("a wiped member until it is fully replicated", ours, alone),
        _time_row("the same with a tenth of the backlog", ours_tenth, alone_tenth),
        Row(
            "ten times the backlog",
            f"{growth:.1f} times as long",
            target=f"≤ {GROWTH_MAX:g}",
            met=growth <= GROWTH_MAX,
            in_report=False,
        ),
        *_harm_rows(ours, alone),
    ]


def measure_slow_link(percent: int, say: Say) -> list[Row]:
    """Heal our side over slow links, and compare the status' estimates with the time that was really left."""
    ours = _run(percent / 100, say, is_ours=True, rate=SLOW_RATE)
    factors = [left / (ours.seconds - at) for at, left in ours.estimates if at <= JUDGED_SHARE * ours.seconds]
    shown = f"{min(factors):.2f} to {max(factors):.2f}" if factors else "no estimate"
    is_met = bool(factors) and all(1 / ESTIMATE_FACTOR_MAX <= factor <= ESTIMATE_FACTOR_MAX for factor in factors)
    return [
        Row("a wiped member until it is fully replicated", f"{ours.seconds:.0f} s"),
        Row(
            "estimated time left, over the real one", shown, target=f"within {ESTIMATE_FACTOR_MAX:g} times", met=is_met
        ),
        *_harm_rows(ours, None),
    ]


def _run(share: float, say: Say, *, is_ours: bool, rate: str = "") -> Healing:
    say(f"{'rmqcluster' if is_ours else 'RabbitMQ alone'} with {share:.1%} of the backlog")
    with filled(share, is_ours=is_ours) as cluster, cluster.network.slowed(rate) if rate else nullcontext():
        healing = heal(cluster, backlogs(share), say)
    say(f"ended after {healing.seconds:.0f} s: {', '.join(_harm(healing))}")
    return healing


def _time_row(what: str, ours: Healing, alone: Healing) -> Row:
    ratio = ours.seconds / alone.seconds
    by_hand = f"by hand: {'' if alone.is_finished else 'unfinished after '}{alone.seconds:.0f} s"
    shown = f"{'' if alone.is_finished else 'below '}{ratio:.2f}"
    return Row(what, f"{ours.seconds:.0f} s", by_hand, shown, f"≤ {TIME_RATIO_MAX:g}", ratio <= TIME_RATIO_MAX)


def _harm(healing: Healing) -> tuple[str, str, str]:
    """Format the alarms and kills, the longest pause, and the most memory."""
    return f"{healing.alarms}; {healing.kills}", f"{healing.pause_seconds:.1f} s", f"{healing.member_bytes >> 20:,} MiB"


def _harm_rows(ours: Healing, alone: Healing | None) -> list[Row]:
    alarms, pauses, memory = zip(_harm(ours), _harm(alone) if alone else ("-", "-", "-"), strict=True)
    is_pause_short = ours.pause_seconds <= PAUSE_SECONDS_MAX
    supervisor_mib = ours.supervisor_bytes >> 20
    is_supervisor_small = supervisor_mib < SUPERVISOR_MIB_MAX
    return [
        Row("alarms; kills for lack of memory", *alarms, target="none", met=ours.alarms + ours.kills == 0),
        Row("longest pause of a publisher", *pauses, target=f"≤ {PAUSE_SECONDS_MAX:g} s", met=is_pause_short),
        Row("most memory of a member", *memory),
        Row(
            "most memory of a supervisor",
            f"{supervisor_mib} MiB",
            target=f"< {SUPERVISOR_MIB_MAX} MiB",
            met=is_supervisor_small,
        ),
    ]
