//! Runs `bench/persistence.py`.

mod forward;

use forward::main;
