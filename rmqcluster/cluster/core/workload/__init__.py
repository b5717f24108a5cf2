"""The records for warnings about what applications do to the brokers.

The meters in the brokers deliver a `Sample`, from which the rules in `cluster/workload` make a `WorkloadReport`.
"""
