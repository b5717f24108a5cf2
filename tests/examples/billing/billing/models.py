from uuid import uuid4

from django.db import models


class Invoice(models.Model):
    id = models.UUIDField(primary_key=True, default=uuid4)
    net = models.DecimalField(max_digits=12, decimal_places=2)
    status = models.TextField(default="draft")
    created = models.DateTimeField(auto_now_add=True)
