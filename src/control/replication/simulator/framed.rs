//! A simulated link with frames, which the network sometimes damages.

use super::node::{Node, World};
use crate::control::replication::replica::link::Event;

/// One in this many deliveries is damaged while faults are injected.
const DAMAGE_EVERY: usize = 100;

impl Node {
    /// Sometimes flips a bit of bytes that are on their way to this node, if they are frames.
    pub(super) fn damage_frames(&self, bytes: &mut [u8], world: &mut World) {
        if self.upstream.as_ref().is_some_and(|upstream| upstream.inbound.is_some())
            && world.rng.below(DAMAGE_EVERY) == 0
        {
            bytes[world.rng.below(bytes.len())] ^= 1 << world.rng.below(8);
        }
    }

    /// Passes on the content of the complete frames.
    pub(super) fn take_frames(&mut self, world: &mut World) {
        while let Some(upstream) = &mut self.upstream
            && let Some(inbound) = &mut upstream.inbound
        {
            let mut bytes = Vec::new();
            inbound.set_limits(usize::MAX, world.sync_buffer_limit);
            let result = if upstream.link.is_streaming() {
                world.summary.held_frames += u64::from(inbound.held_bytes() > 0);
                inbound.read_stream(|plain| bytes.extend_from_slice(plain)).map(|len| len.is_some())
            } else {
                inbound.read_sync(upstream.link.takes_input().then_some(&mut bytes))
            };
            match result {
                Ok(true) => self.on_plain_bytes(&bytes, world),
                Ok(false) if inbound.take_pause_request() => self.drive_link(Event::BufferFull, world),
                Ok(false) => return,
                Err(damage) => {
                    upstream.inbound = None;
                    world.summary.damaged_frames += 1;
                    self.drive_link(Event::Ended(Some(&damage.to_string())), world);
                }
            }
        }
    }
}
