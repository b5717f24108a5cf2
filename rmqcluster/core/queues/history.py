"""What only successive inspections show: replicas that stand still, and queues that stay without a leader. Pure.

One inspection cannot tell either from a busy replica or an election.
"""

from dataclasses import replace

from rmqcluster.core.queues.facts import LASTING_SECONDS, QueueFacts, QueueReport

STUCK_SECONDS = 10.0
GAP_SECONDS = 90.0  # inspections further apart say nothing about the time between them


class QueueHistory:
    """Remembers since when each symptom has been seen in every inspection."""

    def __init__(self) -> None:
        self._since: dict[tuple[object, ...], float] = {}
        self._last_at = 0.0

    def judge(self, report: QueueReport, now: float) -> QueueReport:
        """The report with `stuck` and `stays_leaderless` filled in."""
        nodes = (report.members, report.running, report.drained)  # after a change, elections and starts take time
        before = self._since if now - self._last_at <= GAP_SECONDS else {}
        since: dict[tuple[object, ...], float] = {}
        usable = report.running - report.drained

        def lasts(seconds: float, *symptom: object) -> bool:
            since[symptom] = before.get(symptom, now)
            return now - since[symptom] >= seconds

        def judged(queue: QueueFacts) -> QueueFacts:
            name = (queue.vhost, queue.name)
            if len(queue.members & usable) <= len(queue.members) // 2:
                return queue  # it waits for an absent member, or is not replicated
            if queue.leader is None:
                return replace(queue, stays_leaderless=lasts(LASTING_SECONDS, name, nodes))
            stuck = {node for node, index in queue.behind if lasts(STUCK_SECONDS, name, node, index)}
            down = queue.members & usable - queue.online
            stuck |= {node for node in down if lasts(LASTING_SECONDS, name, node, nodes)}
            return replace(queue, stuck=frozenset(stuck), caught_up=queue.caught_up - stuck) if stuck else queue

        queues = tuple(map(judged, report.queues))
        self._since, self._last_at = since, now
        return replace(report, queues=queues)
