//! A model of everything that obeys the [`Orders`]: `control/group/data_plane.rs`, PSYNC, the append-only file and the
//! reply gate. An offset counts entries instead of bytes.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use super::disk::{Disk, Persistence};
use super::oracle::Mark;
use super::world::Env;
use super::{Dice, Stream, host_at};
use crate::group::{Access, Commits, Data, Duty, Epoch, EpochId, History, MemberId, Orders, Trouble};

/// How many entries a primary keeps for partial resyncs.
const BACKLOG: u64 = 40;
/// How many entries may be uncommitted.
const WINDOW: u64 = 30;
const RETRY_MS: u64 = 100;

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Dataset {
    id: String,
    /// The previous replication ID, and the offset up to which it is valid.
    second: Option<(String, u64)>,
    /// Each write, and the hash of the log up to it.
    log: Vec<(u64, u64)>,
}

impl Dataset {
    pub(super) fn new(dice: &mut Dice) -> Dataset {
        Dataset { id: format!("{:040x}", dice.next()), second: None, log: Vec::new() }
    }

    pub(super) fn offset(&self) -> u64 {
        self.log.len() as u64
    }

    pub(super) fn mark_at(&self, offset: u64) -> Option<Mark> {
        let Some(last) = offset.checked_sub(1) else { return Some((0, 0)) };
        Some((offset, self.log.get(last as usize)?.1))
    }

    pub(super) fn mark(&self) -> Mark {
        (self.offset(), self.log.last().map_or(0, |(_, hash)| *hash))
    }

    pub(super) fn push(&mut self, write: u64) {
        self.log.push((write, self.mark().1.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(17) ^ write));
    }

    pub(super) fn writes(&self) -> impl Iterator<Item = u64> {
        self.log.iter().map(|(write, _)| *write)
    }

    pub(super) fn cut(&mut self, offset: u64) {
        self.log.truncate(offset as usize);
    }

    pub(super) fn flip_a_write(&mut self) {
        let rest = self.log.split_off(self.log.len() / 2);
        rest.iter().enumerate().for_each(|(index, (write, _))| self.push(write ^ u64::from(index == 0)));
    }

    fn take_id(&mut self, id: String) {
        if id != self.id {
            self.second = Some((std::mem::replace(&mut self.id, id), self.offset()));
        }
    }

    pub(super) fn history(&self) -> History {
        let (previous_id, previous_end) = self.second.clone().unwrap_or_default();
        History { id: self.id.clone(), offset: self.offset(), previous_id, previous_end, has_data: self.offset() > 0 }
    }
}

/// What a replication link carries.
pub(super) enum Packet {
    Psync {
        epoch: Epoch,
        member: MemberId,
        from: Option<(String, u64)>,
    },
    Continue {
        id: String,
    },
    FullSync(Dataset),
    /// The primary's writes after the common offset. They stand for the keys that differ.
    Repair {
        id: String,
        common: u64,
        writes: Vec<u64>,
    },
    Write(u64),
    Ack(u64),
    Closed,
}

enum Stage {
    Handshake,
    Loading { data: Dataset, until_ms: u64 },
    Streaming { acknowledged: Option<u64> },
}

/// A follower's link to its primary.
struct Upstream {
    host: usize,
    run: u64,
    session: u64,
    stage: Stage,
}

/// The primary's link to a follower.
struct Downstream {
    session: u64,
    member: MemberId,
    sent: u64,
    acknowledged: u64,
}

/// The state of shards that have the primary's role.
struct Leading {
    epoch: Epoch,
    commits: Commits,
    followers: BTreeMap<usize, Downstream>,
    /// The replies that wait: the offset that each reveals, and its time on the host's clock and in the world.
    replies: VecDeque<(u64, u64, u64)>,
}

pub(super) struct DataPlane {
    host: usize,
    /// `None` from when the data is dropped for a full sync until one is complete.
    pub data: Option<Dataset>,
    loaded_ms: u64,
    /// The first offset of the backlog.
    backlog_start: u64,
    /// The duty that the node has or is changing to, and the end of that change.
    duty: Duty,
    changed_ms: Option<u64>,
    leading: Option<Leading>,
    upstream: Option<Upstream>,
    retry_ms: u64,
    /// From when writes are paused.
    paused_ms: Option<u64>,
    synced_offset: Option<u64>,
    syncing: Option<(u64, Dataset)>,
    has_log_failed: bool,
    /// The times during which the shards and the disk do nothing.
    pub hung_shards: Range<u64>,
    pub hung_disk: Range<u64>,
}

impl DataPlane {
    pub(super) fn start(env: &mut Env, host: usize, disk: &Disk) -> DataPlane {
        let (data, is_from_log) = disk.load().unwrap_or_else(|| (Dataset::new(&mut env.dice), false));
        DataPlane {
            host,
            loaded_ms: env.now_ms + env.dice.between(0, env.max_work_ms),
            backlog_start: data.offset(),
            duty: Duty::Idle,
            changed_ms: None,
            leading: None,
            upstream: None,
            retry_ms: 0,
            paused_ms: None,
            synced_offset: is_from_log.then_some(data.offset()),
            syncing: None,
            has_log_failed: false,
            hung_shards: 0..0,
            hung_disk: 0..0,
            data: Some(data),
        }
    }

    pub(super) fn describe(&self, now_ms: u64) -> Data {
        let has_loaded = now_ms >= self.loaded_ms;
        let commits = self.leading.as_ref().filter(|_| self.changed_ms.is_none()).map(|leading| &leading.commits);
        Data {
            duty: (has_loaded && self.changed_ms.is_none()).then(|| self.duty.clone()),
            history: self.data.as_ref().filter(|_| has_loaded).map(Dataset::history),
            synced_offset: self.synced_offset,
            error: self.has_log_failed.then_some(Trouble::LogFails),
            longest_wait: None,
            clock_origin_ms: None,
            users_digest: 0,
            member_links: self.leading.as_ref().map_or(0, |leading| leading.followers.len()),
            is_streaming: matches!(self.upstream, Some(Upstream { stage: Stage::Streaming { .. }, .. })),
            commits: commits.cloned().unwrap_or_default(),
            paused_at: self.paused_ms.filter(|paused_ms| *paused_ms <= now_ms).map(|_| self.offset()),
        }
    }

    pub(super) fn longest_wait(&self, now_ms: u64) -> Option<(u64, Trouble)> {
        let disk = self.syncing.as_ref().map(|_| (&self.hung_disk, Trouble::DiskHangs));
        let waits = disk.into_iter().chain([(&self.hung_shards, Trouble::ShardHangs)]);
        waits.filter(|(times, _)| times.contains(&now_ms)).map(|(times, trouble)| (times.start, trouble)).min()
    }

    /// Ends the primary's links to its followers.
    pub(super) fn close_links(&mut self, env: &mut Env) {
        for (to, follower) in self.leading.iter_mut().flat_map(|leading| std::mem::take(&mut leading.followers)) {
            env.send_packet(self.host, to, follower.session, Packet::Closed);
        }
    }

    fn offset(&self) -> u64 {
        self.data.as_ref().map_or(0, Dataset::offset)
    }

    /// Leaves in the append-only file what a killed process has written but not synced.
    pub(super) fn flush(&self, disk: &mut Disk) {
        if self.synced_offset.is_some() {
            disk.log.clone_from(&self.data);
        }
    }

    pub(super) fn break_link(&mut self, now_ms: u64) {
        if self.upstream.take().is_some() {
            self.retry_ms = now_ms + RETRY_MS;
        }
    }

    /// Starts the pause and the role change that the orders call for.
    pub(super) fn obey(&mut self, env: &mut Env, orders: &Orders) {
        let done_ms = env.now_ms.max(self.hung_shards.end) + env.dice.between(1, env.max_work_ms / 8 + 1);
        self.paused_ms = orders.pauses_writes.then(|| self.paused_ms.unwrap_or(done_ms));
        if self.duty != orders.duty && self.changed_ms.is_none() {
            (self.duty, self.changed_ms) = (orders.duty.clone(), Some(done_ms));
        }
    }

    pub(super) fn stream(&self, orders: &Orders, clock_ms: u64) -> Option<Stream> {
        let Leading { epoch, commits, .. } = self.leading.as_ref()?;
        let may_answer = orders.access == Access::Open && clock_ms < orders.lease_until_ms;
        Some(Stream { epoch: *epoch, end: self.offset(), committed: commits.committed().unwrap_or(0), may_answer })
    }

    pub(super) fn admits_write(&self, orders: &Orders, now_ms: u64) -> bool {
        self.leading.as_ref().is_some_and(|leading| orders.room(&leading.commits, self.offset(), WINDOW) != Some(0))
            && orders.access == Access::Open
            && !self.hung_shards.contains(&now_ms)
            && !self.has_log_failed
            && self.paused_ms.is_none_or(|paused_ms| now_ms < paused_ms)
    }

    /// Lets clients write and read, and releases replies. The shards do that even while the control executor stalls.
    pub(super) fn serve(&mut self, env: &mut Env, orders: &Orders, clock_ms: u64) {
        let admits_write = self.admits_write(orders, env.now_ms);
        let (Some(leading), Some(data)) = (&mut self.leading, &mut self.data) else { return };
        if orders.access != Access::Open {
            return leading.replies.clear();
        }
        if self.hung_shards.contains(&env.now_ms) {
            return;
        }
        if env.dice.percent(env.write_percent) && admits_write {
            data.push(env.dice.next());
            leading.replies.push_back((data.offset(), clock_ms, env.now_ms));
            let leads = matches!(orders.duty, Duty::Lead(_)) && !env.oracle.is_async;
            if leads && leading.commits.uncommitted(data.offset()) > BACKLOG {
                env.oracle.fail("overrun: the majority could not resume from the primary's backlog".into());
            }
        }
        let committed = if env.oracle.is_async { data.offset() } else { leading.commits.committed().unwrap_or(0) };
        while let Some(&(offset, at_ms, requested_ms)) = leading.replies.front()
            && offset <= committed
            && at_ms < orders.lease_until_ms
        {
            leading.replies.pop_front();
            env.oracle.on_late_reply(leading.epoch, data, offset);
            env.oracle.acknowledged_ms = env.oracle.acknowledged_ms.max(requested_ms);
        }
        // A read of a key without uncommitted writes.
        if clock_ms < orders.lease_until_ms {
            env.oracle.on_read(leading.epoch, data, committed);
        }
    }

    /// Does one tick's work. Returns whether the state machine must learn of it at once.
    pub(super) fn work(&mut self, env: &mut Env, disk: &mut Disk, id: MemberId) -> bool {
        let has_changed_role = self.changed_ms.take_if(|changed_ms| *changed_ms <= env.now_ms).is_some();
        if has_changed_role {
            self.take_role(env);
        }
        // The shards apply the stream, but acknowledgements do not pass them.
        let receives = self.leading.is_some() || !self.hung_shards.contains(&env.now_ms);
        for from in (0..env.hosts).filter(|_| receives) {
            while let Some((session, packet)) = env.network.receive_packet(from, self.host, env.now_ms) {
                self.on_packet(env, from, session, packet);
            }
        }
        self.maintain_upstream(env, id);
        self.sync_log(env, disk);
        has_changed_role
    }

    fn take_role(&mut self, env: &mut Env) {
        self.close_links(env);
        (self.leading, self.upstream, self.retry_ms) = (None, None, 0);
        let Duty::Lead(epoch) = self.duty else { return };
        let data = self.data.get_or_insert_with(|| Dataset::new(&mut env.dice));
        let start = data.offset();
        data.take_id(EpochId { tag: epoch.tag, epoch: epoch.number, start }.to_id());
        data.push(env.dice.next());
        env.oracle.on_promotion(epoch);
        let commits = Commits::new(start);
        self.leading = Some(Leading { epoch, commits, followers: BTreeMap::new(), replies: VecDeque::new() });
    }

    fn on_packet(&mut self, env: &mut Env, from: usize, session: u64, packet: Packet) {
        let stage = self.upstream.as_mut().filter(|link| link.session == session).map(|link| &mut link.stage);
        match (packet, stage) {
            (Packet::Psync { epoch, member, from: position }, _) => {
                let (reply, sent) = self.answer_psync(epoch, position, env.repairs);
                env.send_packet(self.host, from, session, reply);
                if let Some((leading, sent)) = self.leading.as_mut().zip(sent) {
                    leading.followers.insert(from, Downstream { session, member, sent, acknowledged: 0 });
                }
            }
            (Packet::Ack(offset), _) => {
                let follower = self.leading.as_mut().and_then(|leading| leading.followers.get_mut(&from));
                follower.filter(|link| link.session == session).into_iter().for_each(|link| link.acknowledged = offset);
            }
            (_, None) => {}
            (Packet::Closed, Some(_)) => self.break_link(env.now_ms),
            (Packet::Continue { id }, Some(stage)) => {
                *stage = Stage::Streaming { acknowledged: None };
                self.data.as_mut().expect("data to continue from").take_id(id);
            }
            (Packet::FullSync(data), Some(stage)) => {
                *stage = Stage::Loading { data, until_ms: env.now_ms + env.dice.between(0, env.max_work_ms) };
                if env.drops_data {
                    (self.data, self.synced_offset, self.syncing) = (None, None, None);
                }
            }
            (Packet::Repair { id, common, writes }, Some(stage)) => {
                let mut data = Dataset { id, second: None, ..self.data.clone().expect("data to repair") };
                env.begun_repairs += 1;
                let kept = usize::from(env.has_broken_repairs);
                data.cut(common + kept as u64);
                writes.into_iter().skip(kept).for_each(|write| data.push(write));
                *stage = Stage::Loading { data, until_ms: env.now_ms + env.dice.between(0, env.max_work_ms) };
            }
            (Packet::Write(write), Some(Stage::Loading { data, .. })) => data.push(write),
            (Packet::Write(write), Some(_)) => self.data.as_mut().expect("data to write to").push(write),
        }
    }

    /// Returns the reply to PSYNC, and the offset from which the stream follows it.
    fn answer_psync(&self, epoch: Epoch, position: Option<(String, u64)>, repairs: bool) -> (Packet, Option<u64>) {
        let leads = self.leading.as_ref().is_some_and(|leading| leading.epoch == epoch);
        let Some(data) = self.data.as_ref().filter(|_| leads) else { return (Packet::Closed, None) };
        let kept = self.backlog_start.max(data.offset().saturating_sub(BACKLOG))..=data.offset();
        let is_known = |(id, offset): &(String, u64)| {
            *id == data.id || data.second.as_ref().is_some_and(|(second, end)| id == second && offset <= end)
        };
        if let Some(((id, offset), (second, common))) = position.as_ref().zip(data.second.as_ref())
            && repairs
            && id == second
            && offset > common
            && *common >= self.backlog_start
        {
            let writes = data.log[*common as usize..].iter().map(|(write, _)| *write).collect();
            return (Packet::Repair { id: data.id.clone(), common: *common, writes }, Some(data.offset()));
        }
        match position.filter(is_known).filter(|(_, offset)| kept.contains(offset)) {
            Some((_, offset)) => (Packet::Continue { id: data.id.clone() }, Some(offset)),
            None => (Packet::FullSync(Dataset { second: None, ..data.clone() }), Some(data.offset())),
        }
    }

    fn maintain_upstream(&mut self, env: &mut Env, member: MemberId) {
        let Some(link) = &mut self.upstream else {
            if let Duty::Follow { epoch, address } = &self.duty
                && self.changed_ms.is_none()
                && env.now_ms >= self.retry_ms
                && let host = host_at(address)
                && let Some(run) = env.runs[host].filter(|_| env.network.connects(self.host, host))
                && !env.refuses_links[host]
            {
                let (session, from) =
                    (env.dice.next(), self.data.as_ref().map(|data| (data.id.clone(), data.offset())));
                env.send_packet(self.host, host, session, Packet::Psync { epoch: *epoch, member, from });
                self.upstream = Some(Upstream { host, run, session, stage: Stage::Handshake });
            }
            return;
        };
        let has_timed_out = !env.network.connects(self.host, link.host) && env.dice.percent(1);
        if has_timed_out || env.is_reset(self.host, link.host, link.run) {
            self.break_link(env.now_ms);
        } else if let Stage::Loading { data, until_ms } = &link.stage
            && *until_ms <= env.now_ms
        {
            (self.backlog_start, self.data) = (data.offset(), Some(data.clone()));
            // The append-only file has the old data until it has been rewritten.
            (self.synced_offset, self.syncing) = (None, None);
            link.stage = Stage::Streaming { acknowledged: None };
        }
    }

    fn sync_log(&mut self, env: &mut Env, disk: &mut Disk) {
        self.has_log_failed = disk.is_full && self.syncing.is_some();
        let works = !disk.is_full && !self.hung_disk.contains(&env.now_ms);
        if let Some((_, data)) = self.syncing.take_if(|(done_ms, _)| works && *done_ms <= env.now_ms) {
            (self.synced_offset, disk.log) = (Some(data.offset()), Some(data));
            disk.note_synced();
        }
        if let Some(data) = &self.data
            && disk.persistence.has_log()
            && self.syncing.is_none()
            && self.synced_offset != Some(data.offset())
        {
            let max_ms = if disk.persistence == Persistence::Always { disk.max_delay_ms } else { 1000 };
            self.syncing = Some((env.now_ms + env.dice.between(1, max_ms), data.clone()));
        }
    }

    /// Sends the stream, and acknowledges or commits as far as the orders allow. Returns whether that has advanced.
    pub(super) fn advance(&mut self, env: &mut Env, orders: &Orders) -> bool {
        let is_current = self.duty == orders.duty && self.changed_ms.is_none();
        let own = orders.acknowledgeable(self.offset(), self.synced_offset).filter(|_| is_current);
        if let (Some(leading), Some(data)) = (&mut self.leading, &self.data) {
            leading.commits.forget_acknowledgements();
            for (to, follower) in &mut leading.followers {
                for (write, _) in &data.log[follower.sent as usize..] {
                    env.send_packet(self.host, *to, follower.session, Packet::Write(*write));
                }
                follower.sent = data.offset();
                leading.commits.acknowledge(follower.member, follower.acknowledged);
            }
            let before = leading.commits.committed();
            own.inspect(|own| leading.commits.advance(*own, &orders.voters));
            return leading.commits.committed() != before || orders.pauses_writes;
        }
        let (Some(link), Some(offset)) = (&mut self.upstream, own) else { return false };
        let Stage::Streaming { acknowledged } = &mut link.stage else { return false };
        let is_new = acknowledged.replace(offset) != Some(offset);
        if is_new {
            env.send_packet(self.host, link.host, link.session, Packet::Ack(offset));
        }
        is_new
    }
}
