"""Issues and checks TLS certificates on the host that deploys a cluster.

Only `model` can be imported without the `cryptography` package, which the cluster's images do not have.

Generated certificates last 100 years. A server cannot renew its own without the CA's key, and successors that were
issued in advance would need a reload of every server, and would lie beside the key that they replace.
"""
