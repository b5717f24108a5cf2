"""The commands that messages tell the operator to type, kept as objects and printed to suit the operator's shell.

The same advice may have to read `rmqcluster status` or `rmqcluster --demo status`, depending on how the operator has
chosen the cluster. `Here.shell` records that choice. Turn a command into text only when its message is made, and never
at import, because the command line sets `Here.shell` later. This module does no I/O.
"""

import re
from collections.abc import Iterable
from dataclasses import dataclass, replace

from rmqcluster.base.hosting import SERVICE_COMMANDS, Hosting


@dataclass(frozen=True, slots=True)
class Shell:
    """How the operator has to type `rmqcluster` to reach the chosen cluster."""

    variables: str = ""  # the `NAME=value` settings that helped to choose the cluster, each followed by a space
    program: str = "rmqcluster"
    option: str = ""  # the option that chooses the cluster, such as `--demo`
    has_files: bool = True  # False for a stack that is known only by its name
    hosting: Hosting = Hosting.UNKNOWN
    project: str = ""  # a shell word for the name of the stack or of the Compose project, if that is known
    destinations: tuple[tuple[str, str], ...] = ()  # pairs of a host's name and what the operator's ssh calls it

    @property
    def prefix(self) -> str:
        """Everything that comes before a command's name."""
        return f"{self.variables}{self.program} {self.option}".rstrip()


# Members write commands in this form, because they do not know how their reader has chosen the cluster.
PLAIN = Shell()


class Here:
    """Holds the `Shell` for which this process prints commands."""

    shell = PLAIN


@dataclass(frozen=True, slots=True)
class Command:
    """A command for the chosen cluster. `words` is what follows `rmqcluster`, and `str()` gives the whole line."""

    words: str
    variables: str = ""  # settings for this one run, such as `TLS=1`

    @classmethod
    def naming(cls, words: str, *names: str, **options: str) -> "Command":
        """Return a command that includes names chosen by users, safely quoted for the shell.

        An example is `Command.naming("convert --yes", queue, vhost=vhost)`. Append nothing to the result, because
        everything after its `--` is taken for a name.
        """
        return cls(with_names(words, *names, **options))

    def __str__(self) -> str:
        return self.written_for(Here.shell)

    def written_for(self, shell: Shell) -> str:
        verb, _, node = self.words.partition(" ")
        if verb == "logs" and (native := ServiceCommand("logs" if node else "all logs", node).written_for(shell)):
            return native
        return f"{self.variables} {shell.prefix} {self.words}".lstrip()


class DemoCommand(Command):
    """A command that always addresses the demo, whichever cluster was chosen."""

    def written_for(self, shell: Shell) -> str:
        return super().written_for(replace(shell, option="--demo"))


class DeployCommand(Command):
    """A command that needs a stack's files. If the stack was chosen only by name, it is printed with `--stack DIR`."""

    def written_for(self, shell: Shell) -> str:
        return super().written_for(shell if shell.has_files else replace(shell, option="--stack DIR"))


class Chain:
    """Commands that are joined with `&&`, so that each runs only if the previous one has succeeded."""

    def __init__(self, *commands: Command) -> None:
        self.commands = commands

    def __str__(self) -> str:
        return " && ".join(map(str, self.commands))


@dataclass(frozen=True, slots=True)
class ToolCommand:
    """A command of RabbitMQ's own tools. `line` begins with the tool, such as `rabbitmqctl`.

    It may run beside any member, so one that concerns a particular member has to name that with `--node`.
    """

    line: str

    def __str__(self) -> str:
        return self.written_for(Here.shell)

    def written_for(self, shell: Shell) -> str:
        if shell.hosting is Hosting.UNKNOWN:
            return self.line
        return Command(f"shell rabbitmq -- {self.line}").written_for(shell)


@dataclass(frozen=True, slots=True)
class ServiceCommand:
    """What Docker or systemd is to do with a member, such as "stop". Advice leaves it out where it has no command."""

    action: str
    node: str

    def written_for(self, shell: Shell) -> str:
        template = SERVICE_COMMANDS[shell.hosting].get(self.action, "")
        if "{project}" in template and not shell.project:
            return ""
        host = self.node.rpartition("@")[2]
        return template.format(
            rmqcluster=shell.prefix,
            project=shell.project,
            node=shell_word(self.node),
            host=shell_word(host),
            login=shell_word(dict(shell.destinations).get(host, host)),
        )


@dataclass(frozen=True, slots=True)
class LiteralCommand:
    """Another program's command, such as `docker node ls`, which is typed the same way in every shell."""

    line: str

    def written_for(self, _shell: Shell) -> str:
        return self.line


@dataclass(frozen=True, slots=True)
class StepStart:
    """Marks where a step begins in advice that has several. `steps.py` sets it."""


AnyCommand = Command | ToolCommand | ServiceCommand | LiteralCommand
AdvicePart = str | AnyCommand | StepStart


class Advice(str):
    """A sentence that keeps its steps and commands as objects, so that each reader can print them in its own way.

    It is an ordinary string to any code that prints, compares or stores it. In that string, the commands are written
    for the shell `written_for`, which by default is `PLAIN` and not `Here.shell`. Putting it into an f-string loses the
    objects, so join advice with `Advice(first, second)`.
    """

    parts: tuple[AdvicePart, ...]
    shell: Shell

    def __new__(cls, *parts: AdvicePart, written_for: Shell = PLAIN) -> "Advice":
        groups = (part.parts if isinstance(part, Advice) else (part,) for part in parts)
        flat = tuple(inner for group in groups for inner in group if inner)
        advice = super().__new__(cls, _as_line(flat, written_for))
        advice.parts = flat
        advice.shell = written_for
        return advice

    @property
    def commands(self) -> list[Command]:
        """The commands of rmqcluster itself."""
        return [part for part in self.parts if isinstance(part, Command)]


def _as_line(parts: Iterable[AdvicePart], shell: Shell) -> str:
    """Write advice as `(1) do this (2) if that fails: COMMAND`, which JSON shows."""
    line = ""
    step_count = 0
    for part in parts:
        if isinstance(part, StepStart):
            step_count += 1
            line += "(1) " if step_count == 1 else f" ({step_count}) "
        elif isinstance(part, str):
            line += part
        else:
            command = part.written_for(shell)
            line = line + command if command else line.removesuffix(": ")
    return line


BUILD = DeployCommand("build")
UP = DeployCommand("up")
INIT = Command("init")
DOWN = Command("down")
DEMO = DemoCommand("up")
RECLAIM = DeployCommand("up --reclaim-volumes")
BUILD_UP = Chain(BUILD, UP)
DOWN_UP = Chain(DOWN, UP)
STATUS = Command("status")
ADOPT = Command("adopt")
FINALIZE = Command("finalize")
CONVERT = Command("convert")
CONVERT_ALL = Command("convert --all")
PLAN_CONVERSION = Command("convert --all --plan")
MIGRATE = Command("migrate")
PROVISION = Command("provision")
REMOVE_LEFTOVERS = Command("provision --remove-leftovers")


def rabbitmqctl(node: str, arguments: str) -> ToolCommand:
    """Return a command of `rabbitmqctl` for the broker of this member."""
    return ToolCommand(f"rabbitmqctl -n {shell_word(node)} {arguments}")


def orderly_restart(node: str) -> ToolCommand:
    """Return the command that stops one broker, which its supervisor then boots again.

    `restart` and `restart-broker` would not do for a stuck queue, because they need its replicas to have caught up.
    """
    return rabbitmqctl(node, "stop")


def with_names(words: str, *names: str, **options: str) -> str:
    """Return `WORDS --option VALUE -- NAME…`, a command line for any program.

    Values and names are quoted and placed so that neither the shell nor the program can mistake them for anything else.
    """
    parts = [words]
    for option, value in options.items():
        separator = "=" if value.startswith("-") else " "
        parts.append(f"--{option.replace('_', '-')}{separator}{shell_word(value)}")
    return " ".join([*parts, *(["--"] if names else []), *map(shell_word, names)])


def shell_word(text: str) -> str:
    """Quote a text as one shell argument, on one line.

    Control characters, on which a terminal would act, are escaped in the $'…' syntax of bash and zsh.
    """
    if re.fullmatch(r"[\w@%+=:,./-]+", text, re.ASCII):
        return text
    if text.isprintable():
        return "'" + text.replace("'", "'\"'\"'") + "'"
    return "$'" + "".join(map(_escaped, text)) + "'"


def _escaped(character: str) -> str:
    """Return a character as it is written inside $'…': unchanged if it is safe, and otherwise in octal."""
    if character.isprintable() and character not in "\\'!":
        return character
    return "".join(f"\\{byte:03o}" for byte in character.encode(errors="surrogatepass"))


# `from_member` finds our commands in text that arrives without `Command` objects: a member's events, troubles and
# errors. It recognises only the commands in `_VERBS`.
_VERBS = (  # Before any other word, `rmqcluster` is only the subject of a sentence.
    "accept|adopt|clear|convert|doctor|explain|finalize|forget|migrate|provision|queues|"
    "recover|rejoin|replace|restore|resume|retire|revive|shell|status|task|wait"
)
# Matches a verb, and the options and node names that follow it.
_WORDS = rf"((?:{_VERBS})(?![\w-])(?: (?:--[a-z-]+|[\w.-]+@[\w-]+(?:\.[\w-]+)*))*)"


def from_member(text: str, shell: Shell | None = None) -> str:
    """Rewrite the commands in a member's text for `shell`, which by default is this process's.

    Commands that already have that shell's prefix stay as they are.
    """
    prefix = (shell or Here.shell).prefix
    return re.sub(
        rf"(?<![\w/.-])(?:{re.escape(prefix)}|rmqcluster) {_WORDS}", lambda match: f"{prefix} {match[1]}", text
    )
