"""The HTTP interface of a supervisor: health checks, the status, metrics, the status page and a few operations.

`server.py` starts and stops it, `http_server.py` handles the connections, and `routes.py` lists the paths.
"""
