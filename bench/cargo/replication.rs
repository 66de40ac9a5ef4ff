//! Runs `bench/replication.py`.

mod forward;

use forward::main;
