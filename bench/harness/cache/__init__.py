"""The scenarios of bench/cache.py. Each prints its tables, and returns whether it has met its goals."""
