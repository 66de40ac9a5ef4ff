//! The control executor of a simulated replica: the production code that cuts and dispatches the primary's stream.

use super::world::{HASH_SEED, World};
use crate::control::replication::replica::apply::Applier;
use crate::control::replication::replica::dispatch::Dispatcher;
use crate::control::replication::replica::stream::Stream;
use crate::resp::write_command;
use crate::shard::control::ControlRequest;
use crate::shard::rebalance::slot_moves::Obstacle;
use crate::shard::{Message, ShardIo, Shared};

pub(super) struct Upstream {
    stream: Stream,
    pub applier: Applier,
    dispatcher: Dispatcher,
}

impl Upstream {
    /// Handles a shard's message, or returns it if it does not concern the stream.
    pub(super) fn on_message(&mut self, io: &mut ShardIo, message: Message) -> Option<Message> {
        match message {
            Message::Control(request) => match *request {
                ControlRequest::Applied => self.applier.on_virtual_client_done(),
                ControlRequest::WaveApplied => {}
                ControlRequest::ApplyFailed { command, .. } => panic!("{command} has failed"),
                ControlRequest::Confirmed => self.dispatcher.on_confirmed(),
                ControlRequest::PauseStream(answer) => {
                    self.applier.is_paused = true;
                    answer.send(io, (!self.applier.is_idle()).then_some(Obstacle::Commands));
                }
                ControlRequest::SlotsMoved { slots, answer } => {
                    self.applier.set_slots(slots);
                    answer.send(io, ());
                }
                ControlRequest::ResumeStream(answer) => {
                    self.applier.is_paused = false;
                    answer.send(io, ());
                }
                other => return Some(Message::Control(Box::new(other))),
            },
            other => return Some(other),
        }
        None
    }

    pub(super) fn end_tick(&mut self, io: &mut ShardIo, shared: &Shared) {
        assert!(self.dispatcher.collect(&mut self.applier).is_empty(), "a command has failed");
        self.applier.take(&mut self.stream).expect("a valid stream");
        self.dispatcher.post(io, shared, &mut self.applier);
        self.dispatcher.end_tick(io);
        self.dispatcher.watch_oldest_wave(io, || true);
    }
}

impl World {
    pub(super) fn replica(shards: usize) -> World {
        let mut world = World::new(shards);
        for core in 0..shards {
            world.with(core, |shard, io| {
                shard.become_replica(io);
                shard.set_link_up(true);
            });
        }
        world.upstream = Some(world.with(0, |shard, _| Upstream {
            stream: Stream::new(0, 0),
            applier: Applier::new(shard.env.commands.clone(), shard.env.slots.copy()),
            dispatcher: Dispatcher::new(shard.env.commands.clone(), HASH_SEED),
        }));
        world.settle();
        world
    }

    pub(super) fn upstream(&mut self) -> &mut Upstream {
        self.upstream.as_mut().expect("a replica")
    }

    /// Receives commands from the primary, one per line.
    pub(super) fn replicate(&mut self, lines: &str) {
        let mut bytes = Vec::new();
        for line in lines.lines() {
            write_command(&mut bytes, line.split(' ').count(), line.split(' ').map(str::as_bytes));
        }
        self.upstream().stream.feed(&bytes);
        self.take_log();
    }
}
