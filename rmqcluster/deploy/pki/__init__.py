"""Issues and checks TLS certificates on the host that deploys a cluster.

Only `model` can be imported without the `cryptography` package, which the cluster's images do not have.
"""
