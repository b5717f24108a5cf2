"""What the lease holder observes of a queue with damaged replicas."""

from dataclasses import replace

from rmqcluster.cluster.core.queues.facts import MemberDisk, QueueKind
from tests.cluster.rules.repair_builder import KNOWN
from tests.support.builders.monitor_builder import holder
from tests.support.builders.rule_builder import ALL, NOW, A, B, C, member, queue, report

GIB = 2**30
STREAM = replace(queue("log"), kind=QueueKind.STREAM, leader=A)


def seeing(*parts, stream=STREAM, spare_bytes=100 * GIB, version="4.2.5", **in_report):
    o = holder(announced=[member(node, operations=KNOWN, version=version) for node in (B, C)])
    disks = {node: MemberDisk(spare_bytes, node, {(stream.vhost, stream.name): GIB}) for node in ALL}
    inspected = replace(report(stream), down_parts=parts, disks=disks, **in_report)
    return replace(o, queues=inspected, queues_at=NOW, broker=replace(o.broker, version="4.2.5"))
