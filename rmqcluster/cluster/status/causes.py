"""Advice for known causes of failure, which are recognised by the text of a supervisor, a broker or the kernel."""

import re

SEE_LOG = "see its log for the cause, as the cluster knows no fix for this error"
FIXES = {  # Each key is a regular expression, and the first one that matches wins.
    "broker configuration: ": "correct its configuration",
    "requires the feature flag": "run its previous RabbitMQ version, enable all feature flags, then upgrade",
    "feature flags are incompatible": "run the same RabbitMQ version as the other members",
    "host name .* does not resolve": "make that name resolve on every member (DNS, network alias or /etc/hosts)",
    "no space left|enospc": "free space on its volume, or enlarge it, but delete none of RabbitMQ's files",
    "quota exceeded|edquot": "raise the disk quota of its volume",
    "input/output error|the disk of .* has not answered": "check its disk: see docs/disks.md",
    "read-only": "make its volume writable",
    "permission denied": "make the user that runs it the owner of its volume",
    "file descriptors|too many open files": "raise the nofile limit of its container",
    "port .*in use": "stop the process that uses that port",
    "memory": "give it more memory",
    "was seen before": (
        "start a member that has its disk; if that cluster was cleared on purpose, restart it, "
        "as it cannot tell that from an emptied Redis"
    ),
    "did not create.*RMQCLUSTER_SIZE": "set RMQCLUSTER_SIZE to the number of members that its broker lists",
}


def fix_of(cause: str) -> str:
    """Return what to do about an error text, or "" if its cause is unknown.

    In the advice, "it" and "its" refer to the member that reports the error.
    """
    return next((fix for pattern, fix in FIXES.items() if re.search(pattern, cause, re.IGNORECASE)), "")
