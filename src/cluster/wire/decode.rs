//! Decodes cluster bus frames. A result of `None` means that the frame is invalid.

use super::*;
use crate::cluster::limits::{MAX_CONTROL_FRAME_BYTES, MAX_EPOCH, MAX_FRAME_BYTES, MAX_SHARD_ENDPOINTS};
use crate::cluster::node::{Direction, clean_name};
use crate::commands::c_string;
use crate::slots::{CoreEndpoint, SLOTS};

/// Returns the length of the frame at the start of `input`, or `None` until its prefix has arrived.
pub(crate) fn frame_length(input: &[u8]) -> Result<Option<usize>, &'static str> {
    let Some(prefix) = input.first_chunk::<PREFIX_BYTES>() else { return Ok(None) };
    let length = u32::from_be_bytes([prefix[4], prefix[5], prefix[6], prefix[7]]) as usize;
    let has_payload = matches!(kind_of(prefix), Some(kind::PUBLISH | kind::PUBLISH_SHARD | kind::MODULE));
    let limit = if has_payload { MAX_FRAME_BYTES } else { MAX_CONTROL_FRAME_BYTES };
    if prefix.starts_with(SIGNATURE) && (PREFIX_BYTES..=limit).contains(&length) {
        Ok(Some(length))
    } else {
        Err("Bad message length or signature")
    }
}

pub(crate) fn decode(frame: &[u8]) -> Option<Packet<'_>> {
    if frame_length(frame) != Ok(Some(frame.len())) {
        return None;
    }
    let mut reader = Reader { rest: frame.get(8..)?, is_compact: false };
    let (version, port, form_and_kind, entries) = (reader.u16()?, reader.u16()?, reader.u16()?, reader.u16()?);
    let kind = kind_of(frame)?;
    if version != VERSION || kind == kind::MODULE || kind > kind::PUBLISH_SHARD {
        return Some(Packet::Ignored);
    }
    let packet = match (form_and_kind ^ kind, kind) {
        (LIGHT_FORMAT_BIT, kind::PUBLISH | kind::PUBLISH_SHARD) => Packet::Light(reader.payload(kind)?),
        (BEAT_FORMAT_BIT, kind::PING | kind::PONG) => Packet::Beat { kind, offset: reader.u64()? },
        (form @ (0 | COMPACT_FORMAT_BIT), _) => {
            reader.is_compact = form == COMPACT_FORMAT_BIT;
            let (header, extensions) = reader.header(port)?;
            let body = match kind {
                kind::PING | kind::PONG | kind::MEET => {
                    Body::Heartbeat(kind, reader.heartbeat(&header, entries, extensions)?)
                }
                kind::FAIL => Body::Fail(reader.id()?),
                kind::PUBLISH | kind::PUBLISH_SHARD => Body::Publish(reader.payload(kind)?),
                kind::VOTE_REQUEST => Body::VoteRequest,
                kind::VOTE => Body::Vote,
                kind::UPDATE => Body::Update { epoch: reader.epoch()?, node: reader.id()?, slots: reader.slots()? },
                kind::MANUAL_FAILOVER => Body::ManualFailover,
                _ => return None,
            };
            Packet::Full { header, body, is_compact: reader.is_compact }
        }
        _ => return None,
    };
    reader.rest.is_empty().then_some(packet)
}

struct Reader<'a> {
    rest: &'a [u8],
    is_compact: bool,
}

impl<'a> Reader<'a> {
    fn bytes(&mut self, count: usize) -> Option<&'a [u8]> {
        self.rest.split_off(..count)
    }

    fn array<const N: usize>(&mut self) -> Option<&'a [u8; N]> {
        self.bytes(N)?.first_chunk()
    }

    fn u8(&mut self) -> Option<u8> {
        self.rest.split_off_first().copied()
    }

    fn u16(&mut self) -> Option<u16> {
        self.array().copied().map(u16::from_be_bytes)
    }

    fn u32(&mut self) -> Option<u32> {
        self.array().copied().map(u32::from_be_bytes)
    }

    fn u64(&mut self) -> Option<u64> {
        self.array().copied().map(u64::from_be_bytes)
    }

    fn epoch(&mut self) -> Option<u64> {
        self.u64().filter(|epoch| *epoch <= MAX_EPOCH)
    }

    fn id(&mut self) -> Option<NodeId> {
        NodeId::parse(self.bytes(NodeId::LENGTH)?)
    }

    fn padding(&mut self, bytes: usize) -> Option<()> {
        self.bytes(if self.is_compact { 0 } else { bytes }).map(drop)
    }

    fn field(&mut self, width: usize) -> Option<&'a [u8]> {
        let length = if self.is_compact { usize::from(self.u8()?) } else { width };
        self.bytes(length).filter(|_| length <= width).map(c_string)
    }

    fn slots(&mut self) -> Option<Ranges> {
        let count = if self.is_compact { usize::from(self.u16()?) } else { usize::MAX };
        if count > MAX_LISTED_RANGES {
            return self.array().map(Ranges::from_bitmap);
        }
        Ranges::from_valid_pairs((0..count).map(|_| Some((self.u16()?, self.u16()?))).collect::<Option<_>>()?)
    }

    /// Reads the header. Also returns the number of extensions.
    fn header(&mut self, port: u16) -> Option<(Header, u16)> {
        let (current_epoch, config_epoch, offset) = (self.epoch()?, self.epoch()?, self.u64()?);
        let (sender, slots) = (self.id()?, self.slots()?);
        let primary = match self.field(NodeId::LENGTH)? {
            [] => None,
            id => Some(NodeId::parse(id).filter(|id| *id != sender)?),
        };
        let ip = clean_name(self.field(IP_BYTES)?);
        let extensions = self.u16()?;
        self.padding(RESERVED_BYTES)?;
        let is_marked = self.array()? == MARK_SIGNATURE;
        let mark = Mark { incarnation: self.u32()?, revision: self.u32()?, members: self.u32()? };
        let mark = is_marked.then_some(mark);
        let address = Address { ip, port, second_port: self.u16()?, bus_port: self.u16()? };
        let (flags, is_down, options) = (self.u16()?, self.u8()? != 0, self.u8()?);
        self.padding(2)?;
        let header = Header {
            sender,
            current_epoch,
            config_epoch,
            offset,
            slots,
            primary,
            address,
            flags,
            is_down,
            options,
            mark,
        };
        Some((header, if options & option::EXTENSIONS != 0 { extensions } else { 0 }))
    }

    fn payload(&mut self, kind: u16) -> Option<Payload<'a>> {
        let (channel, message) = (self.u32()? as usize, self.u32()? as usize);
        Some(Payload {
            channel: self.bytes(channel)?,
            message: self.bytes(message)?,
            is_sharded: kind == kind::PUBLISH_SHARD,
        })
    }

    fn heartbeat(&mut self, header: &Header, entries: u16, extensions: u16) -> Option<Box<Heartbeat>> {
        let gossip = (0..entries).map(|_| self.gossip()).collect::<Option<_>>()?;
        let mut heartbeat = Box::new(Heartbeat { gossip, ..Heartbeat::default() });
        for _ in 0..extensions {
            let (length, number, _unused) = (self.u32()? as usize, self.u16()?, self.u16()?);
            let rest = self.bytes(length.checked_sub(8).filter(|length| length % 8 == 0)?)?;
            if number <= extension::SHARD || header.flags & flag::LIGHT_PUBLISH != 0 {
                Reader { rest, is_compact: self.is_compact }.extension(number, &mut heartbeat)?;
            } else if number == extension::SECRET {
                heartbeat.secret = rest.get(..SECRET_BYTES).map(Secret::new);
            }
        }
        Some(heartbeat)
    }

    fn gossip(&mut self) -> Option<Gossip> {
        let (id, ping_sent_s, pong_received_s) = (self.id()?, self.u32()?, self.u32()?);
        let ip = clean_name(self.field(IP_BYTES)?);
        let (port, bus_port, flags, second_port) = (self.u16()?, self.u16()?, self.u16()?, self.u16()?);
        self.padding(2)?;
        Some(Gossip { id, ping_sent_s, pong_received_s, address: Address { ip, port, second_port, bus_port }, flags })
    }

    fn extension(&mut self, number: u16, heartbeat: &mut Heartbeat) -> Option<()> {
        let profile = &mut heartbeat.profile;
        let text = c_string(self.rest);
        match number {
            extension::HOSTNAME => profile.hostname = clean_name(text),
            extension::HUMAN_NAME => profile.human_name = clean_name(text),
            extension::FORGOTTEN => heartbeat.forgotten.push((self.id()?, self.u64()?)),
            extension::SHARD => heartbeat.shard = Some(self.id()?),
            extension::CLIENT_IPV4 => profile.client_ipv4 = clean_name(text),
            extension::CLIENT_IPV6 => profile.client_ipv6 = clean_name(text),
            extension::CLIENT_PORT => profile.client_port = self.u16()?,
            extension::CLIENT_TLS_PORT => profile.client_tls_port = self.u16()?,
            extension::ZONE => profile.zone = clean_name(text),
            extension::CORES if self.is_compact => profile.cores = self.cores()?,
            extension::VOLATILE if self.is_compact => profile.is_volatile = true,
            extension::OPEN_SLOTS if self.is_compact => heartbeat.open_slots = Some(self.open_slots()?),
            _ => {}
        }
        Some(())
    }

    /// Reads the per-shard endpoints. Their slot ranges must be consecutive and cover all slots.
    fn cores(&mut self) -> Option<Vec<CoreEndpoint>> {
        let mut cores = Vec::new();
        let mut start = 0;
        for _ in 0..self.u16().filter(|count| *count <= MAX_SHARD_ENDPOINTS)? {
            let (port, end) = (self.u16()?, self.u16().filter(|end| *end >= start)?);
            cores.push(CoreEndpoint { port, slots: start..end });
            start = end;
        }
        (start == SLOTS).then_some(cores)
    }

    fn open_slots(&mut self) -> Option<OpenSlots> {
        let mut open = OpenSlots::new();
        for _ in 0..self.u16()? {
            let slot = self.u16().filter(|slot| *slot < SLOTS)?;
            let direction = if self.u8()? == 0 { Direction::Migrating } else { Direction::Importing };
            open.insert(slot, (direction, self.id()?));
        }
        Some(open)
    }
}
