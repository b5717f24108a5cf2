"""The state of the cluster: one record made from everything that could be read, and its text. Pure."""
