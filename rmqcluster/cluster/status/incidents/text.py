"""Writes incidents for a terminal, and as JSON."""

from dataclasses import asdict, replace

from rmqcluster.base.commands import Shell
from rmqcluster.cluster.status.format import advice_for, duration, utc
from rmqcluster.cluster.status.incidents.incident import Incident, IncidentState

INDENT = "    "


def since(incidents: list[Incident], unix_seconds: float) -> list[Incident]:
    """Return the incidents that had not ended by this time."""
    return [incident for incident in incidents if incident.ended_at is None or incident.ended_at >= unix_seconds]


def length(incident: Incident) -> str:
    """Say how long an incident took, or that it goes on or is unfinished. It is "" for a single moment."""
    if incident.ended_at is None:
        return "ongoing"
    seconds = incident.ended_at - incident.began_at
    if incident.state is IncidentState.UNFINISHED:
        return f"unfinished after {duration(seconds)}"
    return duration(seconds) if seconds >= 1 else ""


def incident_lines(incident: Incident, shell: Shell) -> list[str]:
    """Return the lines of an incident without its details. Commands are written for `shell`."""
    suffix = f" ({words})" if (words := length(incident)) else ""
    advice = f"DO {advice_for(shell, incident.do)}" if incident.do else ""
    texts = filter(None, (incident.clients, incident.ending, advice))
    return [f"{utc(incident.began_at)}  {incident.title}{suffix}", *(INDENT + text for text in texts)]


def as_json(incident: Incident) -> dict[str, object]:
    return asdict(replace(incident, events=())) | {"events": [event.as_json() for event in incident.events]}
