"""The step that gives running members a renewed certificate, on a platform that can replace their files in place.

It is deployed like a *companion*, which is any service other than a member.
"""

from collections.abc import Collection

from rmqcluster.base.text import Say
from rmqcluster.deploy.rollout.model import Companion, Platform
from rmqcluster.deploy.rollout.questions import ANSWER_SECONDS
from rmqcluster.deploy.rollout.results import document

NAME = "renewed certificates"  # in a plan; no member can have this name


def companions(members: Collection[str]) -> tuple[Companion, ...]:
    """Return the companion for these members, if there are any."""
    line = f"{', '.join(members)} use them for new connections, without a restart"
    return (Companion(NAME, (line,), early=True),) if members else ()


def reload(platform: Platform, nodes: Collection[str], say: Say) -> None:
    """Have these brokers read the files again. One that does not answer is no failure, since it notices them later."""
    options = (f"--reload-certificates={node}" for node in nodes)
    answer = platform.invoke(("survey", *options), ANSWER_SECONDS * len(nodes))
    if unanswered := document(answer).get("unanswered", nodes):
        say(f"  {', '.join(unanswered)} did not confirm the new certificate, and may use the old one for two minutes")
