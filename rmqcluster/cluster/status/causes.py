"""Maps the text of an error to advice on how to fix it, for the status.

The text is what a member reports about its failure. It may have been written by the member's supervisor, by its broker
or by the kernel. In all advice here, "it" and "its" refer to that member.
"""

import re

# The advice for an error that `FIXES` does not know.
SEE_LOG = "see its log for the cause, as the cluster knows no fix for this error"
CORRECT_CONFIGURATION = "correct its configuration"
FREE_SPACE = "free space on its volume, or enlarge it, but delete none of RabbitMQ's files"
FIXES = {  # Each key is a regular expression, and the first one that matches wins.
    "broker configuration: ": CORRECT_CONFIGURATION,
    "requires the feature flag": "run its previous RabbitMQ version, enable all feature flags, then upgrade",
    "feature flags are incompatible": "run the same RabbitMQ version as the other members",
    "host name .* does not resolve": "make that name resolve on every member (DNS, network alias or /etc/hosts)",
    "no space left|enospc": FREE_SPACE,
    "quota exceeded|edquot": "raise the disk quota of its volume",
    "input/output error|the disk of .* has not answered": "check its disk: see docs/disks.md",
    "read-only": "make its volume writable",
    "permission denied": "make the user that runs it the owner of its volume",
    "file descriptors|too many open files": "raise the nofile limit of its container",
    "port .*in use": "stop the process that uses that port",
    "memory": "give it more memory",
    # A blank node refuses to found a new cluster, because it has seen an earlier one in Redis.
    "was seen before": (
        "start a member that has its disk; if that cluster was cleared on purpose, restart this member, "
        "which cannot tell that from an emptied Redis"
    ),
    # The disk has data from before rmqcluster. Such a member is ready only once a majority of the members confirms
    # it, and too high an RMQCLUSTER_SIZE puts that majority out of reach.
    "did not create.*RMQCLUSTER_SIZE": "set RMQCLUSTER_SIZE to the number of members that its broker lists",
}


def fix_of(cause: str) -> str:
    """Return what to do about an error text, or "" if its cause is unknown.

    In the advice, "it" and "its" refer to the member that reports the error.
    """
    return next((fix for pattern, fix in FIXES.items() if re.search(pattern, cause, re.IGNORECASE)), "")
