"""Commands that a message tells the operator to type: records, written out for the shell at hand. Pure.

Write one out when its message is made, never at import: the command line chooses the shell later.
"""

import re
from dataclasses import dataclass, replace

# Those that members advise. After any other word, `rmqcluster` is the subject of a sentence.
ADVISED = (
    *("accept", "adopt", "clear", "convert", "explain", "finalize", "forget", "migrate", "provision", "queues"),
    *("recover", "rejoin", "replace", "restore", "resume", "retire", "revive", "status", "task", "wait"),
)
_ADVICE = re.compile(rf"(?<![\w/.-])rmqcluster ({'|'.join(ADVISED)})(?![\w-])")


@dataclass(slots=True)
class Shell:
    """Where the operator types."""

    variables: str = ""  # that took part in choosing the cluster, with a space after each
    program: str = "rmqcluster"
    option: str = ""  # that chooses the cluster

    @property
    def prefix(self) -> str:
        """All that stands before a command's name."""
        return f"{self.variables}{self.program} {self.option}".rstrip()


class Here:
    shell = Shell()  # of this process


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
        return f"{self.variables} {self._prefix()} {self.words}".lstrip()

    def _prefix(self) -> str:
        return Here.shell.prefix


class DemoCommand(Command):
    """One that means the demo, whichever cluster is at hand."""

    def _prefix(self) -> str:
        return replace(Here.shell, option="--demo").prefix


class Chain:
    """Commands of which each runs if the one before has succeeded."""

    def __init__(self, *commands: Command) -> None:
        self.commands = commands

    def __str__(self) -> str:
        return " && ".join(map(str, self.commands))


INIT, BUILD, UP, DOWN, DEMO = Command("init"), Command("build"), Command("up"), Command("down"), DemoCommand("up")
BUILD_UP, DOWN_UP = Chain(BUILD, UP), Chain(DOWN, UP)
STATUS, ADOPT, FINALIZE = Command("status"), Command("adopt"), Command("finalize")
CONVERT, CONVERT_ALL = Command("convert"), Command("convert --all")
MIGRATE = Command("migrate")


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


def from_member(text: str) -> str:
    """Members know no shell, and what they wrote is stored and sent as text. This decodes the commands in it."""
    return _ADVICE.sub(lambda advice: str(Command(advice[1])), text)
