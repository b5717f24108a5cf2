"""Works out what systemd makes of a `.env`, which the units of earlier releases name in `EnvironmentFile=`.

No member gets its settings from here. This only shows whether such a unit gives a member other values than `env_file`
reads. The syntax is described in systemd.exec(5).
"""

import re

from rmqcluster.base.config import env_file

_QUOTED = r"""(?:'(?P<single>[^']*)'?|"(?P<double>(?:\\.|[^"\\])*)"?)[ \t]*"""
# A value is any number of quoted parts, and then the rest of its line, in which quotes mean nothing.
_STATEMENT = re.compile(
    rf"""[#;][^\r\n]*
    | (?P<name>[^ \t\r\n][^=\r\n]*)
      (?:=[ \t]* (?P<quoted>(?:{_QUOTED})*) (?P<bare>(?:[ \t]*(?:\\.?|[^ \t\r\n]))*))?""",
    re.DOTALL | re.VERBOSE,
)
_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")


def systemd_values(content: bytes) -> dict[str, str]:
    """Return the variables that a service gets from an `EnvironmentFile=` with this content."""
    values = {}
    for statement in _STATEMENT.finditer(content.decode("utf-8", "surrogateescape")):
        name = (statement["name"] or "").rstrip(" \t")
        if statement["bare"] is not None and _NAME.fullmatch(name):
            quoted = re.sub(_QUOTED, _unquoted, statement["quoted"], flags=re.DOTALL)
            values[name] = quoted + re.sub(r"\\(?:[\r\n]|(.?))", r"\1", statement["bare"])
    return values


def _unquoted(part: re.Match[str]) -> str:
    return part["single"] or re.sub(r"""\\(?:\n|(["\\`$]))""", r"\1", part["double"] or "")


def disagreements(content: bytes, name: str) -> list[str]:
    """Describe each line of the file `name` that systemd and rmqcluster read differently, without showing a value.

    Raises ConfigurationError for a NUL byte.
    """
    parsed = env_file.parse(content, name)
    theirs = systemd_values(content)
    problems = {line.number: line.problem for line in parsed.bad_lines}
    for assignment in {assignment.name: assignment for assignment in parsed.assignments}.values():
        if theirs.get(assignment.name, "") == assignment.value:
            continue
        if assignment.name in theirs:
            problems[assignment.first] = (
                "has another value for the installed unit, because systemd drops a backslash and keeps a # comment; "
                "write the value that the member is to use in quotes, with nothing after them"
            )
        else:
            problems[assignment.first] = (
                "is ignored by the installed unit; remove it, or write it as NAME=value with nothing before the name"
            )
    return [f"{name}: line {number} {problem}" for number, problem in sorted(problems.items())]
