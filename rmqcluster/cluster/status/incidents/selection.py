"""Chooses the incidents that an overview with little room has to show. All lists are oldest first."""

from collections.abc import Sequence

from rmqcluster.cluster.status.incidents.incident import Incident, IncidentKind, IncidentState

RECENT_SECONDS = 86400.0
WEIGHTY_SECONDS = 3 * RECENT_SECONDS  # a weekend: for this long, a trouble is not pushed out by lesser entries
_WEIGHTS = {IncidentKind.NOTICE: 0, IncidentKind.CHANGE: 1}  # any other kind is a trouble
_TROUBLE = 2


def is_trouble(incident: Incident) -> bool:
    """Tell whether something has failed or was lost, as opposed to a planned change or a notice."""
    return incident.kind not in _WEIGHTS


def recent_troubles(incidents: Sequence[Incident], now: float) -> list[Incident]:
    """Return the troubles that have lasted into the last 24 hours."""
    return [incident for incident in incidents if is_trouble(incident) and _age(incident, now) <= RECENT_SECONDS]


def foremost(incidents: Sequence[Incident], now: float, count: int) -> list[Incident]:
    """Return the newest `count` incidents, except that notices and changes make room for what matters more."""

    def rank(position: int) -> tuple[bool, int, int]:
        incident = incidents[position]
        is_left_unfinished = incident.state is IncidentState.UNFINISHED and bool(incident.do)
        is_open = incident.state is IncidentState.ONGOING or is_left_unfinished
        weight = _WEIGHTS.get(incident.kind, _TROUBLE) if _age(incident, now) <= WEIGHTY_SECONDS else 0
        return is_open, weight, position

    chosen = sorted(range(len(incidents)), key=rank, reverse=True)[:count]
    return [incidents[position] for position in sorted(chosen)]


def _age(incident: Incident, now: float) -> float:
    return 0.0 if incident.ended_at is None else now - incident.ended_at
