"""Every key that rmqcluster uses in Redis, in one place: name, type, time to live, who writes it, what it means.

The keys of nodes are built inside the scripts from the names in `members` and `known`: nothing ever scans,
so Redis Cluster, which requires every key of a script to be declared, is not supported. Plain values are for people and
only hints: rights and identity come only from signed ones (`codec`). A Redis account of rmqcluster needs the keys
`{prefix}:*`, the channels `CHANNELS` and `COMMANDS`, nothing else.
"""

from dataclasses import dataclass

EVENTS_KEPT = 1000  # about: XADD trims whole nodes of the stream
EMPTIED_TTLS = 2  # how long after Redis was emptied an operation under way may be written down again
WENT_BACK_SECONDS = 600  # how long the status shows that Redis went back to an older copy
WORKLOAD_SECONDS = 3600  # warnings outlast an outage of all members for so long
OWNER_TTLS = 4  # an owner outlives its heartbeat by this factor: a name is not free after one lost heartbeat

COMMANDS = (
    *("client|setname", "select", "ping", "info", "time", "eval", "evalsha", "getrange", "set", "del", "pttl"),
    *("sadd", "srem", "smembers", "xadd", "xrevrange", "xread", "subscribe"),
)
"""The commands that a Redis user of rmqcluster needs (`+name` each), besides AUTH, which all users may use.

`subscribe` and the channel are optional: without them expired keys are noticed at the next reading.
"""

CHANNELS = ("__keyevent@*__:expired",)
"""The channels that it needs (`&name` each, after `resetchannels`; ACLs before Redis 6.2 have no channels)."""


@dataclass(frozen=True, slots=True)
class Key:
    """One row of the key table."""

    name: str  # without the prefix; `{n}` stands for a node name
    type: str
    ttl: str
    writer: str
    meaning: str


KEYS = (
    Key("cluster:members", "SET", "-", "each member; the monitor removes", "registered node names"),
    Key("cluster:master", "STRING", "-", "founder, lease holder", "node name of the master, through which others join"),
    Key("node:{n}:heartbeat", "STRING", "TTL", "that member", "Unix time of the last heartbeat, by the clock of Redis"),
    Key("node:{n}:announcement", "signed JSON", "TTL", "that supervisor", "its disk and broker, and whom it lists"),
    Key("node:{n}:owner", "signed JSON", "4 TTL", "that supervisor", "the one instance that uses the name"),
    Key("node:{n}:generation", "signed JSON", "-", "that member", "generation of its disk; it only rises"),
    Key("node:{n}:written", "signed JSON", "-", "that member", "Unix time of its last write; it only rises"),
    Key("cluster:known", "SET", "-", "each supervisor", "names that have announced themselves"),
    Key("cluster:record", "signed JSON", "-", "founder, lease holder", "the committed cluster: id, epoch, founder"),
    Key("cluster:founding", "signed JSON", "30 s, or 2 TTLs if longer", "one blank node", "the claim to found"),
    Key("cluster:roll_call", "STRING", "-", "the first to announce", "Unix time at which the roll call began"),
    Key("cluster:epoch", "signed JSON", "-", "claims and leases", "the highest epoch given; it only rises"),
    Key("cluster:went_back", "signed JSON", f"{WENT_BACK_SECONDS} s", "the first member that notices it",
        "Redis went back to an older copy; nothing disruptive begins until the epoch is above this one"),
    Key("cluster:paused", "signed JSON", "as asked", "an operator", "why automatic actions are paused"),
    Key("cluster:change", "signed JSON", "as asked", "`up`", "the planned change that is under way, for `status`"),
    Key("cluster:schedulers", "signed JSON", "-", "a stack's `up`", "how many schedulers it has deployed"),
    Key("cluster:operation", "signed JSON", "its deadline", "requester, executor", "the one disruptive operation"),
    Key("monitor:lease", "signed JSON", "TTL", "the monitor", "who acts for the cluster, and its epoch"),
    Key("monitor:workload", "signed JSON", f"{WORKLOAD_SECONDS} s", "the monitor; any member restores it",
        "warnings about applications, each member's room, and the busiest queues and accounts"),
    Key("events", "STREAM", f"{EVENTS_KEPT} kept", "all", "what happened, by whom, by which rule"),
)  # fmt: skip


class Keys:
    """The keys under one prefix."""

    def __init__(self, prefix: str) -> None:
        self.prefix, cluster = prefix, f"{prefix}:cluster"
        self.members, self.master, self.known = f"{cluster}:members", f"{cluster}:master", f"{cluster}:known"
        self.record, self.founding, self.epoch = f"{cluster}:record", f"{cluster}:founding", f"{cluster}:epoch"
        self.roll_call, self.went_back = f"{cluster}:roll_call", f"{cluster}:went_back"
        self.operation, self.paused = f"{cluster}:operation", f"{cluster}:paused"
        self.change = f"{cluster}:change"
        self.schedulers = f"{cluster}:schedulers"
        self.workload = f"{prefix}:monitor:workload"
        self.lease, self.events = f"{prefix}:monitor:lease", f"{prefix}:events"

    def heartbeat(self, node: str) -> str:
        return f"{self.prefix}:node:{node}:heartbeat"

    def announcement(self, node: str) -> str:
        return f"{self.prefix}:node:{node}:announcement"

    def owner(self, node: str) -> str:
        return f"{self.prefix}:node:{node}:owner"

    def generation(self, node: str) -> str:
        return f"{self.prefix}:node:{node}:generation"

    def written(self, node: str) -> str:
        return f"{self.prefix}:node:{node}:written"


OF_NODE = ("heartbeat", "announcement", "owner", "generation", "written")
"""The keys of one node, by their names in `Keys`."""
