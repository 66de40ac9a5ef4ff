//! Compatibility of RDB files and DUMP payloads between Redis and Basalt, in every encoding.

mod files;
mod hashes;
mod lengths;
mod lists;
mod sets;
mod streams;
