"""Runs the checks of `doctor` so that one that hangs delays neither the others' findings nor the end."""

import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from queue import Empty, SimpleQueue

from rmqcluster.operate.doctor_checks import Finding, Level

Check = Callable[[], Iterable[Finding]]
HEAD_START_SECONDS = 1.0  # Checks that end within this time run one by one, so their order is stable.
# The whole seconds that a Swarm manager's own checks have left for those in a container.
SECONDS_VARIABLE = "STACK_DOCTOR_SECONDS"


def as_they_come(checks: Mapping[str, Check], seconds: Callable[[], float]) -> Iterator[Finding]:
    """Run the checks, which are given by topic, and yield each finding at once. A check's error is raised here.

    `seconds` returns the time for all of them, which a check may extend. Each one that has not ended by then is
    abandoned, and reported as WRONG, so that a run without results does not pass.
    """
    began_at = time.monotonic()
    news: SimpleQueue[Finding | Exception | str] = SimpleQueue()  # a topic means that its check has ended
    unfinished: list[str] = []

    def run(topic: str) -> None:
        try:
            for finding in checks[topic]():
                news.put(finding)
        except Exception as error:
            news.put(error)
        news.put(topic)

    def findings_until(topic: str, deadline: float) -> Iterator[Finding]:
        """Yield the findings of all checks, until this one has ended or the deadline has come."""
        while topic in unfinished:
            try:
                item = news.get(timeout=max(0.0, deadline - time.monotonic()))
            except Empty:
                return
            if isinstance(item, Exception):
                raise item
            if isinstance(item, Finding):
                yield item
            else:
                unfinished.remove(item)

    for topic in checks:
        unfinished.append(topic)
        threading.Thread(target=run, args=(topic,), name=f"check {topic}", daemon=True).start()
        yield from findings_until(topic, time.monotonic() + min(HEAD_START_SECONDS, seconds() / len(checks)))
    while unfinished and time.monotonic() < began_at + seconds():
        yield from findings_until(unfinished[0], began_at + seconds())
    for topic in unfinished:
        yield Finding(topic, Level.WRONG, f"no result within {seconds():g} s", "check this host's network and load")
