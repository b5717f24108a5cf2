"""Running a program to its end, outside a supervisor."""

import os

import pytest

from rmqcluster.base.process import programs
from rmqcluster.base.process.programs import Completed


def test_a_program_gets_its_input_place_and_environment(tmp_path):
    script = 'cat; echo " $A $(pwd -P) $(umask)"; printf "\\377" >&2; exit 3'
    done = programs.run(["/bin/sh", "-c", script], 30, env={"A": "1"}, cwd=tmp_path, text="é", umask=0o027)

    assert (done.code, done.out, done.err, done.timed_out) == (3, f"é 1 {tmp_path.resolve()} 0027\n", "\ufffd", False)


@pytest.mark.parametrize(("stderr", "output"), [(programs.MERGED, b"a\nb\n"), (programs.DISCARDED, b"a\n")])
def test_errors_can_be_merged_or_discarded(stderr, output):
    assert programs.run(["sh", "-c", "echo a; echo b >&2"], 30, stderr=stderr) == Completed(0, output)


def test_a_program_past_its_deadline_has_failed():
    done = programs.run(["sleep", "60"], 0.1)

    assert (done.code, done.timed_out, done.err) == (-9, True, "it did not end within 0.1 s")


def test_a_followed_program_gets_its_input_and_tells_its_lines():
    told = []
    said = programs.follow(
        ["sh", "-c", "echo one >&2; cat; echo two >&2; exit 3"], 30, told.append, env=os.environ, content=b"x" * 300_000
    )
    assert (said.code, len(said.stdout), told) == (3, 300_000, ["one", "two"])


def test_a_followed_program_that_stays_silent_is_ended():
    said = programs.follow(["sleep", "60"], 0.05, print, env=os.environ)
    assert (said.timed_out, said.err) == (True, "it was silent for 0.05 s")
