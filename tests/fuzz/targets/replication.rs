#![no_main]

basalt_fuzz::target!(REPLICATION);
