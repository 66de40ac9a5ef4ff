#!/bin/sh
# Installs real client libraries, and runs them through failovers. See README.md and --help.
here=$(realpath "$(dirname "$0")")
PYTHONPATH=$here:$here/../deploy exec python3 -B -m runner "$@"
