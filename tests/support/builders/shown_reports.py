"""Constructed reports on the workload, for the tests of everything that shows one."""

import json
from dataclasses import replace

from rmqcluster.base.commands import with_names
from rmqcluster.base.text import printable
from rmqcluster.cluster.core.workload import report as r

AT = 1_769_829_000
MIB = 1024**2
CLIENT = r.Client("billing", "10.0.1.17", "invoice-mailer")
HOSTILE = "<img src=x onerror=document.title='hacked'>  \"&[bold]\x1b[2J\u202e\n" + "w" * 150
NO_LINKS = r.Unchecked((r.WarningKind.LINK,), "the shovels did not answer in time")


def _history(at: int, first: int, last: int) -> r.Points:
    """Level for ten minutes, and then on its way to `last`."""
    return tuple((at - 30 * (59 - step), first + (last - first) * max(0, step - 20) // 39) for step in range(60))


def quiet(at: int = AT) -> r.WorkloadReport:
    disk, memory = r.Gauge(9000 * MIB, 2048 * MIB), r.Gauge(200 * MIB, 1024 * MIB)
    rooms = (
        r.MemberGauges(f"rabbit@{host}", disk, memory, r.LimitUsage(100, 1000), r.LimitUsage(20, 1000))
        for host in "abc"
    )
    return r.WorkloadReport(1, at, "rabbit@a", members=tuple(rooms))


def troubled(queue: str = "invoices", client: r.Client = CLIENT, at: int = AT) -> r.WorkloadReport:
    """A queue fills the disks, and an account leaks channels."""
    subject, account = r.Subject(r.SubjectType.QUEUE, "/fog", queue), printable(client.account)
    limit = {"max-length-bytes": 4096 * MIB, "overflow": "reject-publish"}
    policy = {"vhost": "/fog", "name": "limit", "pattern": f"^{queue}$", "apply-to": "queues", "definition": limit}
    alarm = r.WorkloadWarning(
        r.WarningKind.ALARM,
        r.Subject(r.SubjectType.RESOURCE, "", "disk"),
        f"The disk alarm of rabbit@a will block all publishers in about 12 min. /fog {printable(queue)} takes 3.9 GiB.",
        printable(f"Account {client.account} publishes to it from {client.address}, as {client.connection}."),
        (client,),
        (
            r.RemedyStep(
                "Start its consumers, or look at what waits", with_names("messages peek", queue, vhost="/fog")
            ),
            r.RemedyStep(
                "Limit it in definitions.json; publishers without confirms then lose messages", row=json.dumps(policy)
            ),
        ),
        queues=(subject,),
        id="w1",
        since=at - 600,
        backlog=_history(at, 120, 412_000),
    )
    leak = r.WorkloadWarning(
        r.WarningKind.CONNECTIONS,
        r.Subject(r.SubjectType.ACCOUNT, "", client.account),
        "An account has 1,800 channels, and opens 60 more each minute.",
        f"It is {account}, at {printable(client.address)}.",
        (client,),
        (r.RemedyStep(f"Let the application of {account} close its channels", names_client=True),),
        id="w2",
        since=at - 300,
    )
    memory = r.Gauge(380 * MIB, 1024 * MIB, _history(at, 200 * MIB, 380 * MIB))
    disks = (
        r.Gauge(free * MIB, 2048 * MIB, _history(at, (free + 4000) * MIB, free * MIB), seconds)
        for free, seconds in ((4510, 720.0), (8200, 1800.0), (90_000, None))
    )
    return replace(
        quiet(at),
        warnings=(alarm, leak),
        members=tuple(
            replace(room, disk=disk, memory=memory) for room, disk in zip(quiet().members, disks, strict=True)
        ),
        queues=(r.BusyQueue("/fog", queue, "quorum", 412_000, 0, None, 352.4, 0.0, 0.5, None),),
        accounts=(r.BusyAccount(client.account, client.address, 3, 1800, None, 352.4, 0.0),),
    )


def hostile() -> r.WorkloadReport:
    return troubled(HOSTILE, r.Client(HOSTILE, HOSTILE, HOSTILE))
