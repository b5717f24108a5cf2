"""What a bystander's status says, and what the clients get, while a member limps and afterwards."""

import time
from dataclasses import dataclass
from typing import Any

from bench.rivals import Say
from bench.sides import Side
from tests.support.paced_clients import PacedClients

READING_SECONDS = 1.0
RATES_SECONDS = 5.0


@dataclass(frozen=True, slots=True)
class Reading:
    second: float  # since the fault began
    is_healthy: bool  # for RabbitMQ alone: all brokers see each other
    faulty_nodes: tuple[frozenset[str], ...] = ()  # of each fault that is named
    set_aside: str | None = None


class Timeline:
    """Takes readings from now on, and tells `trace` the rates and each change of the status."""

    def __init__(self, side: Side, bystander: int, clients: PacedClients, usual: dict[str, float], trace: Say) -> None:
        self.readings: list[Reading] = []
        self._began = time.monotonic()
        self._side = side
        self._bystander = bystander
        self._clients = clients
        self._usual = usual
        self._trace = trace
        self._headline = ""
        self._rates_until = 0.0

    def now(self) -> float:
        return time.monotonic() - self._began

    def note(self, text: str) -> None:
        self._trace(f"  {self.now():4.0f} s  {text}")

    def shares(self, start: float, end: float) -> dict[str, float]:
        """Return each client's share of its usual rate between these seconds."""
        rates = self._clients.rates(self._began + start, self._began + end)
        return {name: rate / self._usual[name] for name, rate in rates.items()}

    def watch_fault(self, seconds: float) -> None:
        while self.now() < seconds:
            self._wait()
            if self._side.proxy:
                self._read()

    def watch_recovery(self, seconds: float) -> float | None:
        """Return the seconds until the cluster is healthy with nobody set aside, or None if that takes longer."""
        start = self.now()
        while self.now() < start + seconds:
            reading = self._read()
            if reading.is_healthy and not reading.set_aside:
                return reading.second - start
            self._wait()
        return None

    def _wait(self) -> None:
        time.sleep(READING_SECONDS - self.now() % READING_SECONDS)
        while self.now() >= self._rates_until + RATES_SECONDS:
            shares = self.shares(self._rates_until, self._rates_until + RATES_SECONDS)
            figures = " ".join(f"{name[0]}{name[-1]}={share:.1f}" for name, share in shares.items())
            self.note(f"{figures}; {self._clients.disconnections()} disconnected")
            self._rates_until += RATES_SECONDS

    def _read(self) -> Reading:
        if not self._side.proxy:
            is_united = self._side.cluster.is_united()
            return Reading(self.now(), is_united)
        status = self._side.cluster.status(self._bystander) or {}
        headline = _headline(status)
        if _without_numbers(headline) != _without_numbers(self._headline):
            self.note(headline)
        self._headline = headline
        nodes = tuple(frozenset(fault["nodes"]) for fault in status.get("link_faults") or ())
        reading = Reading(self.now(), status.get("verdict", "").upper() == "HEALTHY", nodes, status.get("set_aside"))
        self.readings.append(reading)
        return reading


def _headline(status: dict[str, Any]) -> str:
    parts = [status.get("verdict", "no answer"), *status.get("reasons", [])[:2]]
    parts += [f"[{fault['kind']}: {', '.join(fault['hosts'])}]" for fault in status.get("link_faults") or ()]
    if status.get("set_aside"):
        parts.append(f"[set aside: {status['set_aside']}]")
    return " | ".join(parts)


def _without_numbers(headline: str) -> list[str]:
    """Return the words of a headline without its plain numbers, since ages change with every reading."""
    return [word for word in headline.split() if not word.replace(".", "", 1).isdigit()]
