"""Replication over links with limited bandwidth, delay and partitions."""
