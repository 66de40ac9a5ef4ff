#!/bin/sh
# Creates ./secrets with random passwords, for the compose files or a Kubernetes Secret. Fails if it exists.
set -eu
# The directory keeps other users out. The files are mounted one by one and must be readable by the container's user.
mkdir -m 700 secrets
cd secrets
umask 022
for name in node sentinel metrics; do
    od -An -N24 -tx1 /dev/urandom | tr -d ' \n' >"$name-password"
done
printf metrics >metrics-user

cat >node-auth.conf <<END
requirepass $(cat node-password)
masterauth $(cat node-password)
user metrics on >$(cat metrics-password) +info +latency|histogram +latency|latest +slowlog|len +slowlog|get +cluster|info
END
cat >sentinel-auth.conf <<END
requirepass $(cat sentinel-password)
sentinel sentinel-pass $(cat sentinel-password)
sentinel auth-pass group $(cat node-password)
END
