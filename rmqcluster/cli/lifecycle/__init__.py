"""The commands that set up, change and remove a cluster. The cluster's `ClusterDeployment` does their work."""
