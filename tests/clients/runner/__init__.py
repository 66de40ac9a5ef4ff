"""Runs real clients through the failovers of a group or a cluster, and judges what their applications see."""
