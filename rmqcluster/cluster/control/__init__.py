"""What an operator may request of the cluster, and how: shared by the command line and HTTP."""
