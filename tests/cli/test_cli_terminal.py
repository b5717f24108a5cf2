"""What there is only on a terminal, and that it is nowhere else."""

import re
import signal
import subprocess
import sys

import pytest

from rmqcluster.cli import terminal
from rmqcluster.cli.messages import commands as message_commands
from rmqcluster.errors import CommandFailed
from tests.cli.cli_bench import Bench, Executor, Run
from tests.cli.cli_scenes import A, C, healthy, lost
from tests.support.builders.shown_reports import quiet
from tests.support.common import ENDLESS_SECONDS
from tests.support.terminal import Terminal

pytestmark = pytest.mark.redis
COMMAND = ("-m", "rmqcluster")
TIMES = re.compile(r"\d+s ago *|\d\d:\d\d:\d\dZ")  # with the padding, which shrinks when an age reaches 10s


def test_the_command_line_loads_rich_only_to_draw() -> None:
    """It takes longer to load than `status` takes for everything else."""
    told = "import sys, rmqcluster.cli.main; sys.exit('rich' in sys.modules)"

    assert subprocess.run([sys.executable, "-c", told], check=False).returncode == 0


@pytest.mark.parametrize(("number", "ending"), [(signal.SIGINT, KeyboardInterrupt), (signal.SIGTERM, SystemExit)])
def test_a_signal_that_arrives_twice_does_not_end_the_clean_up(monkeypatch, number, ending) -> None:
    """As under `timeout`. A later one does, because then the operator no longer wants to wait."""
    monkeypatch.setattr(terminal, "ECHO_SECONDS", ENDLESS_SECONDS)
    with terminal.ended_in_order():
        with pytest.raises(ending):
            signal.raise_signal(number)
        signal.raise_signal(number)

        monkeypatch.setattr(terminal, "ECHO_SECONDS", -1.0)
        with pytest.raises(ending):
            signal.raise_signal(number)


def test_a_signal_that_arrives_twice_lets_a_batch_of_messages_end(monkeypatch) -> None:
    monkeypatch.setattr(message_commands, "ECHO_SECONDS", ENDLESS_SECONDS)
    with terminal.ended_in_order(), message_commands._progress(ends_batches=True) as report:
        report(100)
        signal.raise_signal(signal.SIGTERM)
        signal.raise_signal(signal.SIGTERM)
        with pytest.raises(CommandFailed, match="interrupted after 200 messages"):
            report(200)

        monkeypatch.setattr(message_commands, "ECHO_SECONDS", -1.0)
        with pytest.raises(SystemExit):
            signal.raise_signal(signal.SIGTERM)


@pytest.mark.skipif(sys.version_info < (3, 15), reason="imports are lazy since 3.15")
@pytest.mark.parametrize(("words", "is_lazy"), [("status", True), ("--stack . queues", True), ("--demo up", False)])
def test_only_quick_commands_defer_their_imports(words: str, is_lazy: bool) -> None:
    told = "import sys; from rmqcluster.__main__ import main; main(); sys.exit('redis' in sys.modules)"
    done = subprocess.run([sys.executable, "-c", told, *words.split(), "--help"], capture_output=True, check=False)

    assert (done.returncode, done.stderr) == (0 if is_lazy else 1, b"")


@pytest.mark.parametrize(("variable", "value"), [("NO_COLOR", "1"), ("TERM", "dumb")])
def test_without_colours_a_terminal_gets_the_plain_text(bench: Bench, run: Run, variable: str, value: str) -> None:
    """Scripts and people who want no colours read the same."""
    lost(bench)
    with Terminal(*COMMAND, "status", columns=40, **{variable: value}) as screen:
        code = screen.end()

    assert code == 1
    assert TIMES.sub("", screen.text.replace("\r\n", "\n")) == TIMES.sub("", run("status")[1])


def test_a_narrow_terminal_wraps_the_prose_and_no_command(bench: Bench, run: Run) -> None:
    lost(bench)
    with Terminal(*COMMAND, "status", columns=40) as screen:
        screen.end()
    lines = screen.plain.replace("\r\n", "\n").partition("\n\n")[0].splitlines()
    piped = run("status")[1].partition("\n\n")[0]

    assert [line for line in lines if len(line) > 40 and not re.search(r"rmqcluster( |$)", line)] == []
    assert any(re.fullmatch(r" {10}ssh -t \S+ sudo journalctl -u rmqcluster --lines 200", line) for line in lines)
    assert max(map(len, piped.splitlines())) > 80


def test_colours_change_no_word(bench: Bench, run: Run) -> None:
    """On a wide terminal there are colours and the same words in the same places."""
    lost(bench)
    with Terminal(*COMMAND, "status") as screen:
        screen.end()
    lines = [line.rstrip() for line in screen.plain.splitlines()]

    assert "\x1b[1;33mDEGRADED" in screen.text
    assert f"{C} \x1b[1;31mLOST" in screen.text
    assert TIMES.sub("", "\n".join(lines)) == TIMES.sub("", run("status")[1].rstrip())


def test_a_table_that_does_not_fit_becomes_paragraphs(bench: Bench) -> None:
    """Nothing is cut, and no word is broken, where a phone shows 40 columns."""
    healthy(bench)
    bench.store(A).write_workload(quiet())
    with Terminal(*COMMAND, "status", columns=40) as screen:
        screen.end()
    members = screen.plain.partition("\n\n")[2]

    assert "rabbit@a\n  role master, state running," in members
    assert "heartbeat" in members
    assert all(len(line) <= 40 for line in members.splitlines())


@pytest.mark.ci
@pytest.mark.parametrize(("end", "code"), [("q", 0), ("\x03", 0), (signal.SIGTERM, 143), (signal.SIGHUP, 129)])
def test_the_full_screen_ends_in_order(bench: Bench, end: str | signal.Signals, code: int) -> None:
    """Whatever ends it, the terminal is as before; a key ends it with the exit code of what was seen."""
    healthy(bench)
    with Terminal(*COMMAND, "status", "--watch") as screen:
        screen.until("HEALTHY")
        screen.type("\x1a")  # Ctrl-Z
        screen.size(40, rows=12)
        screen.until("more lines do not fit here")
        screen.until("  role master")
        screen.type(end) if isinstance(end, str) else screen.process.send_signal(end)

        assert screen.end() == code
        assert "\x1b[?1049h" in screen.text
        assert screen.is_restored


SLOW = """
import threading
from rmqcluster.cli import terminal
answers = iter([(0, ["first"])])
terminal.watch(lambda: next(answers, None) or threading.Event().wait(), 0.1)
"""


def test_the_full_screen_says_that_nothing_answers() -> None:
    """What is shown looks like the present otherwise."""
    with Terminal("-c", SLOW) as screen:
        screen.until("NO ANSWER")
        screen.type("q")

        assert screen.end() == 0
        assert screen.is_restored


def test_q_ends_the_full_screen_where_sigint_is_ignored() -> None:
    """A script that starts it in the background leaves the signal ignored."""
    with Terminal("-c", SLOW, sigint=signal.SIG_IGN) as screen:
        screen.until("NO ANSWER")
        screen.type("q")

        assert screen.end() == 0


def test_an_operation_shows_that_it_is_waited_for(bench: Bench) -> None:
    """The line is below all others while it lasts, and gone afterwards."""
    healthy(bench)
    with Terminal(*COMMAND, "rebalance", "--yes") as screen:
        screen.until("rebalance 0:0")
        with Executor(bench.store(A), "done"):
            code = screen.end()

        assert code == 0
        assert screen.is_restored
    assert screen.text.rpartition("0:0")[2].endswith("done: so it ended\r\n")


def test_new_events_are_printed_until_ctrl_c(bench: Bench) -> None:
    """Ctrl-C is the expected end: exit 0."""
    bench.event("boot", "first")
    with Terminal(*COMMAND, "history", "--follow") as screen:
        screen.until("first")
        bench.event("boot", "second")
        screen.until("second")
        screen.type("\x03")

        assert screen.end() == 0
