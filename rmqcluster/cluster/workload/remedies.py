"""Builds the steps of advice that several warnings share, such as a policy to paste into the definitions file."""

import hashlib
import json
import re
from collections.abc import Mapping
from dataclasses import replace

from rmqcluster.base.strict_json import parse_json
from rmqcluster.cluster.core.hosts import DEFAULT_DEMO_DIRECTORY, ClusterKind
from rmqcluster.cluster.core.versions import is_older
from rmqcluster.cluster.core.workload import intended
from rmqcluster.cluster.core.workload.report import RemedyStep, Subject, SubjectType, WorkloadWarning
from rmqcluster.cluster.core.workload.sample import MemberSample, PolicySample, QueueSample, Sample

TOP = RemedyStep("Watch the numbers", "top")
# `completed` adds the command to this step.
APPLY_FIRST = RemedyStep("Apply the file before you add the policy, or messages are lost until the queue exists")
# The limits of a capped dead-letter queue.
_DEAD_MESSAGES = 100_000
_DEAD_MIB = 256
_DELIVERED_FOR_EACH_READY = 100  # with so many unacknowledged messages, the ready ones are only passing through
_OF_MQTT_CLIENT = "mqtt-subscription-"  # how the name of an MQTT client's own queue begins
# For each kind of cluster: the command that applies the definitions, and where their file is.
_APPLYING = {
    ClusterKind.SWARM: ("up", "the stack's definitions.json"),
    ClusterKind.DEMO: ("up", f"the demo's definitions.json (by default in {DEFAULT_DEMO_DIRECTORY}/)"),
    ClusterKind.HOSTS: ("provision", "/etc/rabbitmq/definitions.json"),
}


def completed(warning: WorkloadWarning, cluster: ClusterKind) -> WorkloadWarning:
    """Return the warning with the closing steps of its remedy.

    These say how to silence it, if its kind can be marked as intended, and how to apply the rows that its steps
    suggest.
    """
    command, file = _APPLYING[cluster]
    vhost = json.dumps({"name": (*warning.queues, warning.subject)[0].vhost})
    add_vhost = f'If "vhosts" in {file} lacks {vhost}, add that too, which gives our accounts their rights there. '
    apply_first = RemedyStep(add_vhost + APPLY_FIRST.text, command)
    steps = [apply_first if step == APPLY_FIRST else step for step in warning.remedy]
    text = f"After editing {file}, apply it"
    if rows := [parse_json(step.row) for step in steps if step.row]:
        text = "" if apply_first in steps else add_vhost
        if any("pattern" in row for row in rows):  # two warnings about one queue suggest policies of the same name
            text += "If the file has a policy of that name already, merge the two definitions, with the lower limits. "
        text += "Then apply it"
    if warning.kind in intended.KINDS:
        steps.append(_mark_intended(intended.key_of(warning), warning.subject))
    if steps_with_rows := [step for step in steps if step.row]:
        steps.append(RemedyStep(text, command, names_client=all(step.names_client for step in steps_with_rows)))
    return replace(warning, remedy=tuple(steps))


def exactly(name: str) -> str:
    """Return a policy pattern that matches only this name."""
    return "^" + re.sub(r"[\\^$.|?*+()\[\]{}]", r"\\\g<0>", name) + "$"


def policy_row(sample: Sample, queue: QueueSample, keys: Mapping[str, object]) -> str:
    """Return the JSON of a policy that sets `keys` for this queue alone.

    Only one policy applies to a queue, so the new one outranks the present one and repeats its definition.
    """
    present = _present_policy(sample, queue)
    priority = max(0, present.priority) + 1 if present else 1
    return json.dumps(
        {
            "vhost": queue.vhost,
            "name": f"{_shortened(queue.name, 60)}-limits-{priority}",
            "pattern": exactly(queue.name),
            "apply-to": "queues",
            "priority": priority,
            "definition": {**(present.definition if present else {}), **keys},
        }
    )


def _present_policy(sample: Sample, queue: QueueSample) -> PolicySample | None:
    return next(
        (policy for policy in sample.policies if (policy.vhost, policy.name) == (queue.vhost, queue.policy)), None
    )


def present_keys(sample: Sample, queue: QueueSample) -> Mapping[str, object]:
    """Return the definition of the policy that applies to the queue, which is empty if none does."""
    present = _present_policy(sample, queue)
    return present.definition if present else {}


def is_from_4_3(*members: MemberSample) -> bool:
    """Tell whether any of these members is known to run RabbitMQ 4.3 or newer."""
    return any(member.version and not is_older(member.version, "4.3") for member in members)


def is_all_delivered(queue: QueueSample) -> bool:
    """Tell whether the queue's backlog is with its consumers, where no length limit and no export reaches it."""
    return queue.unacknowledged > _DELIVERED_FOR_EACH_READY * max(1, queue.ready)


def faster_consumption(queue: QueueSample) -> RemedyStep:
    """Return the step that has a backlog worked off. More consumers help only if they would get its messages."""
    if is_all_delivered(queue):
        return RemedyStep(
            "Its consumers take the messages faster than they acknowledge them, and a length limit counts only those "
            "that wait. Give the consumers a prefetch limit, and make them faster or slow down the publishers"
        )
    if not queue.consumers:
        return RemedyStep("Start the queue's consumers")
    if queue.is_exclusive or queue.has_single_active_consumer or queue.name.startswith(_OF_MQTT_CLIENT):
        return RemedyStep("The queue serves only one client at a time. Make that faster, or slow down the publishers")
    return RemedyStep("Start more consumers, or slow down the publishers")


def rounded_up(amount: float) -> int:
    """Return the next higher number with two significant digits, as an operator would choose a limit."""
    unit: int = 10 ** max(0, len(str(int(amount))) - 2)
    return (int(amount) // unit + 1) * unit


def length_limit(sample: Sample, queue: QueueSample, messages: float) -> RemedyStep:
    """Return the step that caps the queue just above `messages`, so that it refuses publishers when it is full.

    A classic queue's cap is above twice its present length too. If a policy cannot make the queue refuse publishers,
    the step only says what to change first. It never raises a limit that the queue has.
    """
    is_classic = queue.type == "classic"
    limit = rounded_up(max(messages, 2 * queue.messages) if is_classic else messages)
    if queue.max_length is not None and queue.max_length <= limit:
        effect = "deletes its oldest messages" if queue.drops_head else "refuses publishers"
        return RemedyStep(f"The queue has a limit of {queue.max_length:,} messages already, at which it {effect}")
    # A quorum queue treats reject-publish-dlx as drop-head.
    if queue.fixed_overflow not in ("", "reject-publish", *(("reject-publish-dlx",) if is_classic else ())):
        source = "its x-overflow argument or its operator policy" if is_classic else "its operator policy"
        return RemedyStep(
            f"A length limit would delete this queue's oldest messages, because of {source}. "
            "Change that overflow to reject-publish before you cap the queue"
        )
    text = (
        'To cap the queue, add this row to "policies" in definitions.json. That frees nothing. At the limit '
        "publishers are refused, and those that ask for no confirms lose their messages, as do queues that "
        "dead-letter to this one"
    )
    if queue.drops_head:
        text += ". The same then holds at its present limit, where it now deletes its oldest messages"
    if is_classic:  # a classic queue enforces a new max-length before it reads the new overflow
        text += (
            ". Make sure that max-length is still well above the queue's length: a classic queue deletes its oldest "
            "messages if it is over the limit when the row is applied, or when its broker starts"
        )
    dead_letters_refused = is_classic and present_keys(sample, queue).get("overflow") == "reject-publish-dlx"
    keys = {"max-length": limit, "overflow": "reject-publish-dlx" if dead_letters_refused else "reject-publish"}
    return RemedyStep(text, row=policy_row(sample, queue, keys))


def dead_letter_queue(queue: QueueSample, *, is_capped: bool = False) -> tuple[RemedyStep, dict[str, object]]:
    """Return the step that declares a dead-letter queue for `queue`, and the policy keys that route to it.

    A capped one deletes its oldest messages, so set `is_capped` only for messages that would otherwise be dropped.
    """
    name = f"{_shortened(queue.name, 250)}.dead"
    arguments: dict[str, object] = {"x-queue-type": "quorum"}
    text = (
        'For a queue that keeps such messages, add this row to "queues" in definitions.json. '
        "It also gets the rejected, expired and overflowing ones. "
    )
    if is_capped:
        arguments |= {"x-max-length": _DEAD_MESSAGES, "x-max-length-bytes": _DEAD_MIB * 1024**2}
        text += f"Beyond {_DEAD_MESSAGES:,} messages or {_DEAD_MIB} MiB it deletes its oldest"
    else:
        text += "It has no limit unless one of your policies matches it, so consume or export what arrives"
    row = {"vhost": queue.vhost, "name": name, "durable": True, "auto_delete": False, "arguments": arguments}
    return RemedyStep(text, row=json.dumps(row)), {"dead-letter-exchange": "", "dead-letter-routing-key": name}


def _shortened(name: str, most_bytes: int) -> str:
    """Cut a name to `most_bytes`. A hash at its end keeps different names different."""
    encoded = name.encode()
    if len(encoded) <= most_bytes:
        return name
    suffix = f"-{hashlib.sha256(encoded).hexdigest()[:12]}"
    return encoded[: most_bytes - len(suffix)].decode(errors="ignore") + suffix


def _mark_intended(key: str, subject: Subject) -> RemedyStep:
    """Return the step that silences a warning, by marking its subject as intended in a global parameter."""
    row = {"name": intended.PARAMETER, "value": {key: {subject.vhost or "*": [subject.name]}}}
    text = 'Or, only if this is intended, silence it: merge this row into "global_parameters"'
    return RemedyStep(text, row=json.dumps(row), names_client=subject.type is SubjectType.ACCOUNT)
