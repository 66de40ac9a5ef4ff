"""The parts of bench/scaling.py. bench/README.md has the method."""
