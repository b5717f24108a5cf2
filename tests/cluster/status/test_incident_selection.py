"""Which incidents an overview shows."""

from rmqcluster.cluster.status.incidents.incident import Incident, IncidentKind, IncidentState
from rmqcluster.cluster.status.incidents.selection import foremost, recent_troubles

HOUR = 3600.0
NOW = 1000 * HOUR


def incident(kind, hours_ago, state=IncidentState.ENDED, do=""):
    at = NOW - hours_ago * HOUR
    return Incident(str(at), kind, state, at, None if state is IncidentState.ONGOING else at, kind, do=do)


NOTICES = [incident(IncidentKind.NOTICE, hours) for hours in (3, 2, 1)]


def test_notices_push_out_neither_the_weekends_crash_nor_what_is_still_open():
    unfinished = incident(IncidentKind.CHANGE, 300, IncidentState.UNFINISHED, do="continue it")
    ongoing = incident(IncidentKind.ALARM, 200, IncidentState.ONGOING)
    old, crash = incident(IncidentKind.OUTAGE, 100), incident(IncidentKind.OUTAGE, 60)

    assert foremost([unfinished, ongoing, old, crash, *NOTICES], NOW, 4) == [unfinished, ongoing, crash, NOTICES[-1]]


def test_only_troubles_that_reach_into_the_last_day_are_counted():
    ongoing, old = incident(IncidentKind.ALARM, 200, IncidentState.ONGOING), incident(IncidentKind.OUTAGE, 25)
    purge = incident(IncidentKind.LOSS, 23)

    assert recent_troubles([ongoing, old, purge, incident(IncidentKind.CHANGE, 4), *NOTICES], NOW) == [ongoing, purge]
