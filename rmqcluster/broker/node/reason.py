"""Interprets the broker's output: why it exited, which file is damaged, or what its boot is waiting for.

All functions are pure. The patterns come from recorded output of 3.10.8 and 4.3.6, which is in the tests, and from the
sources of 4.x. An error that no pattern matches is passed on as the broker wrote it.
"""

import re
import signal
from collections.abc import Iterable, Mapping, Sequence

_LOG_PREFIX = re.compile(r"^\d{4}-\d\d-\d\d \d\d:\d\d:\d\d[.\d]*\S* \[(\w+)\] <[\d.]+> ?")
_TELLING = re.compile(
    r"BOOT FAILED|\*\* FATAL \*\*|Error during startup|^ERROR: | ERROR: |eaddrinuse|enospc|eacces|erofs"
    r"|unknown variable|Syntax error in|Error transforming datatype|Error preparing configuration"
    r"|Error (parsing|validating)|accessible by owner only|no_reg_reply_from_epmd|register/listen error"
    r"|rabbitmq-server: |Invalid value for|disabled_required_feature_flag|incompatible_feature_flags"
    r"|inconsistent_cluster|timeout_waiting_for|Cookie file|Failed to (create|write)|eheap_alloc|cannot allocate"
    r"|edquot|emfile|enfile"
)
_STARVED = re.compile(
    r"\b(?:enospc|edquot|emfile|enfile)\b|[Nn]o space left|quota exceeded|[Tt]oo many open files|file table overflow"
)
_REFUSED_FILE = re.compile(r"(?:\{error,\s*|File operation error: )(?:enospc|edquot|emfile|enfile)\b")
_QUOTED = re.compile(r"""['"].*['"]""")
_MEMBERSHIP = re.compile(r"> (?:rabbit on )?node '?[\w.-]+@[\w.-]+'? (?:up|down)\b")
_REASON_CHARACTERS_MAX = 900  # a reason has to fit into an event of the history, which holds 1000


def is_telling(line: str) -> bool:
    """Tell whether this line may explain an exit, and so is worth keeping however much is printed after it."""
    return _TELLING.search(line) is not None


def explain(
    lines: Iterable[str], status: int | None, ports: Mapping[int, str] | None = None, *, was_ready: bool = False
) -> tuple[str, bool]:
    """Return one sentence on why the broker exited, and whether it will fail the same way until a file is changed.

    `status` is its exit code, or the negated number of a signal. `ports` gives this member's ports the names that the
    sentence uses.

    The second result is always False after SIGKILL or SIGTERM, and for a broker that `was_ready`. The latter's
    configuration was valid, and later output may quote its clients.
    """
    messages = [_message(line) for line in lines]
    if _signal(status) in (signal.SIGKILL, signal.SIGTERM):
        return _by_status(status, messages), False
    text = "\n".join(messages)
    for pattern, needs_file_change, template in _RULES:
        if match := re.search(pattern, text):
            return _bounded(_with_port_name(match.expand(template), ports or {})), needs_file_change and not was_ready
    startup_error = _startup_error(messages)
    if startup_error:
        return _bounded(f"the broker did not start: {startup_error}"), False
    return _bounded(_by_status(status, messages)), False


def damaged_file(lines: Iterable[str], status: int | None) -> str:
    """Describe the file whose contents made a boot fail. Returns "" if the output shows none, or another cause too."""
    text = "\n".join(map(_message, lines))
    has_other_cause = _SYSTEM_ERROR.search(text) or any(re.search(pattern, text) for pattern, _, _ in _RULES)
    if has_other_cause or _STARVED.search(text) or _signal(status):
        return ""
    return next((description for pattern, description in _DAMAGE if re.search(pattern, text)), "")


def tells_of_shortage(line: str) -> bool:
    """Tell whether this line reports a file operation that failed for lack of space, inodes, quota or descriptors.

    Clients choose the names of their users, queues and connections, and could imitate such a report. So quoted text
    does not count, nor does a line below the level `error`.
    """
    if _REFUSED_FILE.search(line) is None:
        return False
    prefix = _LOG_PREFIX.match(line)
    if prefix is not None and prefix[1] in ("debug", "info", "notice", "warning"):
        return False
    return _REFUSED_FILE.search(_QUOTED.sub("", line)) is not None


def tells_of_membership(line: str) -> bool:
    """Tell whether this line reports that another node, or RabbitMQ on it, came up or went down."""
    return _MEMBERSHIP.search(line) is not None


def progress(lines: Sequence[str]) -> str:
    """Describe what a starting broker is waiting for, from its newest lines. Returns "" if they do not say."""
    for line in reversed(lines[-60:]):
        message = _message(line)
        for pattern, template in _WAITS:
            if match := re.search(pattern, message):
                return match.expand(template)
    return ""


def _message(line: str) -> str:
    """Return a log line without its time, level and process id."""
    return _LOG_PREFIX.sub("", line).rstrip()


def _bounded(sentence: str) -> str:
    """Put the sentence on one line, and shorten it if it is too long."""
    flat = " ".join(sentence.split())
    return flat if len(flat) <= _REASON_CHARACTERS_MAX else flat[: _REASON_CHARACTERS_MAX - 1] + "…"


def _with_port_name(sentence: str, ports: Mapping[int, str]) -> str:
    """Name the first port that the sentence mentions, so that "port 5672" becomes "AMQP port 5672"."""

    def name(match: re.Match[str]) -> str:
        label = ports.get(int(match.group(1)))
        return f"{label} port {match.group(1)}" if label else match.group(0)

    return re.sub(r"(?<!distribution )\bport (\d+)", name, sentence, count=1)


def _startup_error(messages: Sequence[str]) -> str:
    """Return the first error of a failed boot as one line, or "" if there is none.

    It begins at a heading such as "Error during startup:", and ends at an empty line, at "BOOT FAILED", or after 12
    lines.
    """
    for start, message in enumerate(messages):
        if message.startswith(("Error during startup:", "Exception during startup:", "ERROR: ")):
            block: list[str] = []
            for following in messages[start : start + 12]:
                # An empty line ends the error, except for the one right after this heading.
                is_end = not following.strip() and block != ["Exception during startup:"]
                if is_end or following.startswith("BOOT FAILED"):
                    break
                block.append(following.strip())
            return " ".join(block).removeprefix("Error during startup: ").removeprefix("ERROR: ")
    return ""


def _signal(status: int | None) -> int:
    """Return the number of the signal that ended the broker, or 0 if it exited by itself.

    A signal shows as a negative status, or as 128 plus its number if a shell reports it.
    """
    if status is None:
        return 0
    number = -status if status < 0 else status - 128
    return number if 0 < number < signal.NSIG else 0


def _by_status(status: int | None, messages: Sequence[str]) -> str:
    """Explain an exit by its status, and by the last line of output if no signal caused it."""
    if status is None:
        return "the broker exited; its exit status is unknown"
    number = _signal(status)
    if number == signal.SIGKILL:
        return "the broker was killed (SIGKILL): by hand, or by the kernel because memory ran out"
    if number:
        names = {named.value: named.name for named in signal.Signals}  # most real-time signals have no name
        return f"the broker was ended by {names.get(number, f'signal {number}')}"
    last_line = next((message for message in reversed(messages) if message.strip()), "")
    return f"the broker exited with status {status}" + (f": {last_line.strip()}" if last_line else " without output")


# In each of the following tables the first match wins, so the most specific pattern comes first. The explanation
# beside a pattern may refer to its groups.
_CONFIGURATION_ERRORS = (
    (r"attempted to set unknown variable: (\S+)", r"there is no setting named \1"),
    (r"Syntax error in (\S+) after (line \d+)", r"syntax error in \1 after \2"),
    (r"Error transforming datatype for: (\S+)\n\s*-?\s*(.+)", r"\1: \2"),
    (r"Error (?:preparing|parsing|validating) configuration[^\n]*\n\s*-?\s*(.+)", r"\1"),
    (r"rabbitmq-server: (\d+): (/[^\s:]*conf[^\s:]*): (.+)", r"\2 line \1: \3"),  # dash
    (r"(/[^\s:]*conf[^\s:]*): (line \d+): (.+)", r"\1 \2: \3"),  # other shells
    (r'enabled_plugins_file,\s*"([^"]+)",\s*\{(\d+)', r"syntax error in \1 line \2"),
    (r"failed_to_(?:read|parse)_advanced_config", "syntax error in advanced.config"),
    (r"Invalid value for \$\w+: .+", r"\g<0>"),
    (r"failed_to_deny_deprecated_features[^\n]*", r"\g<0>"),
    (
        r'badmatch,\s*\{error,\s*"(?:provided password does not match the validator|minimum required password length)',
        (
            "credential_validator rejects rmqcluster's own password of 64 hexadecimal digits; "
            "allow that, or add the validator after the first start"
        ),
    ),
)
# Each row has a pattern, whether the failure lasts until the operator changes a file, and the explanation.
_RULES = (
    *((pattern, True, f"broker configuration: {template}") for pattern, template in _CONFIGURATION_ERRORS),
    (r"Cookie file \S+ must be accessible by owner only", True, r"\g<0>: set its mode to 0400"),
    (
        r"could not bind to distribution port (\d+)[^\n]*in use by another node: (\S+)",
        False,
        r"the distribution port \1 is in use by the node \2",
    ),
    (r"could not bind to distribution port (\d+)", False, r"the distribution port \1 is in use"),
    (
        r'node with name "([^"]+)" is already running on host "([^"]+)"',
        False,
        r"a node named \1@\2 is already running on this host",
    ),
    (r"\{acceptor,\{[\d,]+\},\s*(\d+)\},\s*eaddrinuse", False, r"port \1 is in use by another process"),
    (r"eaddrinuse", False, "a port that the broker needs is in use by another process"),
    (
        r"no_reg_reply_from_epmd|register/listen error: \S+",
        False,
        "epmd does not register this node: is something else on its port (ERL_EPMD_PORT)?",
    ),
    (r"epmd error for host (\S+): nxdomain", False, r"the host name \1 does not resolve"),
    (
        r"disabled_required_feature_flag,\s*(\w+)",
        False,
        r"this RabbitMQ version requires the feature flag \1, which is not enabled in its data",
    ),
    (r"incompatible_feature_flags", False, "its feature flags are incompatible with those of its peers"),
    (r'inconsistent_cluster,\s*"([^"]+)"', False, r"its peers no longer list this node: \1"),
    (
        r"timeout_waiting_for_leader",
        False,
        "no majority of the cluster's members answered in time, or they no longer list this node",
    ),
    (
        r"timeout_waiting_for_tables",
        False,
        "the members that ran last did not come up in time, and this node may not serve without them",
    ),
    (r'"([^"]+)",\s*enospc', False, r"no space left on the volume: \1"),
    (r"enospc", False, "no space left on the volume"),
    (r"\bedquot\b", False, "disk quota exceeded on the volume"),
    (r"\b(?:emfile|enfile)\b", False, r"the broker ran out of file descriptors (\g<0>)"),
    (r'"([^"]+)",\s*erofs', True, r"the volume is read-only: \1"),
    (r"\{error,\s*erofs", True, "the volume is read-only"),
    (r'"([^"]+)",\s*eacces', True, r"permission denied: \1"),
    (r"\{error,\s*eacces", True, "permission denied"),
    (r"eheap_alloc: Cannot allocate|[Cc]annot allocate \d+ bytes", False, r"the broker ran out of memory: \g<0>"),
)
# After one of these errors, a file that could not be read need not be damaged.
_SYSTEM_ERROR = re.compile(r"\b(?:eio|erofs|eacces|eperm|enomem|estale|system_limit)\b")
_SYNTAX_ERROR = r'",\s*\{\d+,\s*(?:erl_parse|erl_scan|file_io_server),'
_DAMAGE = (
    (r"wal_checksum_validation_failure|unknown_wal_file_format", "a write-ahead log is corrupt"),
    (r"ra_log_segment_crc_check_failure|invalid_segment_format", "a segment of a Raft log is corrupt"),
    (r"\{case_clause,\{ok,\[\]\}\}\s+rabbit_feature_flags:try_to_read_enabled", "the list of feature flags is blank"),
    (rf"-feature_flags{_SYNTAX_ERROR}", "the list of feature flags cannot be parsed"),
    (rf"/rabbit_serial{_SYNTAX_ERROR}", "rabbit_serial cannot be parsed"),
    (
        rf"corrupt_cluster_status_files|/(?:cluster_nodes\.config|nodes_running_at_shutdown){_SYNTAX_ERROR}",
        "Mnesia's list of members cannot be parsed",
    ),
    (
        r"\*\* FATAL \*\*[^*]{0,1000}\{(?:not_a_dets_file|format_8_no_longer_supported|corrupt_log_file),",
        "Mnesia's schema or log is corrupt",
    ),
)
_WAITS = (
    (r"Successfully synced tables from a peer|Khepri leader elected", ""),  # the wait before this line is over
    (
        r"list of nodes does not contain the local node \['?([\w.-]+@[\w.-]+)",
        r"joins through \1; if this lasts, it is down, unreachable, or has another cookie",
    ),
    (
        r"Could not auto-cluster with node (\S+): (.+)",
        r"cannot join through \1 yet (\2): it is down, unreachable, or has another cookie",
    ),
    (
        r"[Pp]eer discovery.*(?:query|contact|reach).*?(?:node )?'?([\w.-]+@[\w.-]+)'?",
        r"cannot join through \1 yet: it is down, unreachable, or has another cookie",
    ),
    (
        r"Waiting for Mnesia tables for (\d+) ms, (\d+) retries left",
        r"waits for the members that ran last (\2 more tries of \1 ms)",
    ),
    (
        r"[Ww]aiting for Khepri leader for (\d+) ms, (\d+) retries left",
        r"waits for a majority of the cluster's members (\2 more tries of \1 ms)",
    ),
)
