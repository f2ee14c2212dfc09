"""The workloads on Rekindle and on each system that it is compared with."""
