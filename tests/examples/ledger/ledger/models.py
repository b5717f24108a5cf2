from django.db import models


class Order(models.Model):
    token = models.TextField(unique=True)
    task = models.TextField()


class Run(models.Model):
    token = models.TextField()
