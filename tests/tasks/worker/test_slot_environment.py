"""The variables of `--env-file` in a slot: where they are, and where they are not."""

from pathlib import Path

import pytest

from rmqcluster.errors import ConfigurationError
from tests.support.slot_rig import Caller, project

VARIABLES = {"KEY": "canary-of-the-file", "DEBUG": "1"}
JOBS = """
import os
from rmqcluster.tasks import task
AT_IMPORT = os.environ["KEY"]

@task
def look():
    return [AT_IMPORT, os.environ["KEY"], os.environ["DEBUG"],
            [name for name in os.environ if os.environ[name] == AT_IMPORT]]

@task
def fail():
    print(AT_IMPORT, 1)
    raise ValueError(f"{AT_IMPORT} 1" + "." * 1977 + AT_IMPORT + "." * 3000)
"""


@pytest.mark.ci
def test_imports_and_tasks_have_them_and_no_log_or_command_line():
    with project() as place:
        (place / "jobs.py").write_text(JOBS)
        caller = Caller(place, environment=VARIABLES)
        try:
            assert caller.value("look", environment=("DEBUG=0",)) == [VARIABLES["KEY"], VARIABLES["KEY"], "0", ["KEY"]]
            failed, script = caller.run("fail"), caller.run(caller.script('echo "$KEY $DEBUG" >&2'))
            slot = Path(f"/proc/{caller.slots._free[0].process.pid}/cmdline").read_text()
        finally:
            caller.slots.close()

    assert (failed.error[:17], failed.log[:6], script.log) == ("ValueError: *** 1", "*** 1\n", "*** 1\n")
    assert "cana" not in f"{failed}{slot}"


@pytest.mark.ci
def test_an_import_that_fails_shows_none():
    with project() as place:
        (place / "jobs.py").write_text(f"{JOBS}\nraise ValueError(AT_IMPORT)")
        with pytest.raises(ConfigurationError, match=r"ValueError: \*\*\*"):
            Caller(place, environment=VARIABLES)
