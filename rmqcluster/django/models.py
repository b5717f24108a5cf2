"""The outbox table. `outbox` explains how it is used."""

from django.db import models


class OutboxEntry(models.Model):  # type: ignore[misc]
    """The tasks of one `enqueue`, `submit` or `map`, from their transaction until the task database has them."""

    id = models.BigAutoField(primary_key=True)
    task = models.CharField(max_length=32, db_index=True)  # the id of the first task
    alias = models.CharField(max_length=200)  # of this copy's database; two aliases may lead to the same one
    aliases = models.TextField()  # a JSON list of all databases that got a copy
    destination = models.CharField(max_length=40)  # the task database's identity, or empty for the default one
    created_at = models.FloatField()  # in seconds since 1970, which no setting for time zones affects
    batch = models.TextField()  # JSON: the options, and the id and the payload's size of each task
    payloads = models.BinaryField()
    problem = models.TextField(default="")  # why it was not forwarded at the last try

    class Meta:
        db_table = "rmqcluster_outbox"
        default_permissions = ()
