"""The parts of bench/regressions.py."""
