"""The scenarios of tier.py."""
