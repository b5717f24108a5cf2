"""`down` names the members that use up their stop grace period."""

from types import SimpleNamespace

from rmqcluster.deploy.swarm.deploy import acts


def test_only_a_member_that_runs_until_its_limit_is_named(monkeypatch):
    now = 0.0
    monkeypatch.setattr(acts, "time", SimpleNamespace(monotonic=lambda: now))
    spec = {"TaskTemplate": {"ContainerSpec": {"StopGracePeriod": 55 * 10**9}}}
    services = {name: SimpleNamespace(id=name, spec=spec) for name in ("rabbitmq1", "rabbitmq2", "redis")}
    tasks = {name: SimpleNamespace(id=f"{name}.1") for name in services}
    messages = []
    limits = acts.StopLimits(SimpleNamespace(tasks=lambda name: [tasks[name]]), services, messages.append)

    now = 50.0
    limits.report_overdue(tasks.values())
    now = 54.0
    for _ in range(2):
        limits.report_overdue([tasks["rabbitmq2"], tasks["redis"]])

    [message] = messages
    assert message.startswith("rabbitmq2 has not shut down yet, and Swarm kills it after 55 s")
