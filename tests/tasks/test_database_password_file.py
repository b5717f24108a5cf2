"""A password file from Windows opens the PostgreSQL that was first started with that file."""

from contextlib import closing

import pytest

from rmqcluster.tasks.storage.database import configured_database, connect
from tests.support import backup_rig

pytestmark = [pytest.mark.postgres, pytest.mark.ci]


def test_postgresql_keeps_neither_the_byte_order_mark_nor_the_carriage_return(tmp_path, monkeypatch):
    """initdb drops the line end, and SCRAM ignores the mark. So the stack's own database needs no new password."""
    content = "\ufeffpw\r\n"
    monkeypatch.setattr(backup_rig, "PASSWORD", content)
    (tmp_path / "secret").write_bytes(content.encode())
    with backup_rig.postgres() as server:
        environ = {"POSTGRES_HOST": "127.0.0.1", "POSTGRES_PORT": str(server.port), "POSTGRES_DB": "postgres"}
        environ |= {"POSTGRES_USER": "scheduler", "POSTGRES_PASSWORD_FILE": str(tmp_path / "secret")}
        with closing(connect(configured_database(environ, None), "test")) as connection:
            assert (connection.info.password, connection.pgconn.used_password) == ("pw", True)
