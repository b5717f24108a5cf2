"""Runs the rules for warnings over samples that are functions of the time."""

from dataclasses import replace

from rmqcluster.cluster.core.workload.report import Client, LimitUsage
from rmqcluster.cluster.core.workload.sample import ClientShare, MemberSample, QueueSample, Sample
from rmqcluster.cluster.workload.judge import Author, Moment, judge
from rmqcluster.cluster.workload.series import Series

MINUTE, HOUR, DAY = 60, 3600, 86400
MIB, GIB = 1024**2, 1024**3
NODE, EPOCH = "rabbit@a", 1_800_000_000
LOG_LIMIT = 512 * MIB
CLIENT = Client("canary-account", "10.9.8.7", "canary-connection")
BY_CLIENT = (ClientShare(CLIENT, 5),)
_IDLE = MemberSample(
    NODE, 15, disk_free=20 * GIB, disk_limit=2 * GIB, memory_used=200 * MIB, memory_limit=1228 * MIB, log_bytes=0,
    log_limit=LOG_LIMIT, descriptors=LimitUsage(50, 1000), processes=LimitUsage(500, 100_000), footprints=(),
)  # fmt: skip


def sample(member=None, **parts):
    return Sample((replace(_IDLE, **member or {}),), **parts)


def queue(name="orders", **fields):
    return QueueSample("shop", name, leader=NODE, **fields)


def with_queue(**fields):
    return sample(queues=(queue(**fields),))


def idle(_seconds):
    return sample()


class Watched:
    """`began` and `ended` have the time and the warning."""

    def __init__(self, step=15, author=None):
        self.now, self.step, self.author = 0, step, author or Author(NODE)
        self.report, self.series, self.began, self.ended = None, Series(), [], []

    def run(self, workload, seconds):
        for now in range(self.now, self.now + seconds, self.step):
            taken = workload(now)
            members = tuple(
                replace(
                    member,
                    seconds=member.seconds and self.step,
                    footprints=member.footprints if self.series.weigh_queues else None,
                )
                for member in taken.members
            )
            before = {warning.id: warning for warning in (self.report.warnings if self.report else ())}
            moment = Moment(now, EPOCH + now)
            self.report, self.series = judge(
                self.report, self.series, replace(taken, members=members), moment, self.author
            )
            self.began += [(now, warning) for warning in self.report.warnings if not before.pop(warning.id, None)]
            self.ended += [(now, warning) for warning in before.values()]
            self.now = now + self.step
        return self
