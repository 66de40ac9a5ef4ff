"""The parts of the scripts in bench/. bench/README.md has the method."""
