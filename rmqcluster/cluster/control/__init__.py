"""Checks and submits an operator's requests for operations. The command line and the HTTP API share this code.

`plans` and `scaling` prepare a request, `guards` say whether it is refused, and `request` writes it to Redis.
"""
