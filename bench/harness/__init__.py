"""The parts of bench/scaling.py and bench/cache.py. bench/README.md has the method."""
