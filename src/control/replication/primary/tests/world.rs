//! The simulated shards, sockets and clock around the primary's state machine.

use super::*;

/// The state machine and a record of its actions.
pub(super) struct World {
    pub machine: Primary,
    pub now_ms: u64,
    pub next_number: u64,
    /// The bytes sent on each link.
    pub sent: BTreeMap<LinkId, Vec<u8>>,
    pub closed: BTreeMap<LinkId, Reason>,
    /// Links whose peers do not read, with their bytes in flight.
    pub stalled: BTreeMap<LinkId, usize>,
    pub snapshots: Vec<(u64, SnapshotFormat)>,
    pub aborted: BTreeSet<u64>,
    pub granted: BTreeMap<usize, usize>,
    pub answers: BTreeMap<u64, Option<usize>>,
    pub files: BTreeMap<u64, Vec<u8>>,
    pub good: usize,
    pub log_off: usize,
    pub demoted: usize,
    pub promote_self: usize,
    /// Writes are paused.
    pub paused: bool,
    /// The primaries that the node was asked to follow; `None` means reverting to primary.
    pub follows: Vec<Option<(String, u16)>>,
}

impl World {
    pub(super) fn new(settings: Settings) -> World {
        World {
            machine: Primary::new("a".repeat(40), settings, 0),
            now_ms: 0,
            next_number: 0,
            sent: BTreeMap::new(),
            closed: BTreeMap::new(),
            stalled: BTreeMap::new(),
            snapshots: Vec::new(),
            aborted: BTreeSet::new(),
            granted: BTreeMap::new(),
            answers: BTreeMap::new(),
            files: BTreeMap::new(),
            good: 0,
            log_off: 0,
            demoted: 0,
            promote_self: 0,
            paused: false,
            follows: Vec::new(),
        }
    }

    pub(super) fn deliver(&mut self, event: Event<'_>) {
        self.machine.handle(event, self.now_ms);
        self.settle();
    }

    /// Carries out actions until the state machine has none left.
    pub(super) fn settle(&mut self) {
        loop {
            while self.machine.has_repairs()
                && self.machine.advance_repairs(&crate::commands::lookup::Commands::new(), self.now_ms)
            {}
            self.machine.flush(self.now_ms);
            let actions = self.machine.take_actions();
            if actions.is_empty() {
                return;
            }
            for action in actions {
                self.act(action);
            }
        }
    }

    fn act(&mut self, action: Action) {
        match action {
            Action::Send { link, out } => {
                let bytes = out.to_vec();
                self.machine.recycle(out);
                self.sent.entry(link).or_default().extend_from_slice(&bytes);
                match self.stalled.get_mut(&link) {
                    Some(on_the_way) => {
                        assert_eq!(*on_the_way, 0, "two sends at once");
                        *on_the_way = bytes.len();
                    }
                    None => self.machine.handle(Event::Sent { link, bytes: bytes.len() }, self.now_ms),
                }
            }
            Action::Close { link, reason } => assert_eq!(self.closed.insert(link, reason), None),
            Action::StartSnapshot { id, format } => self.snapshots.push((id, format)),
            Action::AbortSnapshot { id } => assert!(self.aborted.insert(id)),
            Action::Grant { shard, bytes, .. } => *self.granted.entry(shard).or_default() += bytes,
            Action::SpoolOpen { spool } => assert!(self.files.insert(spool, Vec::new()).is_none()),
            Action::SpoolWrite { spool, bytes } => {
                self.files.get_mut(&spool).expect("an open file").extend_from_slice(&bytes);
                self.machine.handle(Event::SpoolWritten { spool, result: Ok(bytes.len()) }, self.now_ms);
            }
            Action::SpoolRead { spool, link, offset, len } => {
                let part = Bytes::copy_from_slice(&self.files[&spool][offset as usize..offset as usize + len]);
                self.machine.handle(Event::SpoolRead { spool, link, result: Ok(part) }, self.now_ms);
            }
            Action::SpoolClose { spool } => assert!(self.files.remove(&spool).is_some()),
            Action::TurnLogOff => self.log_off += 1,
            Action::Merged { .. } | Action::SelectKeys { .. } => {}
            Action::GoodReplicas(count) => self.good = count,
            Action::Answer { who, acknowledged } => {
                let replicas = acknowledged.map(|acknowledged| acknowledged.replicas);
                assert_eq!(self.answers.insert(who, replicas), None);
            }
            Action::Demoted => self.demoted += 1,
            Action::PromoteSelf => self.promote_self += 1,
            Action::SavedAt { .. } | Action::MaySave | Action::AskCommands { .. } => {}
            Action::PauseWrites => self.paused = true,
            Action::ResumeWrites => self.paused = false,
            Action::FollowTarget { host, port } => self.follows.push(Some((host, port))),
            Action::RevertToPrimary => {
                self.follows.push(None);
                self.paused = false;
            }
        }
    }

    pub(super) fn advance_time(&mut self, ms: u64) {
        let until = self.now_ms + ms;
        while self.now_ms < until {
            self.now_ms = until.min(self.now_ms + 100);
            self.deliver(Event::Tick);
        }
    }

    // Replicas

    pub(super) fn join_as(&mut self, link: LinkId, capabilities: ReplicaCapabilities, request: &[&str]) {
        let peer = Some(([127, 0, 0, 1], 40000).into());
        let request: OwnedArgs = request.iter().collect();
        let handshake = ReplicaHandshake { capabilities, request, peer, ..ReplicaHandshake::default() };
        self.deliver(Event::Joined { link, handshake: Box::new(handshake) });
    }

    pub(super) fn join(&mut self, link: LinkId) {
        self.join_as(link, capabilities(), &["PSYNC", "?", "-1"]);
    }

    pub(super) fn receive(&mut self, link: LinkId, bytes: &[u8]) {
        self.deliver(Event::Received { link, bytes });
    }

    pub(super) fn ack(&mut self, link: LinkId, offset: u64) {
        let digits = offset.to_string();
        let text = format!("*3\r\n$8\r\nREPLCONF\r\n$3\r\nACK\r\n${}\r\n{digits}\r\n", digits.len());
        self.receive(link, text.as_bytes());
    }

    pub(super) fn stall(&mut self, link: LinkId) {
        self.stalled.insert(link, 0);
    }

    /// Lets a stalled peer read `bytes` of the send in flight.
    pub(super) fn read(&mut self, link: LinkId, bytes: usize) {
        *self.stalled.get_mut(&link).expect("stalled") -= bytes;
        self.deliver(Event::Sent { link, bytes });
    }

    /// Returns the bytes sent since the last call.
    pub(super) fn take(&mut self, link: LinkId) -> Vec<u8> {
        self.sent.remove(&link).unwrap_or_default()
    }

    pub(super) fn take_text(&mut self, link: LinkId) -> String {
        String::from_utf8_lossy(&self.take(link)).into_owned()
    }

    // Shards

    pub(super) fn batch(&mut self, db: usize, words: &[&str]) -> Box<LogBatch> {
        let mut batch = LogBatch { number: self.next_number, ..LogBatch::default() };
        self.next_number += 1;
        let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
        batch.words(db, &words);
        Box::new(batch)
    }

    pub(super) fn write(&mut self, db: usize, words: &[&str]) {
        let batch = self.batch(db, words);
        self.deliver(Event::Log(batch));
    }

    pub(super) fn cut(&mut self) {
        let snapshot = self.snapshots.last().expect("asked for").0;
        let at = CutAt::Number(self.next_number);
        self.deliver(Event::Cut { snapshot, at, header: header() });
    }

    pub(super) fn chunk(&mut self, shard: usize, data: &[u8], last: bool) {
        let id = self.snapshots.last().expect("asked for").0;
        let data = Bytes::copy_from_slice(data);
        self.deliver(Event::Chunk(Box::new(Chunk { id, shard, db: 0, open: false, data, keys: 1, last })));
    }

    /// Delivers a chunk whose last record continues in the shard's next chunk.
    pub(super) fn open_chunk(&mut self, shard: usize, data: &[u8]) {
        let id = self.snapshots.last().expect("asked for").0;
        let data = Bytes::copy_from_slice(data);
        self.deliver(Event::Chunk(Box::new(Chunk { id, shard, db: 0, open: true, data, keys: 0, last: false })));
    }

    pub(super) fn whole_snapshot(&mut self) {
        self.cut();
        for shard in 0..SHARDS {
            self.chunk(shard, b"", true);
        }
    }

    /// Brings a replica online with a full sync.
    pub(super) fn bring_replica_online(&mut self, link: LinkId) {
        self.join(link);
        self.whole_snapshot();
        let offset = self.offset();
        self.ack(link, offset);
        self.take(link);
    }

    pub(super) fn offset(&self) -> u64 {
        self.machine.stream().offset()
    }

    pub(super) fn id(&self) -> String {
        self.machine.stream().history().id().to_owned()
    }

    pub(super) fn state(&self, link: LinkId) -> ReplicaState {
        let replicas = self.machine.replicas(self.now_ms, self.now_ms);
        replicas.iter().find(|replica| replica.client_id == link).expect("a replica").state
    }
}
