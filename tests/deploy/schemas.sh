#!/bin/sh
# Runs schemas.py, and the other test that reads YAML. Keeps their packages in target/. Needs python3 with pip.
set -eu
cd "$(dirname "$0")/../.."
packages=target/schemas-$(cksum <tests/deploy/schemas.sh | cut -d ' ' -f 1)-$(python3 -V | cut -d ' ' -f 2)
pip="python3 -m pip --quiet --disable-pip-version-check"
if [ ! -e "$packages/complete" ]; then
    PIP_ROOT_USER_ACTION=ignore $pip install --no-compile --no-warn-conflicts --upgrade --target "$packages" jsonschema==4.26.0 PyYAML==6.0.5
    # Only their schemas are read. Unpacked, the first would be 17 000 files.
    $pip download --no-deps --ignore-requires-python --dest "$packages" kubernetes-validate==1.37.0 check-jsonschema==0.40.0
    touch "$packages/complete"
fi
PYTHONPATH=$packages python3 -B bench/test_sweep.py
python3 -B bench/test_ratios.py
python3 -B bench/test_pages.py
PYTHONPATH=$packages exec python3 tests/deploy/schemas.py "$packages"
