"""Notifications about a cluster of three."""

import json

from rmqcluster.base.commands import Shell, with_names
from rmqcluster.cluster.core.workload.report import RemedyStep, Subject, SubjectType, WarningKind, WorkloadWarning
from rmqcluster.supervisor.notify import messages

ORIGIN = messages.Origin("shop", "rabbit@a", "manager1", Shell(option="--demo"), "Type these here.", "id-1")
NAMES = ["orders", "<!channel>", "@here", "````*a*", "it's <b> &amp; \\<", "https://a.example", "\r\nBcc: <a>", "$'<ü"]


def about(name):
    remedy = (
        RemedyStep(f"purge {name}", command=with_names("purge", name, vhost=name)),
        RemedyStep("limit it", row=json.dumps({"name": name})),
    )
    queue = Subject(SubjectType.QUEUE, "/", name)
    return WorkloadWarning(WarningKind.BACKLOG, queue, f"{name} grows", f"account {name} publishes", remedy=remedy)
