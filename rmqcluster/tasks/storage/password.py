"""Changes the password of the database role that logs in."""

from psycopg import sql
from psycopg.conninfo import make_conninfo

from rmqcluster.tasks.storage.database import DatabaseUnavailable, connect, translated


def change_password(where: str, password: str) -> None:
    """Safe to repeat. Only a hash goes to the server, which may log statements. Raises DatabaseUnavailable."""
    try:
        connection = connect(where, "rmqcluster-rotate")
    except DatabaseUnavailable:
        connection = connect(make_conninfo(where, password=password), "rmqcluster-rotate")
    with translated(), connection:
        stored = connection.pgconn.encrypt_password(password.encode(), connection.info.user.encode()).decode()
        connection.execute(sql.SQL("alter role current_user password {}").format(stored))
