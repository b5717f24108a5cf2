"""Commands that a message tells the operator to type: records, written out for the shell at hand. Pure.

Write one out when its message is made, never at import: the command line chooses the shell later.
"""

import re
from dataclasses import dataclass

# What stands behind each make target.
ON_STACK = {
    "demo": "demo up",
    **{f"demo-{name}": f"demo {name}" for name in ("status", "kill", "start", "down")},
    **{name: f"swarm {name}" for name in ("env", "build", "up", "down", "restart", "status")},
    **{f"{name}-cli": f"swarm cli {name}" for name in ("rabbitmq", "postgres")},
}
ON_DEMO = {"restart": "demo restart", "status": "--demo status"}  # with TARGET=demo
ARGUMENTS = {"NODE": "{}", "NODES": "--nodes {}", "TASKS=1": "--tasks"}  # of the demo's targets
STACK_ARGUMENTS = {"REUSE_SECRETS=1": "--reuse-secrets"}
# Those that members advise. After any other word, `rmqcluster` is the subject of a sentence.
ADVISED = (
    *("accept", "adopt", "clear", "convert", "explain", "finalize", "forget", "migrate", "provision", "queues"),
    *("recover", "rejoin", "replace", "restore", "resume", "retire", "revive", "status", "task", "wait"),
)
_ADVICE = re.compile(rf"(?<![\w/.-])rmqcluster ({'|'.join(ADVISED)})(?![\w-])")


@dataclass(slots=True)
class Shell:
    """Where the operator types."""

    has_make: bool = True
    is_demo: bool = False
    variables: str = ""  # that lead to the demo's directory, with a space after each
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

    @classmethod
    def naming(cls, words: str, *names: str, **options: str) -> "Command":
        """With users' names, as in `Command.naming("convert --yes", queue, vhost=vhost)`. Nothing may follow it."""
        return cls(with_names(words, *names, **options))

    def __str__(self) -> str:
        shell = Here.shell
        if self.words.startswith(("demo ", "--demo ")):
            return f"{shell.variables}{shell.program} {self.words}"
        return f"{shell.prefix} {self.words}"


class Make:
    """`make TARGET… NAME=VALUE…`, or without a checkout the commands behind it."""

    def __init__(self, *targets: str, **variables: object) -> None:
        self.targets, self.variables = targets, variables

    def __str__(self) -> str:
        shell = Here.shell
        variables = self.variables | ({"TARGET": "demo"} if shell.is_demo and self.targets[0] in ON_DEMO else {})
        if shell.has_make:
            return " ".join([f"{shell.variables}make", *self.targets, *(f"{k}={v}" for k, v in variables.items())])
        return " && ".join(_behind(target, variables, shell) for target in self.targets)


UP, DOWN, BUILD, DEMO = Make("up"), Make("down"), Make("build"), Make("demo")
BUILD_UP, DOWN_UP = Make("build", "up"), Make("down", "up")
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


def _behind(target: str, variables: dict[str, object], shell: Shell) -> str:
    """What is no argument of the command is a variable in its environment."""
    words = [shell.program, (ON_DEMO if "TARGET" in variables else ON_STACK)[target]]
    arguments = ARGUMENTS if target.startswith("demo") else STACK_ARGUMENTS
    for name, value in variables.items():
        if argument := arguments.get(name) or arguments.get(f"{name}={value}"):
            words.append(argument.format(value))
        elif name != "TARGET":
            words.insert(0, f"{name}={value}")
    return shell.variables + " ".join(words)


def names_command(text: str) -> bool:
    return _ADVICE.search(text) is not None


def from_member(text: str) -> str:
    """Members know no shell, and what they wrote is stored and sent as text. This decodes the commands in it."""
    return _ADVICE.sub(lambda advice: str(Command(advice[1])), text)
