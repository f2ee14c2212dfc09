"""Isolation, process accounting, and the cluster that the benchmarks run on."""
