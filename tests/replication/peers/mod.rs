//! Replication with Redis 8.8 and Valkey 9.1. `tests/peers.sh` runs these tests.

mod every_write;
mod grammar;
mod values;
