"""All that status, survey and guards conclude from a reading, without the words in which they say it."""

from dataclasses import replace

from rmqcluster.cluster.control import guards
from rmqcluster.cluster.status.picture import picture_of
from rmqcluster.cluster.status.summary import CHECKS, summarise
from rmqcluster.deploy.rollout.survey import survey_of

GUARDS = (guards.accept, guards.rejoin, guards.replace, guards.forget, guards.drain, guards.revive, guards.failover)


def judgement(sources):
    status, survey, picture, store = summarise(sources), survey_of(sources), picture_of(sources), sources.store
    notes = [note for check in CHECKS for note in check(picture)]
    return {
        "status": (status.verdict, bool(status.lacking), bool(status.not_whole), status.next, status.dont),
        "notes": [replace(note, reason=bool(note.reason), do=bool(note.do)) for note in notes],
        "survey": replace(
            survey,
            members={},
            lacking=bool(survey.lacking),
            unsettled=bool(survey.unsettled),
            beside_alarms=bool(survey.beside_alarms),
            full_queues=bool(survey.full_queues),
        ),
        "members": {node: replace(row, state="", failure=bool(row.failure)) for node, row in survey.members.items()},
        "guards": [guard(store, node) is None for node in survey.members for guard in GUARDS] if store else [],
    }
