"""A password file from Windows opens a Redis that stores the password, and one that stores it as the file has it."""

from pathlib import Path

import pytest

from rmqcluster.base.config.load import load
from rmqcluster.cluster.store.redis_store import RedisStore
from rmqcluster.errors import StoreRefused
from tests.support.redis_server import redis_server

pytestmark = pytest.mark.redis


@pytest.mark.parametrize(("content", "longer"), [("pw\r\n", "pw\r"), ("\ufeffpw\n", "\ufeffpw")])
def test_either_spelling_opens_redis_and_no_other(tmp_path: Path, content: str, longer: str) -> None:
    """Also when Redis changes from one to the other under a running member."""
    (tmp_path / "secret").write_bytes(content.encode())
    with redis_server(tmp_path) as running, running.admin() as admin:
        environ = {"REDIS_HOST": "127.0.0.1", "REDIS_PORT": str(running.port), "REDIS_USER": "member"}
        environ |= {"REDIS_PASS_FILE": str(tmp_path / "secret"), "RMQCLUSTER_HEARTBEAT_SECONDS": "5"}
        settings = load(environ, None, role="client")
        assert "set the password there without it" in " ".join(settings.warnings)
        store = RedisStore(settings, node="rabbit@a", instance="a")

        def set_password(password: str) -> None:
            admin.execute_command("ACL", "SETUSER", "member", "on", "resetpass", f">{password}", "~*", "&*", "+@all")
            admin.execute_command("CLIENT", "KILL", "USER", "member")

        try:
            for password in (longer, "pw", longer):
                set_password(password)
                store.snapshot()
                assert "member" in {one["user"] for one in admin.client_list()}
            set_password("another")
            with pytest.raises(StoreRefused):
                store.snapshot()
        finally:
            store.close()
