import pytest

from rmqcluster.broker.node import boot_step
from rmqcluster.cluster.core.versions import NEWEST
from rmqcluster.deploy.demo.tcp_ports import free_ports
from tests.contract.broker import PASSWORD, USER, VHOST, Broker
from tests.support.broker_rig import rigs

PLUGINS = ("management", "mqtt", "stomp", "shovel", "federation", "consistent_hash_exchange")


@pytest.fixture(scope="package")
def broker(needs_broker):
    write_script = boot_step.write
    known = "{}.{}.0".format(*NEWEST)
    with pytest.MonkeyPatch.context() as patch, rigs() as [rig]:
        patch.setattr(boot_step, "write", lambda directory, boot, _: write_script(directory, boot, known))
        ports = dict(zip(("mqtt", "stomp"), free_ports(2), strict=True))
        settings = [f"{protocol}.listeners.tcp.1 = 127.0.0.1:{port}" for protocol, port in ports.items()]
        settings += [
            "collect_statistics_interval = 500",
            "quorum_queue.continuous_membership_reconciliation.enabled = false",
        ]
        (rig.base / "conf.d" / "70-contract.conf").write_text("\n".join([*settings, ""]))
        (rig.base / "enabled_plugins").write_text(f"[{','.join(f'rabbitmq_{name}' for name in PLUGINS)}].\n")
        rig.start_ready()
        rig.api.facts()  # opens the socket
        started = Broker(rig, ports)
        started.value(
            """ok = rabbit_vhost:add(VHost, #{default_queue_type => <<"quorum">>}, <<"test">>),
               ok = rabbit_auth_backend_internal:add_user(User, Password, <<"test">>),
               rabbit_auth_backend_internal:set_permissions(User, VHost, <<".*">>, <<".*">>, <<".*">>, <<"test">>)""",
            VHost=VHOST,
            User=USER,
            Password=PASSWORD,
        )
        yield started
