//! The library paths that the released tests and benchmarks import, where the item has another path today.

#![allow(deprecated)]

use basalt::journal::log;
use basalt::persistence::aof_writer;
use basalt::runtime::{self, limits as runtime_limits};
use basalt::shard::limits;
use basalt::{control, replication};

#[test]
fn released_paths_name_the_current_items() {
    assert_eq!(replication::cluster::MAX_BUS_LINKS, control::cluster::MAX_BUS_LINKS);
    assert_eq!(replication::replica::apply::IN_FLIGHT_UNITS, control::replication::replica::apply::IN_FLIGHT_UNITS);
    assert_eq!(replication::replica::load::IN_FLIGHT_BYTES, control::replication::replica::load::IN_FLIGHT_BYTES);
    assert_eq!(log::BEHIND_BYTES, log::BACKPRESSURE_BYTES);
    assert_eq!(aof_writer::MOST_WAITING_BYTES, aof_writer::MAX_PENDING_BYTES);
    assert_eq!(runtime_limits::ACCEPTS_A_TICK, runtime_limits::ACCEPTS_PER_TICK);
    assert_eq!(runtime_limits::MESSAGES_A_TICK, runtime_limits::MESSAGES_PER_TICK);
    assert_eq!(runtime_limits::HANDSHAKE_TIME_A_TICK, runtime_limits::HANDSHAKE_TIME_PER_TICK);
    assert_eq!(limits::OWN_EXPIRIES, limits::MAX_OWN_EXPIRIES);
    assert_eq!(limits::EVICTIONS_A_COMMAND, limits::EVICTIONS_PER_COMMAND);
    assert_eq!(limits::SCRIPT_UNTOLD_BYTES, limits::SCRIPT_DEFERRED_BYTES);
    assert_eq!(limits::COMMANDS_A_TURN, limits::COMMANDS_PER_TURN);
    assert_eq!(limits::OUTPUT_A_TURN_BYTES, limits::OUTPUT_PER_TURN_BYTES);
    assert_eq!(runtime::REPLICATION, runtime::CONTROL);
    assert_eq!(limits::REPLIES_WAITING, limits::MAX_PENDING_REPLIES);
    assert_eq!(limits::REQUESTED_BYTES, limits::MAX_IN_FLIGHT_BYTES);
}
