"""One way to harm, load and check a cluster, wherever it runs."""
