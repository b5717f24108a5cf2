"""The steps that several warnings advise."""

import json
import re
from collections.abc import Mapping
from dataclasses import replace

from rmqcluster.core.hosts import DEFAULT_DEMO_DIRECTORY, ClusterKind
from rmqcluster.core.workload import intended
from rmqcluster.core.workload.report import RemedyStep, Subject, SubjectType, WarningKind, WorkloadWarning
from rmqcluster.core.workload.sample import QueueSample, Sample

TOP = RemedyStep("Watch the numbers", "top")
_APPLYING = {
    ClusterKind.SWARM: ("up", "the stack's definitions.json"),
    ClusterKind.DEMO: ("up", f"the demo's definitions.json (by default in {DEFAULT_DEMO_DIRECTORY}/)"),
    ClusterKind.HOSTS: ("provision", "/etc/rabbitmq/definitions.json"),
}


def completed(warning: WorkloadWarning, cluster: ClusterKind) -> WorkloadWarning:
    """With the last steps of every remedy."""
    steps = list(warning.remedy)
    command, file = _APPLYING[cluster]
    text = f"After editing {file}, apply it"
    if any(step.row for step in steps):
        vhost = json.dumps({"name": (*warning.queues, warning.subject)[0].vhost})
        text = f'If "vhosts" in {file} lacks {vhost}, add that too, which gives our accounts their rights there. '
        text += "Then apply it"
    if warning.kind in intended.KINDS:
        steps.append(_mark_intended(warning.kind, warning.subject))
    if rows := [step for step in steps if step.row]:
        steps.append(RemedyStep(text, command, names_client=all(step.names_client for step in rows)))
    return replace(warning, remedy=tuple(steps))


def exactly(name: str) -> str:
    """A policy's pattern for this name alone."""
    return "^" + re.sub(r"[\\^$.|?*+()\[\]{}]", r"\\\g<0>", name) + "$"


def policy_row(sample: Sample, queue: QueueSample, keys: Mapping[str, object]) -> str:
    """Only one policy applies to a queue, so this one outranks its present policy and repeats what that says."""
    present = next(
        (policy for policy in sample.policies if (policy.vhost, policy.name) == (queue.vhost, queue.policy)), None
    )
    priority = max(0, present.priority) + 1 if present else 1
    return json.dumps(
        {
            "vhost": queue.vhost,
            "name": f"{queue.name[:60]}-limits-{priority}",
            "pattern": exactly(queue.name),
            "apply-to": "queues",
            "priority": priority,
            "definition": {**(present.definition if present else {}), **keys},
        }
    )


def rounded_up(amount: float) -> int:
    """To two significant digits, as a person would choose a limit."""
    unit: int = 10 ** max(0, len(str(int(amount))) - 2)
    return (int(amount) // unit + 1) * unit


def length_limit(sample: Sample, queue: QueueSample, messages: float) -> RemedyStep:
    return RemedyStep(
        'To cap the queue, add this row to "policies" in definitions.json. At the limit publishers are refused, and '
        "those that ask for no confirms lose their messages",
        row=policy_row(sample, queue, {"max-length": rounded_up(messages), "overflow": "reject-publish"}),
    )


def dead_letter_queue(queue: QueueSample) -> tuple[RemedyStep, dict[str, object]]:
    """The step that declares one, and the keys of a policy that lead to it."""
    name = f"{queue.name.encode()[:250].decode(errors='ignore')}.dead"
    row = {"vhost": queue.vhost, "name": name, "durable": True, "auto_delete": False}
    text = 'For a queue that keeps such messages, add this row to "queues" in definitions.json'
    step = RemedyStep(text, row=json.dumps({**row, "arguments": {"x-queue-type": "quorum"}}))
    return step, {"dead-letter-exchange": "", "dead-letter-routing-key": name}


def _mark_intended(kind: WarningKind, subject: Subject) -> RemedyStep:
    row = {"name": intended.PARAMETER, "value": {kind: {subject.vhost or "*": [subject.name]}}}
    text = 'Or, only if this is intended, silence it: merge this row into "global_parameters"'
    return RemedyStep(text, row=json.dumps(row), names_client=subject.type is SubjectType.ACCOUNT)
