//! Requests of an operator: changing the members, a failover, the cut-over from an outside primary, recovery, and
//! shutdown. An error is the text of the reply, with its code.

use noraft::LogPosition;
use tracing::warn;

use super::hand_over::HAND_OVER_MS;
use super::message::Beacon;
use super::record::{Committed, Generation, Member, Record, Standing};
use super::{Change, Duty, Group, History, Message, random_id};

/// How long a change of the members may take to be recorded.
const CHANGE_TIMEOUT_MS: u64 = 5000;

const NOT_A_MEMBER: &str = "ERR This node is not a member of a group yet. GROUP STATUS says why.";
const LACKS_DATA: &str = "ERR This member has dropped its data for a full sync that has not finished. Recover on \
                          another member, or restart this one to load its files.";

#[derive(Clone, Debug, Default)]
pub(super) struct Requests {
    /// The pending change, and its deadline.
    change: Option<(Change, u64)>,
    outcome: Option<Result<(), String>>,
    pub cuts_over: bool,
    pub is_exiting: bool,
    /// Until when an exit waits for this member's successor.
    exit_deadline_ms: u64,
}

impl Requests {
    pub(super) fn change(&self) -> Option<Change> {
        self.change.as_ref().map(|(change, _)| change.clone())
    }
}

impl Group {
    /// Starts a change of the members. [`Group::take_change_outcome`] returns its result.
    pub(crate) fn request_change(&mut self, change: Change) -> Result<(), String> {
        let record = self.record().filter(|_| self.is_listed_in_record()).ok_or(NOT_A_MEMBER)?;
        if self.requests.change.is_some() {
            return Err("ERR Another change of the members is in progress.".into());
        }
        let next = record.changed(&change).map_err(|reason| format!("ERR The members cannot be changed: {reason}."))?;
        if !self.has_majority() {
            return Err("NOQUORUM The members cannot be changed without a majority. See GROUP RECOVER.".into());
        }
        let staying = || next.members.iter().filter(|member| member.standing == Standing::Voter);
        if matches!(change, Change::Remove { .. })
            && staying().filter(|m| !self.is_lost(m)).count() <= staying().count() / 2
        {
            return Err("ERR The members cannot be changed: no majority of the remaining voters is up.".into());
        }
        self.requests.change = Some((change, self.now_ms + CHANGE_TIMEOUT_MS));
        Ok(())
    }

    pub(crate) fn take_change_outcome(&mut self) -> Option<Result<(), String>> {
        self.requests.outcome.take()
    }

    pub(super) fn step_requests(&mut self) {
        let Some((change, deadline_ms)) = &self.requests.change else { return };
        if self.record().is_some_and(|record| record.reflects(change)) {
            self.requests.outcome = Some(Ok(()));
        } else if self.now_ms >= *deadline_ms {
            let error = "NOQUORUM The change was not confirmed in time. It may still take effect; see GROUP STATUS.";
            self.requests.outcome = Some(Err(error.into()));
        } else {
            return;
        }
        self.requests.change = None;
    }

    /// Handles FAILOVER on the primary. `to` is a member's address.
    pub(crate) fn fail_over(&mut self, to: Option<&str>, timeout_ms: Option<u64>) -> Result<(), String> {
        let record = self.record().ok_or(NOT_A_MEMBER)?;
        let find = |address: &str| {
            let member = record.members.iter().rfind(|member| member.address.eq_ignore_ascii_case(address));
            member.map(|member| member.id).ok_or("ERR FAILOVER target HOST and PORT is not a member of the group.")
        };
        let to = to.map(find).transpose()?;
        self.begin_hand_over(to, timeout_ms.unwrap_or(HAND_OVER_MS)).map_err(|reason| format!("ERR {reason}"))
    }

    /// Handles SENTINEL FAILOVER on any member, by asking the primary to hand over.
    pub(crate) fn ask_for_hand_over(&mut self) -> Result<(), String> {
        const IN_PROGRESS: &str = "INPROG Failover already in progress";
        const NO_SUCCESSOR: &str = "NOGOODSLAVE No suitable replica to promote";
        let record = self.record().ok_or(NO_SUCCESSOR)?;
        let primary = self.serving_primary().ok_or(if self.may_get_primary() { IN_PROGRESS } else { NO_SUCCESSOR })?;
        if self.successors(record, None).is_empty() {
            return Err(NO_SUCCESSOR.into());
        }
        if primary.id == self.id {
            return self.begin_hand_over(None, HAND_OVER_MS).map_err(|_| IN_PROGRESS.into());
        }
        let request =
            (primary.address.clone(), Message::HandOver { generation: record.generation, epoch: record.epoch });
        self.outbox.push(request);
        Ok(())
    }

    pub(super) fn on_hand_over_request(&mut self, epoch: u64) {
        if self.record().is_some_and(|record| record.epoch == epoch)
            && let Err(reason) = self.begin_hand_over(None, HAND_OVER_MS)
        {
            warn!("Group: a member has asked for a failover, which is refused: {reason}");
        }
    }

    /// Handles GROUP FORM: all listed nodes stop copying their outside primary, and found the group.
    pub(crate) fn cut_over(&mut self) -> Result<(), String> {
        if self.is_member() {
            return Err("ERR The group has already formed.".into());
        }
        self.founders().map_err(|reason| format!("ERR The group cannot form. {reason}"))?;
        if self.settings.import_from.is_some()
            && self.founders()?.iter().all(|node| node.position == Some(Default::default()))
        {
            return Err("ERR The group cannot form. No node has copied the outside primary's data yet.".into());
        }
        self.requests.cuts_over = true;
        Ok(())
    }

    /// Handles GROUP RECOVER. If `is_forced`, this member starts a new generation as its only voter. The other members
    /// rejoin it as learners, and lose whatever data it lacks.
    pub(crate) fn recover(&mut self, is_forced: bool) -> Result<(), String> {
        let record = self.record().filter(|_| self.is_listed_in_record()).ok_or(NOT_A_MEMBER)?;
        let is_starting = record.voters().any(|member| self.beacon_of(member).is_none() && !self.is_lost(member));
        let works =
            self.serving_primary().is_some_and(|primary| primary.id != self.id || !self.has_lost_raft_majority());
        if works || is_starting || self.can_elect(record) {
            return Err("ERR The group needs no recovery: it has a primary, or may still elect one.".into());
        }
        if self.data.duty.is_none() {
            return Err("ERR This member is loading data. Try again later, or on another member.".into());
        }
        let (own, history) = self.position().zip(self.data.history.as_ref()).ok_or(LACKS_DATA)?;
        let is_related =
            |beacon: &&Beacon| beacon.known.as_ref().is_none_or(|k| k.record.generation == record.generation);
        for other in record.members.iter().filter_map(|member| self.peers.up_at(&member.address)).filter(is_related) {
            if other.is_loading {
                return Err(format!("ERR {} is loading data. Try again later.", other.address));
            } else if other.position > Some(own) && other.known.is_some() {
                return Err(format!("ERR {} has newer data. Run GROUP RECOVER there, or stop it.", other.address));
            }
        }
        let unheard: Vec<&str> = record
            .voters()
            .map(|member| &*member.address)
            .filter(|at| *at != self.address && !self.is_up(at))
            .collect();
        let data = match own.epoch {
            0 if !history.has_data => "This member has NO DATA, so the group would continue empty.".to_owned(),
            _ => format!("This member has the writes up to offset {} of epoch {}.", history.offset, own.epoch),
        };
        let silent = match &unheard[..] {
            [] => String::new(),
            _ => format!(
                " Make sure that these members are stopped, as their data will be overwritten: {}.",
                unheard.join(" ")
            ),
        };
        let details = format!("the last epoch was {}.{silent}", record.epoch);
        if !is_forced {
            return Err(format!(
                "ERR {data} Later acknowledged writes would be lost; {details} To go on, send GROUP RECOVER FORCE."
            ));
        }
        warn!("Group: recovering by force. {data} Later acknowledged writes are lost; {details}");
        let record = record.clone();
        let next = self.recovered(&record);
        self.enter_generation(Committed { position: LogPosition::ZERO, config: next.raft_config(), record: next });
        Ok(())
    }

    /// Whether the members that are up have enough data for an election.
    pub(super) fn can_elect(&self, record: &Record) -> bool {
        let reaches_floor = |beacon: &Beacon| beacon.position.unwrap_or_default() >= record.floor_with(beacon.is_async);
        self.may_get_primary()
            && self.is_raft_majority(|member| self.beacon_of(member).is_some())
            && record.voters().filter_map(|member| self.beacon_of(member)).any(reaches_floor)
    }

    fn recovered(&mut self, record: &Record) -> Record {
        let stays = |member: &&Member| {
            let is_last = record.members.iter().rfind(|other| other.address == member.address) == Some(member);
            let is_wanted = is_last && matches!(member.standing, Standing::Learner | Standing::Voter);
            member.id == self.id || is_wanted && member.address != self.address
        };
        let standing = |id| if id == self.id { Standing::Voter } else { Standing::Learner };
        let restart = |member: &Member| Member { standing: standing(member.id), replaces: None, ..member.clone() };
        let members = record.members.iter().filter(stays).map(restart).collect();
        let recoveries = (record.generation.recoveries + 1).max(self.least_recoveries(record));
        let generation = Generation { recoveries, tag: random_id(&mut self.rng), ..record.generation };
        // If this member restarts without its data before the others have copied it, it must not overwrite theirs.
        let position = |history: &History| history.position_at(history.offset, generation.tag, 0);
        let floor = self.data.history.as_ref().map(position).unwrap_or_default();
        let assignment = self.recovered_assignment(recoveries);
        Record { generation, epoch: record.epoch, primary: None, floor, members, revision: 0, assignment }
    }

    /// Announces that the process is about to exit. If `hands_over` is true and this is the primary, it first hands
    /// over.
    pub(crate) fn begin_exit(&mut self, hands_over: bool) {
        self.requests.is_exiting = true;
        let is_under_way = self.tenure.as_ref().is_some_and(|tenure| tenure.is_handing_over());
        if hands_over && (is_under_way || self.begin_hand_over(None, HAND_OVER_MS).is_ok()) {
            self.requests.exit_deadline_ms = self.now_ms + HAND_OVER_MS + self.settings.timeout_ms;
        }
    }

    pub(crate) fn cancel_exit(&mut self) {
        (self.requests.is_exiting, self.requests.exit_deadline_ms) = (false, 0);
    }

    /// Whether the hand-over of an exiting member has succeeded or failed.
    pub(crate) fn may_exit(&self) -> bool {
        let is_settled = match &self.tenure {
            Some(tenure) => !tenure.is_ending(),
            None => self.serving_primary().is_some() && !matches!(self.data.duty, None | Some(Duty::Lead(_))),
        };
        let stays = |member: &Member| self.peers.up(member).is_some_and(|beacon| !beacon.is_exiting);
        let has_heir = self.record().is_some_and(|record| record.voters().any(stays));
        is_settled || !has_heir || self.now_ms >= self.requests.exit_deadline_ms
    }
}
