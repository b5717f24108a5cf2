"""Every key that rmqcluster keeps in Redis: its name, type and time to live, who writes it, and what it means.

The sets `members` and `known`, the master label, the heartbeats and the time of the roll call are unsigned. Supervisors
do read them, but rights and identity come only from signed values (see `codec.py`).

Nothing ever scans for keys. Instead, the Lua scripts build each node's keys from the names in `members` and `known`. So
Redis Cluster is not supported, because it requires a script to declare all its keys.

rmqcluster's Redis user needs access to the keys `{prefix}:*`, to `CHANNELS` and to `COMMANDS`, and to nothing else.
"""

from dataclasses import dataclass

EVENTS_KEPT = 1000  # approximately, because XADD trims a stream in whole blocks
EMPTIED_TTLS = 2  # for this many TTLs after Redis was emptied, a running operation's record may be restored
WENT_BACK_SECONDS = 600  # how long the status shows that Redis went back to an older copy
WORKLOAD_SECONDS = 3600  # how long the workload report and its warnings outlast an outage of all members
OWNER_TTLS = 4  # The owner key lasts this many TTLs, so that one lost heartbeat does not free a node name.

COMMANDS = (
    *("client|setname", "select", "ping", "info", "time", "eval", "evalsha", "getrange", "set", "del", "pttl"),
    *("sadd", "srem", "smembers", "xadd", "xrevrange", "xread", "subscribe"),
)
"""The commands that a Redis user of rmqcluster needs (`+name` each), besides AUTH, which all users may use.

`subscribe` and the channel are optional: without them expired keys are noticed at the next reading.
"""

CHANNELS = ("__keyevent@*__:expired",)
"""The channels that this user needs (`&name` each, after `resetchannels`). ACLs before Redis 6.2 have no channels."""


@dataclass(frozen=True, slots=True)
class Key:
    """The description of one Redis key, for the documentation."""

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
    Key("events", "STREAM", f"{EVENTS_KEPT} kept", "all", "the latest events, which members copy to their disks"),
)  # fmt: skip


class Keys:
    """The full names of the keys under one prefix. `KEYS` says what each of them means."""

    def __init__(self, prefix: str) -> None:
        self.prefix = prefix
        cluster = f"{prefix}:cluster"
        self.members = f"{cluster}:members"
        self.master = f"{cluster}:master"
        self.known = f"{cluster}:known"
        self.record = f"{cluster}:record"
        self.founding = f"{cluster}:founding"
        self.epoch = f"{cluster}:epoch"
        self.roll_call = f"{cluster}:roll_call"
        self.went_back = f"{cluster}:went_back"
        self.operation = f"{cluster}:operation"
        self.paused = f"{cluster}:paused"
        self.change = f"{cluster}:change"
        self.schedulers = f"{cluster}:schedulers"
        self.workload = f"{prefix}:monitor:workload"
        self.lease = f"{prefix}:monitor:lease"
        self.events = f"{prefix}:events"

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
"""The keys that each node has, as the names of the methods of `Keys` that build them."""


def rights() -> str:
    """Return the ACL rules for the channels and commands that the members' user in Redis needs."""
    granted = [*(f"&{channel}" for channel in CHANNELS), "-@all", *(f"+{command}" for command in COMMANDS)]
    return " ".join(["resetchannels", *granted])
