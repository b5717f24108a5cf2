"""Commands that a message tells the operator to type: records, written out for the shell at hand. Pure.

Write one out when its message is made, never at import: the command line chooses the shell later.
"""

import re
from collections.abc import Iterable
from dataclasses import dataclass, replace


@dataclass(frozen=True, slots=True)
class Shell:
    """Where the operator types."""

    variables: str = ""  # that took part in choosing the cluster, with a space after each
    program: str = "rmqcluster"
    option: str = ""  # that chooses the cluster
    has_files: bool = True  # False for a stack that is known only by its name

    @property
    def prefix(self) -> str:
        """All that stands before a command's name."""
        return f"{self.variables}{self.program} {self.option}".rstrip()


PLAIN = Shell()  # how members write a command: they do not know who will read it, and where


class Here:
    shell = PLAIN  # of this process


@dataclass(frozen=True, slots=True)
class Command:
    """`rmqcluster WORDS`, on the cluster at hand."""

    words: str
    variables: str = ""  # settings for this one run, such as `TLS=1`

    @classmethod
    def naming(cls, words: str, *names: str, **options: str) -> "Command":
        """With users' names, as in `Command.naming("convert --yes", queue, vhost=vhost)`. Nothing may follow it."""
        return cls(with_names(words, *names, **options))

    def __str__(self) -> str:
        return self.written_for(Here.shell)

    def written_for(self, shell: Shell) -> str:
        return f"{self.variables} {shell.prefix} {self.words}".lstrip()


class DemoCommand(Command):
    """One that means the demo, whichever cluster is at hand."""

    def written_for(self, shell: Shell) -> str:
        return super().written_for(replace(shell, option="--demo"))


class DeployCommand(Command):
    """One that needs a stack's files, so its name is not enough."""

    def written_for(self, shell: Shell) -> str:
        return super().written_for(shell if shell.has_files else replace(shell, option="--stack DIR"))


class Chain:
    """Commands of which each runs if the one before has succeeded."""

    def __init__(self, *commands: Command) -> None:
        self.commands = commands

    def __str__(self) -> str:
        return " && ".join(map(str, self.commands))


class Advice(str):
    """A sentence that keeps the commands in it as records, so that each reader can write them for its own shell.

    It is a text to all that print, compare or store it. An f-string keeps only that text; `Advice(a, b)` keeps both.
    """

    parts: tuple[str | Command, ...]
    shell: Shell

    def __new__(cls, *parts: str | Command, written_for: Shell = PLAIN) -> "Advice":
        flat = tuple(inner for part in parts for inner in (part.parts if isinstance(part, Advice) else [part]) if inner)
        texts = (part if isinstance(part, str) else part.written_for(written_for) for part in flat)
        advice = super().__new__(cls, "".join(texts))
        advice.parts, advice.shell = flat, written_for
        return advice

    @classmethod
    def restored(cls, text: str, commands: Iterable[str]) -> "Advice":
        """From its plain text and the words of its commands, in order. A command that was cut short stays text."""
        parts: list[str | Command] = []
        for command in map(Command, commands):
            before, is_there, after = text.partition(command.written_for(PLAIN))
            if is_there:
                parts += [before, command]
                text = after
        return cls(*parts, text)

    @property
    def commands(self) -> list[Command]:
        return [part for part in self.parts if isinstance(part, Command)]


BUILD, UP = DeployCommand("build"), DeployCommand("up")
INIT, DOWN, DEMO = Command("init"), Command("down"), DemoCommand("up")
RECLAIM = DeployCommand("up --reclaim-volumes")
BUILD_UP, DOWN_UP = Chain(BUILD, UP), Chain(DOWN, UP)
STATUS, ADOPT, FINALIZE = Command("status"), Command("adopt"), Command("finalize")
CONVERT, CONVERT_ALL = Command("convert"), Command("convert --all")
MIGRATE = Command("migrate")
PROVISION, REMOVE_LEFTOVERS = Command("provision"), Command("provision --remove-leftovers")
# Its supervisor boots it again. `restart` would wait for a cluster that is whole.
HOW_TO_RESTART = "(run there: rabbitmqctl stop)"


def with_names(words: str, *names: str, **options: str) -> str:
    """`WORDS --option VALUE -- NAME…` for any program: neither it nor the shell takes a name for anything else."""
    parts = [words]
    for option, value in options.items():
        parts.append(f"--{option.replace('_', '-')}{'=' if value.startswith('-') else ' '}{shell_word(value)}")
    return " ".join([*parts, *(["--"] if names else []), *map(shell_word, names)])


def shell_word(text: str) -> str:
    """One argument, on one line. What a terminal would act on is written in the $'…' of bash and zsh."""
    if re.fullmatch(r"[\w@%+=:,./-]+", text, re.ASCII):
        return text
    if text.isprintable():
        return "'" + text.replace("'", "'\"'\"'") + "'"
    return "$'" + "".join(map(_escaped, text)) + "'"


def _escaped(character: str) -> str:
    if character.isprintable() and character not in "\\'!":
        return character
    return "".join(f"\\{byte:03o}" for byte in character.encode(errors="surrogatepass"))


# The only place that looks for commands in a text. It is for text that comes without their records: holds and notes
# of earlier releases, and the events, troubles and errors of any member.
_VERBS = (  # after any other word, `rmqcluster` is the subject of a sentence
    "accept|adopt|clear|convert|explain|finalize|forget|migrate|provision|queues|"
    "recover|rejoin|replace|restore|resume|retire|revive|status|task|wait"
)
_WORDS = rf"((?:{_VERBS})(?![\w-])(?: (?:--[a-z-]+|[\w.-]+@[\w-]+(?:\.[\w-]+)*))*)"


def commands_in(text: str) -> list[str]:
    """The words of each command in a member's text."""
    return re.findall(rf"(?<![\w/.-])rmqcluster {_WORDS}", text)


def from_member(text: str, shell: Shell | None = None) -> str:
    """A member's text with its commands written for the shell, by default this one. Those that already are stay."""
    prefix = (shell or Here.shell).prefix
    return re.sub(
        rf"(?<![\w/.-])(?:{re.escape(prefix)}|rmqcluster) {_WORDS}", lambda match: f"{prefix} {match[1]}", text
    )
