//! Runs `bench/compare.py`.

mod forward;

use forward::main;
