"""`app` and `env` for the demo: run the user's task functions on its workers, and print an application's settings."""

from pathlib import Path
from shlex import quote

from rmqcluster.base.commands import DemoCommand
from rmqcluster.base.config.settings import TlsMode
from rmqcluster.cli import connecting
from rmqcluster.cli.app_environment import AppEnvironment, ReadByShell, say_left_out
from rmqcluster.cli.connecting import ClientAccess
from rmqcluster.cli.rollout import AppOptions
from rmqcluster.cli.terminal import ended_in_order, say, waiting_for
from rmqcluster.deploy.demo import acts, change, layout, proxy, state, tasks, upgrade
from rmqcluster.deploy.demo.app import deploy
from rmqcluster.deploy.demo.state import APP_ROLE, DemoState
from rmqcluster.errors import OperationRefused


def run_app(application: AppOptions) -> None:
    """Deploy the task functions of the application to the demo's workers."""
    project = Path(application.source or ".")
    demo_path = layout.default_directory()
    state.load(demo_path)  # raises if there is no demo
    secrets_path = Path(application.secrets) if application.secrets else None
    env_path = Path(application.env_file) if application.env_file else None
    with acts.exclusive(demo_path), ended_in_order(), waiting_for("the workers", say) as progress:
        demo = deploy(
            state.load(demo_path),
            layout.find_owner(),
            progress,
            application.modules,
            project,
            secrets_path,
            env_file=env_path,
        )
    tasks.await_app_role(demo)
    say(f'to submit tasks, your application needs RMQCLUSTER_DATABASE_URL:  eval "$({DemoCommand("env")})"')


def environment() -> AppEnvironment:
    """Return the settings with which an application connects to the demo.

    The database's URL is among them only if the demo runs tasks; otherwise a note says how to get it. Raises
    OperationRefused if an earlier release created the demo without an account for applications.
    """
    demo = state.load(layout.default_directory())
    if upgrade.lacks_accounts(demo):
        raise OperationRefused(change.TOO_OLD)
    tls_mode = demo.tls_in_use
    settings: AppEnvironment = {
        "RMQCLUSTER_SERVERS": ",".join(node.amqp_address(tls_mode) for node in demo.nodes),
        "RMQCLUSTER_USER": "app1",
        "RMQCLUSTER_PASSWORD_FILE": str(demo.secret_file("application")),
        **({} if tls_mode is TlsMode.OFF else {"RMQCLUSTER_TLS_CA": str(demo.tls_file("ca"))}),
    }
    if tasks.are_wanted(demo) and demo.secret_file(APP_ROLE).exists():
        settings["RMQCLUSTER_DATABASE_URL"] = ReadByShell(_database(demo))
    else:
        say_left_out("RMQCLUSTER_DATABASE_URL", f"For tasks, first type: {DemoCommand('up --tasks')}")
    return settings | access(demo).environment()


def access(demo: DemoState) -> ClientAccess:
    """Return how the application's account reaches the demo: through its proxy, or else at each member."""
    mode = demo.tls_in_use
    scheme = "amqp" if mode is TlsMode.OFF else "amqps"
    proxied = proxy.addresses(demo)
    members = [node.amqp_address(mode) for node in demo.nodes]
    servers = [f"{scheme}://{proxied[scheme]}"] if scheme in proxied else members
    login = f"app1:$(cat {quote(str(demo.secret_file('application')))})"
    vhost = next((demo.settings[name] for name in state.OWN_VHOST if name in demo.settings), "%2Ffog")
    urls = [f"{server.replace('://', f'://{login}@')}/{vhost}" for server in servers]
    ca = demo.tls_file("ca")
    return ClientAccess(urls, None if mode is TlsMode.OFF else connecting.trust_file(ca, ca.parent))


def _database(demo: DemoState) -> str:
    """Return shell code that expands to the database's URL, and reads the password from its file to do so."""
    # A NUL stands in for the password, so that the URL can be split there.
    before, _, after = tasks.url_as(demo, tasks.APP_USER, "\0").partition("\0")
    return f'{quote(before)}"$(cat {quote(str(demo.secret_file(APP_ROLE)))})"{quote(after)}'
