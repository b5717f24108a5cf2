"""Reads a fault's patch, applies it to a copy of the checkout, and judges the test that runs there."""

import hashlib
import os
import shutil
import signal
import subprocess
import sys
import sysconfig
import time
import venv
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from tempfile import TemporaryDirectory
from xml.etree import ElementTree

from tests.suites.catalog import Case, path_of
from tests.suites.report import survey
from tests.suites.results import VARIABLE, Checkout, Result, Results, Standing, standing

ROOT = Path(__file__).resolve().parents[2]
PATCHES = Path(__file__).resolve().parent
LOGS = "past-faults"  # below the records
TEST_SECONDS = 3600.0  # only for a pytest that hangs: each test has a timeout of its own
CLEAN_UP_SECONDS = 120.0
STALE_PATCH_ERRORS = ("ImportError", "ModuleNotFoundError", "NameError", "SyntaxError")


class Verdict(StrEnum):
    CAUGHT = "caught"
    NOT_CAUGHT = "NOT caught"
    DOES_NOT_APPLY = "does not apply"
    BROKEN = "broken"


@dataclass(frozen=True, slots=True)
class Fault:
    patch: Path
    fixed_by: str
    test: str
    rabbitmq: str | None

    @classmethod
    def read(cls, patch: Path) -> "Fault":
        header = patch.read_text().partition("\n--- ")[0]
        fields = dict(line.split(": ", 1) for line in header.splitlines() if ": " in line)
        if not {"Fixed-by", "Test"} <= fields.keys():
            raise ValueError(f"{patch} needs the lines `Fixed-by: COMMIT` and `Test: NODE_ID` above its diff")
        return cls(patch, fields["Fixed-by"], fields["Test"], fields.get("RabbitMQ"))

    @property
    def variables(self) -> dict[str, str]:
        return {"RABBITMQ": self.rabbitmq} if self.rabbitmq else {}

    def catchers(self, cases: Iterable[Case]) -> list[Case]:
        """Its test, with those of its parameters that are in the release suite."""
        return [case for case in cases if case.is_release and case.is_within(self.test)]


def all_faults() -> list[Fault]:
    return [Fault.read(patch) for patch in sorted(PATCHES.glob("*.patch"))]


def why_not_applicable(fault: Fault, checkout: Path) -> str:
    """Git's complaint, or nothing if the patch applies. Changes no file."""
    argv = ["git", "apply", "--check", str(fault.patch)]
    check = subprocess.run(argv, cwd=checkout, capture_output=True, text=True, check=False)
    return check.stderr.strip() if check.returncode else ""


def run(fault: Fault, catchers: Sequence[Case], checkout: Path, records: Path) -> tuple[Verdict, str]:
    """The verdict and its reason. A fault that was caught is recorded, like a test that has passed."""
    if complaint := why_not_applicable(fault, checkout):
        return Verdict.DOES_NOT_APPLY, complaint
    if not catchers:
        return Verdict.BROKEN, f"the release suite has no test {fault.test}"
    code, results = Checkout(checkout), Results(records, {**os.environ, **fault.variables})
    name, began = f"{LOGS}/{fault.patch.name}", time.time()
    fingerprint = code.fingerprint(path_of(fault.test)) + hashlib.sha256(fault.patch.read_bytes()).hexdigest()
    if (last := results.read(name).get(name)) and standing(last, fingerprint) is Standing.PASSED:
        return Verdict.CAUGHT, f"as recorded on {last.commit}: {last.reason}"
    if unproved := [row.case for row in survey(catchers, results, code) if row.standing is not Standing.PASSED]:
        verdict, reason = _run_in_copy(fault, unproved, checkout, records, is_patched=False)
        if verdict is not Verdict.NOT_CAUGHT:
            return Verdict.BROKEN, f"the test does not pass without the patch: {reason}"
    verdict, reason = _run_in_copy(fault, catchers, checkout, records, is_patched=True)
    if verdict is Verdict.CAUGHT:
        ended = time.time()
        results.write(name, Result(Standing.PASSED, code.commit, fingerprint, ended - began, began, ended, reason))
    return verdict, reason


def _run_in_copy(
    fault: Fault, cases: Sequence[Case], checkout: Path, records: Path, *, is_patched: bool
) -> tuple[Verdict, str]:
    log = records / LOGS / f"{fault.patch.stem}{'' if is_patched else '.unpatched'}.log"
    log.parent.mkdir(parents=True, exist_ok=True)
    with TemporaryDirectory(prefix="rmqcluster-fault-") as name:
        Path(name).chmod(0o755)  # root's brokers and tasks run as other users
        copy, report = Path(name) / "checkout", Path(name) / "report.xml"
        _copy_checkout(checkout, copy)
        if is_patched:
            subprocess.run(["git", "apply", str(fault.patch)], cwd=copy, check=True)
        _make_venv(copy)
        variables = {**fault.variables, VARIABLE: "" if is_patched else str(records)}
        if not _run_pytest(copy, [f"--junitxml={report}", *(case.id for case in cases)], variables, log):
            return Verdict.BROKEN, f"pytest did not end within {TEST_SECONDS:g} s"
        return judge(report)


def judge(report: Path) -> tuple[Verdict, str]:
    """Only a failure in a test's own body counts: a fixture also fails on a machine that is busy or incomplete."""
    cases = ElementTree.parse(report).findall(".//testcase") if report.exists() else []
    if not cases:
        return Verdict.BROKEN, "pytest ran no test"
    for tag, verdict in (("failure", Verdict.CAUGHT), ("error", Verdict.BROKEN), ("skipped", Verdict.BROKEN)):
        for outcome in (outcome for case in cases for outcome in case.findall(tag)):
            reason = outcome.get("message", "").partition("\n")[0]
            return Verdict.BROKEN if reason.startswith(STALE_PATCH_ERRORS) else verdict, f"{tag}: {reason}"
    return Verdict.NOT_CAUGHT, "the test passed"


def _copy_checkout(checkout: Path, copy: Path) -> None:
    """With uncommitted changes, and with the history, from which some tests take earlier releases."""
    subprocess.run(["git", "clone", "--quiet", "--shared", "--no-checkout", str(checkout), str(copy)], check=True)
    subprocess.run(["git", "read-tree", "HEAD"], cwd=copy, check=True)
    argv = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    for name in subprocess.check_output(argv, cwd=checkout, text=True).split("\0"):
        if name and os.path.lexists(checkout / name):
            (copy / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(checkout / name, copy / name, follow_symlinks=False)


def _make_venv(copy: Path) -> None:
    """This environment's packages and programs, with the copy as its editable install.

    PYTHONPATH would not do: many tests start commands with an environment of their own, and make uses `.venv`.
    """
    target = copy / ".venv"
    venv.create(target, symlinks=True)
    packages = Path(sysconfig.get_path("purelib"))
    copied_packages = target / packages.relative_to(sys.prefix)
    for package in packages.iterdir():
        copied = copied_packages / package.name
        if "rmqcluster" not in package.name:
            copied.symlink_to(package)
        elif package.is_dir():  # no link: `make setup` installs the project again, and would delete these files
            shutil.copytree(package, copied)
        else:
            copied.write_text(f"{copy}\n")
    for program in Path(sysconfig.get_path("scripts")).iterdir():
        copied = target / "bin" / program.name
        if program.is_file() and not copied.exists():
            shutil.copy2(program, copied)
            copied.write_bytes(copied.read_bytes().replace(f"#!{sys.prefix}/".encode(), f"#!{target}/".encode(), 1))


def _run_pytest(copy: Path, arguments: Sequence[str], variables: dict[str, str], log: Path) -> bool:
    """Whether pytest ended in time."""
    programs = copy / ".venv" / "bin"
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"} | variables
    environment["PATH"] = f"{programs}{os.pathsep}{environment['PATH']}"
    argv = [str(programs / "python"), "-m", "pytest", "--exitfirst", "--tb=short", *arguments]
    with (
        log.open("w") as output,
        subprocess.Popen(argv, cwd=copy, env=environment, stdout=output, stderr=subprocess.STDOUT) as pytest,
    ):
        try:
            pytest.wait(TEST_SECONDS)
        except subprocess.TimeoutExpired:
            pytest.send_signal(signal.SIGINT)
            return False
        finally:
            _await_clean_up(pytest)
    return True


def _await_clean_up(pytest: "subprocess.Popen[bytes]") -> None:
    """An interrupted pytest still has to end its clusters, with the code of the copy."""
    try:
        pytest.wait(CLEAN_UP_SECONDS)
    except subprocess.TimeoutExpired:
        pytest.kill()
