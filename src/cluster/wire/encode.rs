//! Encodes cluster bus messages as frames.

use bytes::{BufMut, Bytes};

use super::*;
use crate::cluster::node::Direction;

/// Encodes a message in the most compact form that `dialect` supports, omitting extensions that it does not know.
pub(crate) fn encode(header: &Header, body: &Body<'_>, dialect: Dialect) -> Bytes {
    let (kind, entries) = match body {
        Body::Heartbeat(kind, heartbeat) => (*kind, heartbeat.gossip.len() as u16),
        Body::Fail(_) => (kind::FAIL, 0),
        Body::Publish(payload) => (payload.kind(), 0),
        Body::VoteRequest => (kind::VOTE_REQUEST, 0),
        Body::Vote => (kind::VOTE, 0),
        Body::Update { .. } => (kind::UPDATE, 0),
        Body::ManualFailover => (kind::MANUAL_FAILOVER, 0),
    };
    let form = if dialect == Dialect::Basalt { COMPACT_FORMAT_BIT } else { 0 };
    let mut frame = Frame::new(form | kind, header.address.port, entries);
    let count_at = frame.header(header);
    match body {
        Body::Heartbeat(_, heartbeat) => {
            heartbeat.gossip.iter().for_each(|entry| frame.gossip(entry));
            frame.extensions(heartbeat, dialect);
            frame.out[count_at..count_at + 2].copy_from_slice(&frame.extensions.to_be_bytes());
        }
        Body::Fail(node) => frame.out.put_slice(node.as_bytes()),
        Body::Publish(payload) => frame.payload(payload),
        Body::Update { node, epoch, slots } => {
            frame.out.put_u64(*epoch);
            frame.out.put_slice(node.as_bytes());
            frame.slots(slots);
        }
        Body::VoteRequest | Body::Vote | Body::ManualFailover => {}
    }
    frame.finish()
}

pub(crate) fn encode_light(payload: &Payload<'_>) -> Bytes {
    let mut frame = Frame::new(LIGHT_FORMAT_BIT | payload.kind(), 0, 0);
    frame.payload(payload);
    frame.finish()
}

pub(crate) fn encode_short_heartbeat(kind: u16, offset: u64) -> Bytes {
    let mut frame = Frame::new(BEAT_FORMAT_BIT | kind, 0, 0);
    frame.out.put_u64(offset);
    frame.finish()
}

impl Payload<'_> {
    fn kind(&self) -> u16 {
        if self.is_sharded { kind::PUBLISH_SHARD } else { kind::PUBLISH }
    }
}

struct Frame {
    out: Vec<u8>,
    is_compact: bool,
    extensions: u16,
}

impl Frame {
    fn new(form_and_kind: u16, port: u16, entries: u16) -> Frame {
        let mut out = Vec::with_capacity(if form_and_kind & BEAT_FORMAT_BIT != 0 { PREFIX_BYTES + 8 } else { 256 });
        out.put_slice(SIGNATURE);
        out.put_u32(0);
        for word in [VERSION, port, form_and_kind, entries] {
            out.put_u16(word);
        }
        Frame { out, is_compact: form_and_kind & COMPACT_FORMAT_BIT != 0, extensions: 0 }
    }

    fn finish(mut self) -> Bytes {
        let length = self.out.len() as u32;
        self.out[4..8].copy_from_slice(&length.to_be_bytes());
        self.out.into()
    }

    /// Writes the header. Returns the position of the extension count.
    fn header(&mut self, header: &Header) -> usize {
        for number in [header.current_epoch, header.config_epoch, header.offset] {
            self.out.put_u64(number);
        }
        self.out.put_slice(header.sender.as_bytes());
        self.slots(&header.slots);
        self.field(header.primary.as_ref().map_or(&[], NodeId::as_bytes), NodeId::LENGTH);
        self.ip(&header.address.ip);
        let count_at = self.out.len();
        self.out.put_u16(0);
        self.padding(RESERVED_BYTES);
        self.out.put_slice(if header.mark.is_some() { MARK_SIGNATURE } else { &[0; 4] });
        let Mark { incarnation, revision, members } = header.mark.unwrap_or_default();
        for number in [incarnation, revision, members] {
            self.out.put_u32(number);
        }
        for word in [header.address.second_port, header.address.bus_port, header.flags] {
            self.out.put_u16(word);
        }
        self.out.put_slice(&[header.is_down.into(), header.options]);
        self.padding(2);
        count_at
    }

    fn padding(&mut self, bytes: usize) {
        if !self.is_compact {
            self.out.put_bytes(0, bytes);
        }
    }

    /// Writes a text field: zero-padded to `width`, or length-prefixed in the compact form.
    fn field(&mut self, text: &[u8], width: usize) {
        if self.is_compact {
            self.out.put_u8(text.len() as u8);
        }
        self.out.put_slice(text);
        self.padding(width - text.len());
    }

    fn ip(&mut self, ip: &str) {
        self.field(&ip.as_bytes()[..ip.len().min(IP_BYTES - 1)], IP_BYTES);
    }

    fn slots(&mut self, slots: &Ranges) {
        if self.is_compact {
            self.out.put_u16(slots.pairs().len() as u16);
        }
        if !self.is_compact || slots.pairs().len() > MAX_LISTED_RANGES {
            return self.out.put_slice(&slots.bitmap());
        }
        for &(first, last) in slots.pairs() {
            self.out.put_u16(first);
            self.out.put_u16(last);
        }
    }

    fn gossip(&mut self, entry: &Gossip) {
        self.out.put_slice(entry.id.as_bytes());
        self.out.put_u32(entry.ping_sent_s);
        self.out.put_u32(entry.pong_received_s);
        self.ip(&entry.address.ip);
        for word in [entry.address.port, entry.address.bus_port, entry.flags, entry.address.second_port] {
            self.out.put_u16(word);
        }
        self.padding(2);
    }

    fn payload(&mut self, payload: &Payload<'_>) {
        self.out.put_u32(payload.channel.len() as u32);
        self.out.put_u32(payload.message.len() as u32);
        self.out.put_slice(payload.channel);
        self.out.put_slice(payload.message);
    }

    fn extensions(&mut self, heartbeat: &Heartbeat, dialect: Dialect) {
        let profile = &heartbeat.profile;
        self.text_extension(extension::HOSTNAME, &profile.hostname);
        if dialect >= Dialect::Redis72 {
            self.text_extension(extension::HUMAN_NAME, &profile.human_name);
            for (node, ttl_s) in &heartbeat.forgotten {
                self.extension(extension::FORGOTTEN, |out| {
                    out.put_slice(node.as_bytes());
                    out.put_u64(*ttl_s);
                });
            }
            if let Some(shard) = &heartbeat.shard {
                self.extension(extension::SHARD, |out| out.put_slice(shard.as_bytes()));
            }
        }
        if dialect >= Dialect::Valkey {
            self.text_extension(extension::CLIENT_IPV4, &profile.client_ipv4);
            self.text_extension(extension::CLIENT_IPV6, &profile.client_ipv6);
            for (number, port) in
                [(extension::CLIENT_PORT, profile.client_port), (extension::CLIENT_TLS_PORT, profile.client_tls_port)]
            {
                if port != 0 {
                    self.extension(number, |out| out.put_u16(port));
                }
            }
            self.text_extension(extension::ZONE, &profile.zone);
        }
        if dialect == Dialect::Basalt {
            self.basalt_extensions(heartbeat);
        }
    }

    fn basalt_extensions(&mut self, heartbeat: &Heartbeat) {
        let cores = &heartbeat.profile.cores;
        if !cores.is_empty() {
            self.extension(extension::CORES, |out| {
                out.put_u16(cores.len() as u16);
                for endpoint in cores {
                    out.put_u16(endpoint.port);
                    out.put_u16(endpoint.slots.end);
                }
            });
        }
        if heartbeat.profile.is_volatile {
            self.extension(extension::VOLATILE, |_| {});
        }
        if let Some(open) = &heartbeat.open_slots {
            self.extension(extension::OPEN_SLOTS, |out| {
                out.put_u16(open.len() as u16);
                for (slot, (direction, node)) in open {
                    out.put_u16(*slot);
                    out.put_u8((*direction == Direction::Importing).into());
                    out.put_slice(node.as_bytes());
                }
            });
        }
    }

    fn text_extension(&mut self, number: u16, text: &str) {
        if !text.is_empty() {
            self.extension(number, |out| {
                out.put_slice(text.as_bytes());
                out.put_u8(0);
            });
        }
    }

    fn extension(&mut self, number: u16, fill: impl FnOnce(&mut Vec<u8>)) {
        let start = self.out.len();
        self.out.put_u32(0);
        self.out.put_u16(number);
        self.out.put_u16(0);
        fill(&mut self.out);
        let length = (self.out.len() - start).next_multiple_of(8);
        self.out.resize(start + length, 0);
        self.out[start..start + 4].copy_from_slice(&(length as u32).to_be_bytes());
        self.extensions += 1;
    }
}
