"""Creates the outbox table."""

from django.db import migrations, models


class CreateOutbox(migrations.Migration):  # type: ignore[misc]
    initial = True
    operations = (
        migrations.CreateModel(
            name="OutboxEntry",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("task", models.CharField(db_index=True, max_length=32)),
                ("alias", models.CharField(max_length=200)),
                ("aliases", models.TextField()),
                ("destination", models.CharField(max_length=40)),
                ("created_at", models.FloatField()),
                ("batch", models.TextField()),
                ("payloads", models.BinaryField()),
                ("problem", models.TextField(default="")),
            ],
            options={"db_table": "rmqcluster_outbox", "default_permissions": ()},
        ),
    )


Migration = CreateOutbox  # the name that Django looks for
