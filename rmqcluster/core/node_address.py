"""A member's address: always the host in its name, whatever is announced, so that no password goes elsewhere."""

# Names the members in a one-shot container, which has no disk to learn them from. Without our prefix, since earlier
# releases refuse settings that they do not know.
MEMBERS_VARIABLE = "STACK_MEMBERS"


def own_address(node: str, announced: str | None) -> str | None:
    """ "host:port" of the announced port at the host of `node`; None when no port is announced."""
    port = (announced or "").rpartition(":")[2]
    return f"{node.partition('@')[2]}:{port}" if port.isascii() and port.isdecimal() else None
