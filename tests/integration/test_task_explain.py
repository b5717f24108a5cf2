"""The built-in definition `hello` is stored without its defaults. Only PostgreSQL runs here."""

from rmqcluster.deploy.demo import tasks
from rmqcluster.tasks.client import Tasks
from rmqcluster.tasks.storage.listings import DEFINITIONS


def test_a_waiting_hello_is_explained(cluster):
    """Its tier is the default one, in the explanation and in the list."""
    cluster.demo = tasks.start(cluster.demo, cluster.owner, lambda words: None, names=())
    with Tasks(tasks.database(cluster.demo.directory), by="test") as client:
        task = client.submit("hello")
        assert "no scheduler works" in client.explain(task)
        client.rows("update scheduler set until = now() + interval '1 hour' returning true as done")
        assert "no worker of tier small, medium, large" in client.explain(task)
        assert [row["tier"] for row in client.rows(DEFINITIONS)] == [client.definition("hello").tier]
