"""Notices a virtual machine whose host is busy. The sides take turns, so that distorts their ratios."""

from collections.abc import Sequence
from pathlib import Path

QUIET_SHARE = 0.03


def cpu_ticks() -> list[int]:
    """Since the boot, by state. The last state is steal time."""
    return [int(ticks) for ticks in Path("/proc/stat").read_text().split()[1:9]]


def caption_note(before: Sequence[int], after: Sequence[int]) -> str:
    """Empty if the host was quiet."""
    share = (after[-1] - before[-1]) / max(1, sum(after) - sum(before))
    return f", {100 * share:.0f} % steal time" if share > QUIET_SHARE else ""
