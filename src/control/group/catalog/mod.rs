//! Drives the catalog ([`crate::group::catalog`]): sends its notes, saves and applies its documents, and answers the
//! commands that change them. `shard/server/group_users.rs` applies users and logins on the shards.

mod cluster;
mod files;
mod scripts;
mod users;

use tracing::warn;

use super::links::MemberLinks;
use crate::acl::member::own_login;
use crate::acl::{Change, Users, list};
use crate::base::clock;
use crate::commands::{Error, Outcome};
use crate::config::{Config, KeyspaceEvents};
use crate::group::Group;
use crate::group::catalog::{Catalog, Cursor, MAX_DOCUMENT_BYTES, Receipt, Refusal, Roster, SavedUsers, Topic};
use crate::script::Registry;
use crate::shard::control::{Adoption, CatalogRequest};
use crate::shard::mesh::tasks::Answer;
use crate::shard::orders::Order;
use crate::shard::pipeline::admission::node_state::READ_ONLY;
use crate::shard::{Message, ShardIo};
use cluster::ClusterPart;
use files::Files;
use scripts::Scripts;
use users::ParsedUsers;

const UNCONFIRMED: Error =
    Error::text("ERR No majority of the group has confirmed the change. It may or may not take effect.");
const NO_MAJORITY: Error = Error::text("NOQUORUM No majority of members with 'group-replicate-acl yes' is up.");
const LOCKS_OUT: Error = Error::text(
    "ERR The change would lock the members out of each other. First give every member 'masterauth' and \
     'group-replicate-acl yes'.",
);

pub(super) struct CatalogSide {
    catalog: Catalog,
    files: Files,
    scripts: Scripts,
    users: ParsedUsers,
    /// The end of the users that the shards have been given.
    adopted: Cursor,
    cluster: ClusterPart,
    /// Whether the first shard is applying users and logins.
    is_adopting: bool,
    has_logged_full: bool,
    /// The commands that await a confirmation, at most one per client.
    waiting: Vec<(Receipt, Answer<Outcome>)>,
    /// Whether the first shard has an order to take `notify-keyspace-events`.
    is_adopting_events: bool,
    /// The commands that have set `notify-keyspace-events`, each with its time. At most one per client.
    waiting_for_events: Vec<(u64, Answer<()>)>,
}

impl CatalogSide {
    /// Reads the files, and puts the members' logins into `config`. The error is a message for the operator.
    pub(super) fn open(config: &mut Config, machine: &mut Group) -> Result<CatalogSide, String> {
        let is_member = machine.is_member();
        let obstacle = |topic| match topic {
            _ if !is_member => Some("this node starts as a new member"),
            Topic::Logins | Topic::Users => (!config.group_replicate_acl).then_some("'group-replicate-acl' is no"),
            Topic::Scripts => None,
        };
        let documents = Topic::ALL.map(|topic| files::read(topic, obstacle(topic)));
        if documents[Topic::Users as usize].is_none() {
            // Together with a member that has missed a change of users, this one would elect a primary without it.
            // The state file of an earlier release names no version of the users.
            machine.distrust_files();
        }
        let documents = documents.map(Option::unwrap_or_default);
        let shapes = documents.each_ref().map(|(_, shape)| *shape);
        let documents = documents.map(|(document, _)| document);
        let mut catalog = Catalog::new(config.group_replicate_acl, documents, &machine.roster(|_| None));
        machine.set_saved_users(catalog.saved_users());
        if catalog.saved_users().is_lost {
            warn!(
                "Group: group.users is missing or older than before. This member counts once it has the latest users."
            );
        }
        catalog.set_login(own_login(config));
        catalog.set_configured_events(config.notify_keyspace_events.letters());
        config.member_logins = catalog.document(Topic::Logins).logins().map(|(_, login)| login.to_owned()).collect();
        for topic in [Topic::Logins, Topic::Users] {
            catalog.on_applied(topic, catalog.document(topic).version);
        }
        Ok(CatalogSide {
            files: Files::open(&catalog, shapes)
                .map_err(|error| format!("The group's files in 'dir' cannot be used: {error}"))?,
            scripts: Scripts::default(),
            users: ParsedUsers::default(),
            adopted: catalog.end(Topic::Users),
            catalog,
            cluster: ClusterPart::default(),
            is_adopting: false,
            has_logged_full: false,
            waiting: Vec::new(),
            is_adopting_events: false,
            waiting_for_events: Vec::new(),
        })
    }

    pub(super) fn users(&self) -> Option<&[u8]> {
        let document = self.catalog.document(Topic::Users);
        document.exists().then_some(&document.content[..])
    }

    /// Keeps the users with which the shards start, if the first document will need them.
    pub(super) fn set_first_users(&mut self, config: &Config, first: &Change) {
        if config.group_replicate_acl && self.users().is_none() {
            let mut users = Users::new(&config.requirepass);
            users.apply(first);
            self.users = ParsedUsers::new(list::describe(users.iter()));
        }
    }

    pub(super) fn saved_users(&self) -> SavedUsers {
        self.catalog.saved_users()
    }

    pub(super) fn start(&self, io: &mut ShardIo) {
        self.files.watch(io);
    }

    pub(super) fn close(&mut self) {
        self.files.close(&self.catalog);
    }

    pub(super) fn configure(&mut self, config: &Config) {
        self.catalog.set_login(own_login(config));
    }

    pub(super) fn on_saved(&mut self) {
        self.files.on_signal(&mut self.catalog, clock::lease_ms());
    }

    pub(super) fn on_request(&mut self, io: &mut ShardIo, registry: &Registry, group: &Group, request: CatalogRequest) {
        let roster = group.roster(|_| None);
        match request {
            CatalogRequest::SetUsers { needs_logins: true, answer, .. }
                if self.catalog.may_write(&roster) && !self.catalog.has_all_logins(&roster) =>
            {
                answer.send(io, Err(LOCKS_OUT));
            }
            CatalogRequest::SetUsers { edit, answer, .. } => answer.send(io, self.write_users(group, edit)),
            CatalogRequest::Merged(result) => self.cluster.on_applied(result),
            CatalogRequest::Confirm { receipt, answer } => self.waiting.push((receipt, answer)),
            CatalogRequest::ChangeScripts { loaded, answer } => {
                match self.write_scripts(registry, &roster, loaded.as_deref()) {
                    Ok(receipt) => self.waiting.push((receipt, answer)),
                    Err(Refusal::NotPrimary | Refusal::NoMajority) => answer.send(io, Err(READ_ONLY)),
                    Err(Refusal::TooLarge) => answer.send(io, Ok(())),
                }
            }
            CatalogRequest::ChangeEvents { events, answer } => {
                if self.catalog.change_events(&roster, events.letters()) {
                    self.waiting_for_events.push((clock::lease_ms(), answer));
                } else {
                    answer.send(io, ());
                }
            }
            CatalogRequest::TakeEvents(answer) => {
                self.is_adopting_events = false;
                answer.send(io, KeyspaceEvents::parse(self.catalog.take_events()));
            }
            CatalogRequest::Read(answer) => {
                let start = self.catalog.advance(Topic::Users, &mut self.adopted);
                let users = self.catalog.document(Topic::Users);
                answer.send(
                    io,
                    Adoption {
                        logins: self.catalog.document(Topic::Logins).clone(),
                        version: users.version,
                        list: users.content[start..].to_vec(),
                        is_whole: start == 0 && users.exists(),
                    },
                );
            }
            CatalogRequest::Adopted { logins, users } => {
                self.catalog.on_applied(Topic::Logins, logins);
                self.catalog.on_applied(Topic::Users, users);
                self.is_adopting = false;
            }
        }
    }

    /// Follows a step of `group`, before its messages are sent. Returns whether the role may follow its orders.
    pub(super) fn step(
        &mut self,
        io: &mut ShardIo,
        registry: &Registry,
        group: &Group,
        links: &mut MemberLinks,
        now_ms: u64,
    ) -> bool {
        let link = |address: &str| links.either_link(address);
        let roster = group.roster(|to| link(to).map(|id| (u64::from(id.index) << 32) | u64::from(id.generation)));
        links.take_notes().into_iter().for_each(|note| self.catalog.on_note(note));
        self.scripts.apply(registry, &mut self.catalog);
        for (address, note) in self.catalog.step(&roster, now_ms) {
            if links.either_link(&address).is_some_and(|socket| !links.send_note(io, socket, &note)) {
                self.catalog.on_unsent();
            }
        }
        // A promotion restores the scripts that a replica has flushed locally.
        self.scripts.apply(registry, &mut self.catalog);
        let is_outdated = [Topic::Logins, Topic::Users].into_iter().any(|topic| self.catalog.outdated(topic).is_some());
        if is_outdated && !std::mem::replace(&mut self.is_adopting, true) {
            io.post(0, Message::order(Order::AdoptUsers));
        }
        self.step_events(io, &roster, now_ms);
        self.files.save(&self.catalog, now_ms);
        for (receipt, answer) in std::mem::take(&mut self.waiting) {
            match self.catalog.verdict(&roster, receipt, now_ms) {
                Some(false) if receipt.topic == Topic::Scripts && !self.catalog.may_write(&roster) => {
                    answer.send(io, Err(READ_ONLY))
                }
                Some(is_confirmed) => {
                    self.cluster.on_verdict(io, receipt, is_confirmed.then_some(()).ok_or(UNCONFIRMED), answer)
                }
                None => self.waiting.push((receipt, answer)),
            }
        }
        !self.catalog.delays_promotion(&roster)
    }

    /// Applies a new `notify-keyspace-events`, and answers the commands whose change has spread.
    fn step_events(&mut self, io: &mut ShardIo, roster: &Roster<'_>, now_ms: u64) {
        if self.catalog.has_unapplied_events() && !std::mem::replace(&mut self.is_adopting_events, true) {
            io.post(0, Message::order(Order::AdoptEvents));
        }
        for (since_ms, answer) in std::mem::take(&mut self.waiting_for_events) {
            if self.catalog.awaits_events(roster, now_ms.saturating_sub(since_ms)) {
                self.waiting_for_events.push((since_ms, answer));
            } else {
                answer.send(io, ());
            }
        }
    }

    /// Loads a script, or flushes all. This repeats a shard's change of the cache, so that concurrent commands take effect
    /// in one order.
    fn write_scripts(
        &mut self,
        registry: &Registry,
        roster: &Roster<'_>,
        loaded: Option<&[u8]>,
    ) -> Result<Receipt, Refusal> {
        self.scripts.apply(registry, &mut self.catalog);
        self.has_logged_full &= loaded.is_some();
        let load = |body| self.scripts.load(self.catalog.document(Topic::Scripts), &registry.keep(body), body);
        let edit = loaded.map_or_else(Scripts::flush, load);
        let written = self.catalog.write(roster, Topic::Scripts, edit, clock::lease_ms());
        if written == Err(Refusal::TooLarge) && !std::mem::replace(&mut self.has_logged_full, true) {
            warn!(
                "Group: the loaded scripts exceed {MAX_DOCUMENT_BYTES} bytes. Further ones do not survive a failover. \
                 SCRIPT FLUSH makes room."
            );
        }
        written
    }
}

fn refusal_of_users(refusal: Refusal) -> Error {
    match refusal {
        Refusal::NotPrimary => READ_ONLY,
        Refusal::NoMajority => NO_MAJORITY,
        Refusal::TooLarge => {
            Error::with(format!("ERR The users of a group can take at most {MAX_DOCUMENT_BYTES} bytes"))
        }
    }
}
