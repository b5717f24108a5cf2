"""The commands that watch a cluster, in their one spelling, on a stack; and what is forwarded to its containers."""

import io
import json
import subprocess
import sys
import tarfile
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path

import pytest

from rmqcluster.base.process import programs
from rmqcluster.cli import main, terminal
from rmqcluster.cli.watch import monitor as watching
from rmqcluster.cli.watch import stack_doctor
from rmqcluster.cluster.core.hosts import COMMAND_VARIABLE
from rmqcluster.cluster.status.model import Verdict
from rmqcluster.deploy.swarm.deploy import drill
from rmqcluster.deploy.swarm.deploy.inside import Inside
from rmqcluster.deploy.swarm.engine import containers
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.deploy.swarm.facts import ROLE_LABEL, EngineUnavailable
from tests.support.common import PATIENCE_SECONDS
from tests.support.engine_server import TEMPLATE, EngineServer, Run, frame

# In place of `docker exec`: it runs the copying on this machine, and records a command with the files that it names.
DOCKER = """
import json, os, pathlib, sys
flags = [word for word in sys.argv[2:] if word.startswith(("--env=", "-i", "-t"))]
argv = sys.argv[3 + len(flags):]
if argv[0] == "sh" and "mkdir" in argv[2]:
    pathlib.Path(sys.argv[0]).with_name("copy").write_bytes(sys.stdin.buffer.read())
else:
    pathlib.Path(sys.argv[0]).with_name("call").write_text(json.dumps({"flags": flags, "argv": argv}))
"""


@pytest.fixture
def typed(run: Run, server: EngineServer, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Run:
    """`rmqcluster --stack fog …`, where no stack's files are."""
    monkeypatch.setenv("DOCKER_HOST", server.environment["DOCKER_HOST"])

    def call(*arguments: str) -> tuple[int, str, str]:
        return main.run(["--stack", "fog", *arguments]), *capsys.readouterr()

    return call


@pytest.fixture
def docker(deployed: EngineServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The directory with the last `call`, and the last `copy` of a file."""
    program = tmp_path / "docker"
    program.write_text(f"#!{sys.executable}\n{DOCKER}")
    program.chmod(0o755)
    monkeypatch.setattr(Engine, "program", lambda _: str(program))
    scheduler = {"Name": "fog_scheduler", "TaskTemplate": TEMPLATE, "Labels": {}}
    deployed.answers["GET /services"][1].append({"ID": "id-scheduler", "Version": {"Index": 1}, "Spec": scheduler})
    deployed.commands.append(frame(""))  # the removal of copies
    return tmp_path


def last_call(docker: Path) -> dict[str, list[str]]:
    return json.loads((docker / "call").read_text())


def test_the_status_of_a_stack_that_is_not_deployed_is_unknown(typed: Run) -> None:
    code, out, _ = typed("status")
    json_code, document, _ = typed("status", "--json")

    assert (code, json_code) == (2, 2)
    assert out.startswith("UNKNOWN  ")
    assert json.loads(document)["verdict"] == "unknown"
    assert json.loads(document)["do"] == ["rmqcluster --stack DIR up"]


@pytest.mark.parametrize(("verb", "code"), [("status", 2), ("health", 2), ("doctor", 1)])
def test_without_an_engine_there_is_still_a_report(typed: Run, tmp_path: Path, monkeypatch, verb, code) -> None:
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/nobody.sock")
    text, document = typed(verb), typed(verb, "--json")

    assert (text[0], document[0]) == (code, code)
    assert text[1]
    assert json.loads(document[1])


def test_doctor_tells_the_member_how_much_time_is_left(typed: Run, docker: Path, monkeypatch) -> None:
    monkeypatch.setattr(stack_doctor.overlay.Waiting, "seconds_left", lambda *_: stack_doctor.MEMBER_SECONDS_MIN)

    assert typed("doctor")[0] == 0
    assert "--env=STACK_DOCTOR_SECONDS=3" in last_call(docker)["flags"]


def test_doctor_fails_if_no_time_is_left_for_the_member(typed: Run, docker: Path, monkeypatch) -> None:
    monkeypatch.setattr(stack_doctor, "TOTAL_SECONDS", 0.0)
    code, out, _ = typed("doctor")

    assert (code, out.split()[:4]) == (1, ["WRONG", "stack:", "no", "result"])
    assert not (docker / "call").exists()


def test_a_status_is_that_of_a_member_with_advice_for_this_shell(typed: Run, deployed: EngineServer) -> None:
    deployed.answers["GET /exec/x1/json"] = (200, {"Running": False, "ExitCode": 1})
    deployed.commands.append(frame("DEGRADED  2 of 3\n"))
    code, out, _ = typed("status")

    assert (code, out.splitlines()[0]) == (1, "DEGRADED  2 of 3")
    assert "rabbitmq3  no task" in out
    assert deployed.bodies[0]["Cmd"] == ["rmqcluster", "status"]
    assert f"{COMMAND_VARIABLE}=rmqcluster --stack fog" in deployed.bodies[0]["Env"]


@pytest.mark.parametrize("verb", ["status", "health"])
def test_a_watcher_outlives_a_container(typed: Run, deployed: EngineServer, monkeypatch, verb: str) -> None:
    """It watches from this host, so an earlier release never gets `--watch`."""
    codes = iter([137, 0])
    deployed.answers["GET /exec/x1/json"] = lambda: (200, {"Running": False, "ExitCode": next(codes)})
    deployed.commands += [frame(""), frame('{\n"verdict": "healthy"}')]
    readings = []
    monkeypatch.setattr(terminal, "watch", lambda read, *_, **__: readings.extend([read(), read()]))
    typed(verb, "--watch", "--json")

    assert [(code, json.loads(line)["verdict"]) for code, (line,) in readings] == [(2, "unknown"), (0, "healthy")]
    assert "--watch" not in str(deployed.bodies)


def names_in(file: str) -> list[str]:
    with tarfile.open(file) as archive:
        return archive.getnames()


def test_a_bundle_ends_up_on_this_host(typed: Run, deployed: EngineServer) -> None:
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w:gz") as archive:
        archive.addfile(tarfile.TarInfo("rmqcluster/doctor.txt"), io.BytesIO())
    deployed.commands.append(frame(packed.getvalue()))

    assert typed("bundle", "b.tar.gz") == (0, "b.tar.gz\n", "")
    assert names_in("b.tar.gz") == ["rmqcluster/services.txt", "rmqcluster/doctor.txt"]
    assert typed("bundle", "b.tar.gz")[0] == 64


def test_a_bundle_without_a_member_has_swarms_view(typed: Run) -> None:
    code, _, err = typed("bundle", "b.tar.gz")

    assert (code, names_in("b.tar.gz")) == (0, ["rmqcluster/services.txt", "rmqcluster/status.txt"])
    assert "only Swarm's view" in err


def test_a_drill_gets_only_the_options_that_were_typed(typed: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    calls = []
    monkeypatch.setattr(drill, "run", lambda _, arguments, *__, **___: calls.append(arguments) or 1)

    assert typed("drill", "--seconds", "5", "--json")[0] == 1
    assert calls == [["--seconds=5", "--json"]]


def test_a_monitor_goes_on_in_another_one_shot_container(typed: Run, deployed: EngineServer, monkeypatch) -> None:
    names, codes, used = iter("ab"), iter([137, 78]), []
    monkeypatch.setattr(watching, "STEADY_SECONDS", 0.0)
    monkeypatch.setattr(containers, "one_shot", lambda *_, **__: nullcontext(next(names)))
    monkeypatch.setattr(Inside, "attach_to", lambda _, container, *__, **___: used.append(container) or next(codes))

    assert (typed("monitor")[0], used) == (78, ["a", "b"])
    assert "rmqcluster --stack fog ui" in typed("monitor", "--http")[2]


def test_a_monitor_that_is_always_killed_pauses_and_gives_up(typed: Run, deployed: EngineServer, monkeypatch) -> None:
    pauses, codes = [], iter([137] * 100)
    monkeypatch.setattr(
        watching, "RESTARTING", replace(watching.RESTARTING, sleep=pauses.append, monotonic=lambda: sum(pauses))
    )
    monkeypatch.setattr(containers, "one_shot", lambda *_, **__: nullcontext("a"))
    monkeypatch.setattr(Inside, "attach_to", lambda *_, **__: next(codes, 0))

    code, _, err = typed("monitor")

    assert code == 69
    assert "was killed soon after its start" in err.splitlines()[-1]
    assert 2 <= len(pauses) <= 10
    assert min(pauses) >= 1


def test_logs_are_chosen_by_member_level_and_time(typed: Run, deployed: EngineServer) -> None:
    levels = ("error", "warning", "info")
    log = [f"2026-01-01T00:00:0{n}.123456789Z 2026-01-01 00:00:0{n}Z [{level}] x\n" for n, level in enumerate(levels)]
    deployed.answers |= {
        "GET /services/id-rabbitmq2": (200, {"Spec": {"TaskTemplate": TEMPLATE}}),
        "GET /services/id-rabbitmq2/logs": (200, b"".join(map(frame, log))),
    }
    code, out, _ = typed("logs", "--member", "2", "--level", "warning", "--lines", "1", "--since", "1h", "--json")
    (line,) = json.loads(out)

    assert (code, line["member"], line["level"]) == (0, "rabbit@rabbitmq2", "warning")
    assert line["at"] == "2026-01-01T00:00:01.123456+00:00"
    assert any("/logs?" in address and "since=0" not in address for address in deployed.asked)


def test_followed_logs_repeat_no_line(typed: Run, deployed: EngineServer) -> None:
    first = frame("2026-01-01T00:00:01.000000000Z first\n")
    logs = iter([first, first + frame("2026-01-01T00:00:02.000000000Z second\n")])
    deployed.answers |= {
        "GET /services/id-redis": (200, {"Spec": {"TaskTemplate": TEMPLATE}}),
        "GET /services/id-redis/logs": lambda: (200, next(logs)),
    }

    assert typed("logs", "--follow", "redis")[:2] == (0, "redis      | first\nredis      | second\n")


def test_a_payload_is_copied_into_the_stack_and_removed(typed: Run, docker: Path, deployed: EngineServer) -> None:
    Path("in.bin").write_bytes(b"\0\xff")

    assert typed("task", "submit", "--payload", "@in.bin", "--wait", "hello")[0] == 0
    _, _, _, payload, *rest = last_call(docker)["argv"]
    assert ((docker / "copy").read_bytes(), rest) == (b"\0\xff", ["--wait", "--", "hello"])
    *removal, directory = deployed.bodies[0]["Cmd"]
    assert removal == ["rm", "-rf"]
    assert payload.startswith(f"--payload=@{directory}/")
    assert typed("task", "submit", "--payload", "@missing", "hello")[0] == 64


def test_modules_are_imported_on_this_host(typed: Run, docker: Path) -> None:
    Path("forwarded_jobs.py").write_text("from rmqcluster.tasks import task\n\n@task\ndef greet():\n    pass\n")

    assert typed("task", "definitions", "apply", "--app", "forwarded_jobs", "--yes")[0] == 0
    assert last_call(docker)["argv"][:-1] == ["rmqcluster", "task", "definitions", "apply", "--yes"]
    assert "greet" in (docker / "copy").read_text()


def test_a_file_of_definitions_is_copied(typed: Run, docker: Path) -> None:
    Path("my report.toml").write_text("[report]\n")

    assert typed("task", "definitions", "apply", "my report.toml")[0] == 0
    assert last_call(docker)["argv"][-1].endswith("/my_report.toml")
    assert (docker / "copy").read_text() == "[report]\n"


def test_advice_is_for_the_shell_in_which_it_is_read(typed: Run, run: Run, docker: Path) -> None:
    run("--stack", "fog", "queues")
    assert f"--env={COMMAND_VARIABLE}=rmqcluster --stack fog" in last_call(docker)["flags"]
    typed("shell", "rabbitmq")
    assert f"--env={COMMAND_VARIABLE}=" in last_call(docker)["flags"]


def test_ctrl_c_reaches_the_command_inside(typed: Run, docker: Path, deployed: EngineServer, monkeypatch) -> None:
    """The script that is sent ends the process with the mark of this call."""
    marks = []

    def interrupted(argv: list[str], _environment: object) -> int:
        marks.extend(word.removeprefix("--env=") for word in argv if word.startswith("--env=STACK_CALL="))
        raise KeyboardInterrupt

    monkeypatch.setattr(programs, "attach", interrupted)
    typed("queues")
    name, value = marks[0].split("=")
    waiting = "import signal; signal.signal(2, signal.SIG_DFL); print(flush=True); signal.pause()"
    with subprocess.Popen([sys.executable, "-c", waiting], env={name: value}, stdout=subprocess.PIPE) as command:
        try:
            command.stdout.readline()
            subprocess.run(deployed.bodies[0]["Cmd"], timeout=PATIENCE_SECONDS, check=True)
            assert command.wait(PATIENCE_SECONDS) == -2
        finally:
            command.kill()


def exits_with(deployed: EngineServer, *codes: int) -> None:
    remaining = iter(codes)
    deployed.answers["GET /exec/x1/json"] = lambda: (200, {"Running": False, "ExitCode": next(remaining)})


@pytest.mark.parametrize("form", [[], ["--json"]])
def test_a_member_decides_whether_warnings_fail_the_status(typed: Run, deployed: EngineServer, form) -> None:
    exits_with(deployed, 1)
    deployed.commands.append(frame("{}"))

    assert typed("status", "--fail-on-warning", *form)[0] == 1
    assert deployed.bodies[0]["Cmd"] == ["rmqcluster", "status", "--fail-on-warning", *form]


@pytest.mark.parametrize("form", [[], ["--json"]])
def test_warnings_that_an_old_member_cannot_check_do_not_pass(typed: Run, deployed: EngineServer, form) -> None:
    exits_with(deployed, 64)
    deployed.commands.append(frame(""))
    code, out, _ = typed("status", "--fail-on-warning", *form)

    assert code == Verdict.UNKNOWN.exit_code
    assert "exit code 64" in out


@pytest.mark.parametrize("form", [[], ["--json"]])
def test_top_is_that_of_a_member_or_says_why_not(typed: Run, deployed: EngineServer, form) -> None:
    exits_with(deployed, 0, 64)
    deployed.commands += [frame("{}"), frame("")]

    assert typed("top", *form)[:2] == (0, "{}\n")
    code, out, _ = typed("top", *form)
    assert code == 69
    assert "exit code 64" in out


@pytest.mark.parametrize("codes", [(1,), (64, 0)], ids=["this release", "an earlier release"])
def test_a_member_learns_which_workers_are_missing(typed: Run, deployed: EngineServer, codes) -> None:
    worker = {"Name": "fog_worker", "TaskTemplate": TEMPLATE, "Labels": {ROLE_LABEL: "worker"}}
    worker["Mode"] = {"Replicated": {"Replicas": 2}}
    deployed.answers["GET /services"][1].append({"ID": "id-worker", "Version": {"Index": 1}, "Spec": worker})
    exits_with(deployed, *codes)
    deployed.commands += [frame("{}") for _ in codes]

    assert typed("status")[0] == codes[-1]
    assert deployed.bodies[0]["Cmd"] == ["rmqcluster", "status", "--stopped=worker (2 of 2)"]


def test_a_member_that_cannot_be_told_of_a_missing_proxy_still_shows_its_status(
    typed: Run, deployed: EngineServer
) -> None:
    proxy = {"Name": "fog_rabbitmq-proxy", "TaskTemplate": TEMPLATE, "Labels": {ROLE_LABEL: "proxy"}}
    deployed.answers["GET /services"][1].append({"ID": "id-proxy", "Version": {"Index": 1}, "Spec": proxy})
    exits_with(deployed, 64, 1)
    deployed.commands += [frame("{}"), frame("{}")]

    assert typed("status")[0] == 1
    options = [body["Cmd"][2:] for body in deployed.bodies if "Cmd" in body]
    assert options == [["--proxies", "0", "1"], []]


@pytest.mark.parametrize("info_status", [200, 500])
def test_a_member_learns_that_swarm_did_not_answer(typed: Run, deployed, monkeypatch, info_status):
    def tasks(engine, service, real=Engine.tasks):
        if service == "id-worker":
            raise EngineUnavailable("the swarm has no leader")
        return real(engine, service)

    worker = {"Name": "fog_worker", "TaskTemplate": TEMPLATE, "Labels": {ROLE_LABEL: "worker"}}
    deployed.answers["GET /services"][1].append({"ID": "id-worker", "Version": {"Index": 1}, "Spec": worker})
    deployed.answers["GET /info"] = info_status, deployed.answers["GET /info"][1] | {"message": "busy"}
    monkeypatch.setattr(Engine, "tasks", tasks)
    exits_with(deployed, 1)
    deployed.commands.append(frame("DEGRADED"))

    code, text, _ = typed("status")

    assert (code, text.split()[0]) == (1, "DEGRADED")
    told = [body["Cmd"] for body in deployed.bodies if "Cmd" in body][-1][2]
    assert told.startswith("--swarm-error=")
    assert told.endswith("the swarm has no leader")


def test_a_worker_node_keeps_the_verdict_of_its_member(typed: Run, deployed) -> None:
    deployed.answers["GET /info"] = 200, {"Swarm": {"LocalNodeState": "active", "ControlAvailable": False}}
    deployed.answers["GET /services"] = 503, {"message": "This node is not a swarm manager."}
    exits_with(deployed, 0)
    deployed.commands += [frame(json.dumps({"verdict": "healthy", "reasons": [], "do": []}))]

    code, out, _ = typed("status", "--json")

    assert (code, json.loads(out)["verdict"]) == (0, "healthy")
    assert deployed.bodies[0]["Cmd"] == ["rmqcluster", "status", "--json"]


@pytest.mark.parametrize("form", [[], ["--json"]])
def test_health_learns_of_a_missing_proxy(typed: Run, deployed: EngineServer, form) -> None:
    proxy = {"Name": "fog_rabbitmq-proxy", "TaskTemplate": TEMPLATE, "Labels": {ROLE_LABEL: "proxy"}}
    deployed.answers["GET /services"][1].append({"ID": "id-proxy", "Version": {"Index": 1}, "Spec": proxy})
    exits_with(deployed, 1)
    deployed.commands.append(frame("{}"))

    assert typed("health", *form)[0] == 1
    assert deployed.bodies[0]["Cmd"] == ["rmqcluster", "health", "--proxies", "0", "1", *form]
