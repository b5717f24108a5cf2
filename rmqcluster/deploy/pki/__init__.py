"""Certificates on the side that deploys. Only `model` can be imported without `cryptography`, which no image has."""
