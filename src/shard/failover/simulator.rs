//! Runs the production state machine on three members, over models of the group, the links and the clients.
//!
//! Random histories hand over, crash, freeze and restart members while clients send numbered commands. Views reach each
//! member late. The checks:
//! - A command runs at most once and only on the primary, and each connection's commands and replies stay in order.
//! - Without a crash or a freeze, every command that has run is answered, so a client's retry doubles nothing.
//! - 30 seconds after the last event, each connection is on the primary or closed, and nothing is forwarded.
//!
//! Relays, scripts, cursors and slow readers are not modelled. `BASALT_SIM_HISTORIES` sets the number of histories, and
//! `BASALT_TEST_SEED` repeats one.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::num::NonZeroU64;

use super::machine::{Admission, Advance, Check, Demand, Route, Situation, Standing, is_finished};
use super::places::Place;
use super::view::{MemberView, PrimaryView, Window};
use crate::acl::login::Login;
use crate::keyspace::Rng;
use crate::net::Endpoints;
use crate::runtime::SocketId;
use crate::session::Session;
use crate::session::client::{Client, Connection, Input, PauseReason};
use crate::session::upstream::{Link, Owed, PackedId, Path, Purpose, Stage};
use crate::shard::limits::FORWARDING_MS;
use crate::shard::simulator::{number_from_env, seeds};

const MEMBERS: usize = 3;
const APPLICATIONS: usize = 5;
const PRIMARY_PORT: u16 = 6380;
const STEP_MS: u64 = 20;
const CHECK_MS: u64 = 100;
const EVENTS_MS: u64 = 20_000;
const QUIET_MS: u64 = 30_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Write,
    /// It runs on any member, as PING does.
    Local,
    /// It runs between two links, as AUTH does.
    Login,
    /// The two ends of a state that ties a client to its session.
    Watch,
    Unwatch,
}

/// Commands are numbered in the order in which they are first sent.
type Number = u64;

/// One TCP connection, from an application or from a former primary.
struct Wire {
    member: usize,
    /// The member's end, or `None` once it has closed.
    connection: Option<Box<Connection>>,
    requests: VecDeque<Number>,
    /// `None` is the reply to a greeting.
    replies: VecDeque<Option<Number>>,
    /// The member that has sent a greeting, until that is answered.
    greeter: Option<usize>,
    is_abandoned: bool,
}

#[derive(Default)]
struct Application {
    wire: Option<usize>,
    unanswered: VecDeque<Number>,
    to_resend: VecDeque<Number>,
    last_answered_ms: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Health {
    Running,
    Frozen,
    Dead,
}

struct Member {
    health: Health,
    is_primary: bool,
    view: PrimaryView,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Group {
    Serving(usize),
    /// The primary holds new commands.
    Resigning {
        old: usize,
        new: usize,
    },
    /// No member serves.
    Appointing(usize),
}

/// What the histories have covered.
#[derive(Debug, Default)]
struct Coverage {
    forwarded: usize,
    forwarded_twice: usize,
    ended_sessions: usize,
    dismissals: usize,
    failed_links: usize,
    resent: usize,
}

struct World<'a> {
    rng: Rng,
    now_ms: u64,
    has_faults: bool,
    forwarding_ms: u64,
    group: Group,
    is_planned: bool,
    members: Vec<Member>,
    wires: BTreeMap<usize, Wire>,
    next_wire: usize,
    applications: Vec<Application>,
    /// Each command's kind, and the application's wire that has last carried it.
    commands: Vec<(Kind, usize)>,
    executed: BTreeSet<Number>,
    last_executed: BTreeMap<usize, Number>,
    coverage: &'a mut Coverage,
}

fn id_of(member: usize) -> NonZeroU64 {
    NonZeroU64::MIN.saturating_add(member as u64)
}

fn situation(member: &Member, now_ms: u64) -> Situation<'_> {
    let standing = if member.is_primary { Standing::Primary } else { Standing::Replica };
    Situation { view: &member.view, now_ms, standing, is_in_cluster: false, primary_port: PRIMARY_PORT }
}

impl World<'_> {
    fn new(seed: u64, coverage: &mut Coverage) -> World<'_> {
        let member = |at| Member { health: Health::Running, is_primary: at == 0, view: PrimaryView::default() };
        let mut world = World {
            rng: Rng::new(seed),
            now_ms: 100_000,
            has_faults: seed % 2 == 1,
            forwarding_ms: [FORWARDING_MS, FORWARDING_MS, 0, 500, 15_000][(seed / 2 % 5) as usize],
            group: Group::Serving(0),
            is_planned: false,
            members: (0..MEMBERS).map(member).collect(),
            wires: BTreeMap::new(),
            next_wire: 0,
            applications: (0..APPLICATIONS).map(|_| Application::default()).collect(),
            commands: Vec::new(),
            executed: BTreeSet::new(),
            last_executed: BTreeMap::new(),
            coverage,
        };
        (0..MEMBERS).for_each(|member| world.update_view(member));
        world
    }

    fn one_in(&mut self, count: usize) -> bool {
        self.rng.below(count) == 0
    }

    // The group

    fn appointed(&self) -> usize {
        let (Group::Serving(member) | Group::Resigning { old: member, .. } | Group::Appointing(member)) = self.group;
        member
    }

    fn update_view(&mut self, member: usize) {
        let is_up = |at: &usize| self.members[*at].health == Health::Running;
        let appointed = Some(self.appointed()).filter(is_up);
        let primary = appointed.filter(|_| !matches!(self.group, Group::Appointing(_))).map(|at| at.to_string());
        let is_gateway = |at: &usize| appointed.is_some() && (self.is_planned || appointed == Some(*at));
        let gateways = (0..MEMBERS).filter(is_up).filter(is_gateway).map(|at| at.to_string()).collect();
        let describe =
            |at| MemberView { id: id_of(at).get(), address: at.to_string(), is_up: is_up(&at), ..Default::default() };
        let members = (0..MEMBERS).map(describe).collect();
        let view = &mut self.members[member].view;
        if view.primary != primary {
            view.changed_ms = self.now_ms;
        }
        *view = PrimaryView { primary, gateways, members, own_id: id_of(member).get(), ..view.clone() };
    }

    fn step_group(&mut self, has_events: bool) {
        let chosen = self.rng.below(MEMBERS);
        let proceeds = self.one_in(3);
        let health = Vec::from_iter(self.members.iter().map(|member| member.health));
        let is_running = |at: usize| health[at] == Health::Running;
        match self.group {
            _ if !is_running(self.appointed()) => {
                if is_running(chosen) && self.one_in(10) {
                    self.group = Group::Appointing(chosen);
                    self.is_planned = false;
                }
            }
            Group::Serving(old) => {
                // A hand-over begins only when all members have heard of the last one.
                let is_known = self.members.iter().all(|member| member.view.primary == Some(old.to_string()));
                if has_events && chosen != old && is_running(chosen) && (is_known || self.has_faults) && self.one_in(60)
                {
                    self.group = Group::Resigning { old, new: chosen };
                }
            }
            Group::Resigning { old, new } if proceeds => self.resign(old, new),
            Group::Appointing(new) if proceeds => {
                self.group = Group::Serving(new);
                self.members[new].is_primary = true;
                self.update_view(new);
            }
            Group::Resigning { .. } | Group::Appointing(_) => {}
        }
        let is_whole = self.members.iter().all(|member| member.health == Health::Running);
        if has_events && self.has_faults && is_whole && self.one_in(150) {
            self.fail(chosen);
        } else if self.members[chosen].health != Health::Running && chosen != self.appointed() && self.one_in(40) {
            self.recover(chosen);
        }
    }

    fn resign(&mut self, old: usize, new: usize) {
        self.group = Group::Appointing(new);
        self.is_planned = true;
        self.update_view(old);
        self.members[old].is_primary = false;
        self.members[old].view.window = Window { began_ms: self.now_ms, end_ms: self.now_ms + self.forwarding_ms };
        self.members[old].view.unlimited_window = Window::open_from(self.now_ms);
        let own = self.wires.values_mut().filter(|wire| wire.member == old);
        for connection in own.filter_map(|wire| wire.connection.as_mut()) {
            connection.client.identity.purpose = Purpose::Primary;
        }
    }

    fn fail(&mut self, member: usize) {
        if self.one_in(2) {
            self.members[member].health = Health::Frozen;
        } else {
            self.members[member] = Member { health: Health::Dead, is_primary: false, view: PrimaryView::default() };
            self.close_all(member);
        }
    }

    /// A deposed primary closes its clients. Any other member resumes with the view that it had.
    fn recover(&mut self, member: usize) {
        self.members[member].health = Health::Running;
        if std::mem::take(&mut self.members[member].is_primary) {
            self.close_all(member);
        }
    }

    // The members

    fn connect(&mut self, member: usize, port: u16) -> usize {
        let index = self.next_wire;
        self.next_wire += 1;
        let socket = SocketId { index: index as u32, generation: 0 };
        let ends = Endpoints { peer: None, local: Some(([127, 0, 0, 1], port).into()) };
        let mut client = Client::new(index as u64, socket, ends, None, Session::internal(), self.now_ms);
        client.identity.purpose = situation(&self.members[member], self.now_ms).purpose_of_new_client();
        let connection = Box::new(Connection { input: Input::default(), client });
        let wire = Wire {
            member,
            connection: (self.members[member].health != Health::Dead).then_some(connection),
            requests: VecDeque::new(),
            replies: VecDeque::new(),
            greeter: None,
            is_abandoned: false,
        };
        self.wires.insert(index, wire);
        index
    }

    fn wire(&mut self, index: usize) -> &mut Wire {
        self.wires.get_mut(&index).expect("one end still uses the wire")
    }

    fn close_all(&mut self, member: usize) {
        let own = self.wires.values_mut().filter(|wire| wire.member == member);
        for mut connection in Vec::from_iter(own.filter_map(|wire| wire.connection.take())) {
            self.end_session(&mut connection.client);
        }
    }

    fn end_session(&mut self, client: &mut Client) {
        if let Some(link) = client.upstream.take().as_ref().and_then(|upstream| upstream.stage.link()) {
            self.wire(link.socket.index as usize).is_abandoned = true;
        }
    }

    fn step_connection(&mut self, index: usize) {
        let member = self.wire(index).member;
        if self.members[member].health != Health::Running {
            return;
        }
        let Some(mut connection) = self.wire(index).connection.take() else { return };
        connection.input.ended = self.wire(index).is_abandoned;
        let stays =
            self.answer_greeting(index, &mut connection.client) && self.receive(index, &mut connection.client) && {
                self.serve(index, &mut connection.client);
                self.advance(index, &mut connection)
            };
        if stays {
            self.wire(index).connection = Some(connection);
        } else {
            self.end_session(&mut connection.client);
        }
    }

    /// Returns false if the member refuses a session.
    fn answer_greeting(&mut self, index: usize, client: &mut Client) -> bool {
        let Some(greeter) = self.wire(index).greeter.take() else { return true };
        let member = &self.members[self.wires[&index].member];
        if !situation(member, self.now_ms).is_gateway() || member.view.is_down(id_of(greeter)) {
            return false;
        }
        client.identity.path = Path::Delegated(PackedId(id_of(greeter)));
        client.identity.purpose = Purpose::Primary;
        self.wire(index).replies.push_back(None);
        true
    }

    /// Passes on some replies of a client's link. Returns false if that has ended.
    fn receive(&mut self, index: usize, client: &mut Client) -> bool {
        let Some(upstream) = &mut client.upstream else { return true };
        let Some(link) = upstream.stage.link().map(|link| link.socket.index as usize) else { return true };
        for _ in 0..self.rng.below(8) {
            let Some(reply) = self.wire(link).replies.pop_front() else {
                let is_open = self.wire(link).connection.is_some();
                self.coverage.failed_links += usize::from(!is_open);
                return is_open;
            };
            let owed = upstream.take_reply(b"+OK\r\n");
            assert_eq!(owed, Ok(if reply.is_some() { Owed::Deliver } else { Owed::Discard }));
            self.wire(index).replies.extend(reply.map(Some));
            client.traffic.active_ms = self.now_ms;
            if reply.is_some() && upstream.owed.is_empty() {
                client.paused_by.remove(PauseReason::SUCCESSOR);
            }
        }
        true
    }

    fn serve(&mut self, index: usize, client: &mut Client) {
        let member = self.wire(index).member;
        while let Some(&number) = self.wires[&index].requests.front().filter(|_| !client.paused_by.any()) {
            client.traffic.active_ms = self.now_ms;
            let kind = self.commands[number as usize].0;
            let situation = situation(&self.members[member], self.now_ms);
            let route = if let Some(upstream) = &client.upstream {
                let place = match kind {
                    Kind::Write | Kind::Watch | Kind::Unwatch => Place::Primary,
                    Kind::Local => Place::Here,
                    Kind::Login if upstream.has_state() => Place::Nowhere,
                    Kind::Login => Place::BetweenLinks,
                };
                situation.route(client, Some(place))
            } else {
                let needs_primary = matches!(kind, Kind::Write | Kind::Watch);
                match situation.admit(client, Demand { needs_primary, may_write: needs_primary, ..Demand::default() }) {
                    Admission::AsPrimary if self.group != Group::Serving(member) => return,
                    Admission::Here | Admission::AsPrimary => Route::Here,
                    Admission::BeginSession => return self.begin_session(client),
                    Admission::Dismiss => Route::Dismiss,
                    other @ (Admission::AsClusterNode | Admission::AfterEarlierCommands) => panic!("{other:?}"),
                }
            };
            match (route, &mut client.upstream) {
                (Route::Here, _) => self.execute(index, client, number),
                (Route::Primary, Some(upstream)) => {
                    upstream.is_watching = kind == Kind::Watch || upstream.is_watching && kind != Kind::Unwatch;
                    upstream.push(&[format!("#{number}").as_bytes()], Owed::Deliver);
                    self.coverage.forwarded += 1;
                    self.coverage.forwarded_twice += usize::from(matches!(client.identity.path, Path::Delegated(_)));
                }
                (Route::AfterSession, _) => return client.paused_by.add(PauseReason::SUCCESSOR),
                (Route::Dismiss, _) => return self.dismiss(client),
                (Route::Primary | Route::AfterEarlierCommands, _) => panic!("{route:?}"),
            }
            self.wire(index).requests.pop_front();
        }
    }

    fn execute(&mut self, index: usize, client: &Client, number: Number) {
        let member = self.wire(index).member;
        let (kind, origin) = self.commands[number as usize];
        if kind == Kind::Write && self.group != Group::Serving(member) {
            // The reply is READONLY.
            assert_ne!(client.identity.purpose, Purpose::Primary, "a client of the primary has met a replica");
        } else if kind == Kind::Write {
            assert!(self.executed.insert(number), "command {number} has run twice");
            assert!(self.last_executed.insert(origin, number) < Some(number), "command {number} has run too late");
        }
        self.wire(index).replies.push_back(Some(number));
    }

    fn begin_session(&self, client: &mut Client) {
        client.upstream.insert(Box::default()).began_ms = self.now_ms;
    }

    fn dismiss(&mut self, client: &mut Client) {
        self.coverage.dismissals += usize::from(!client.paused_by.has(PauseReason::DISMISSED));
        client.paused_by.add(PauseReason::DISMISSED);
    }

    /// Returns whether the client stays connected.
    fn advance(&mut self, index: usize, connection: &mut Connection) -> bool {
        let member = self.wire(index).member;
        let is_checked = self.now_ms.is_multiple_of(CHECK_MS);
        if is_checked && situation(&self.members[member], self.now_ms).check(connection) == Check::Dismiss {
            self.dismiss(&mut connection.client);
        }
        let advance = situation(&self.members[member], self.now_ms).advance(connection);
        let client = &mut connection.client;
        match (advance, &mut client.upstream) {
            (Advance::Nothing | Advance::Wait(_), _) => {}
            (Advance::BeginSession, _) => self.begin_session(client),
            (Advance::OpenLink, Some(upstream)) => {
                let primary = self.members[member].view.primary.clone().expect("a primary");
                let link = self.connect(primary.parse().expect("a number"), 0);
                self.wire(link).greeter = Some(member);
                let link = Link { socket: SocketId { index: link as u32, generation: 0 }, member: primary };
                upstream.stage = Stage::Greeting { link, login: Login::without_password() };
            }
            (Advance::Exchange { .. }, Some(upstream)) => {
                let link = upstream.stage.link().expect("a link").socket.index as usize;
                let text = String::from_utf8(std::mem::take(&mut upstream.unsent)).expect("text");
                let numbers = text.lines().filter_map(|line| line.strip_prefix('#')?.parse::<Number>().ok());
                self.wire(link).requests.extend(numbers);
            }
            (Advance::EndSession, _) => {
                self.coverage.ended_sessions += 1;
                self.end_session(client);
                client.paused_by.remove(PauseReason::SUCCESSOR);
            }
            (Advance::Dismiss, _) => self.dismiss(client),
            (Advance::Close, _) => return false,
            (Advance::OpenLink | Advance::Exchange { .. }, None) => panic!("{advance:?} without a session"),
        }
        let has_ended = connection.input.ended && self.wire(index).requests.is_empty() && !client.awaits_upstream();
        !(is_finished(client) || has_ended)
    }

    // The applications

    fn step_application(&mut self, at: usize) {
        let Some(index) = self.applications[at].wire else { return self.reconnect(at) };
        while let Some(reply) = self.wire(index).replies.pop_front() {
            assert_eq!(reply, self.applications[at].unanswered.pop_front(), "a reply is out of order");
            if reply.is_some_and(|number| self.executed.contains(&number)) {
                self.applications[at].last_answered_ms = self.now_ms;
            }
        }
        // Some applications are busy, and some mostly idle.
        let sends = self.applications[at].unanswered.len() < 4 && self.one_in(1 + at * at * 3);
        if self.wire(index).connection.is_none() {
            self.wire(index).is_abandoned = true;
            let application = &mut self.applications[at];
            application.wire = None;
            let unanswered = std::mem::take(&mut application.unanswered);
            // After a fault, an unanswered command may have run.
            if !self.has_faults {
                self.coverage.resent += unanswered.len();
                application.to_resend = unanswered.into_iter().chain(application.to_resend.drain(..)).collect();
            }
        } else if sends {
            (0..=self.rng.below(3)).for_each(|_| self.send(at, index));
        }
    }

    /// An application may dial the member that it last knew as the primary.
    fn reconnect(&mut self, at: usize) {
        let member = self.rng.below(MEMBERS);
        let situation = situation(&self.members[member], self.now_ms);
        if self.members[member].is_primary || !situation.is_settled() {
            let uses_primary_port = at.is_multiple_of(2) && self.members[member].is_primary;
            self.applications[at].wire =
                Some(self.connect(member, if uses_primary_port { PRIMARY_PORT } else { 6379 }));
        }
    }

    fn send(&mut self, at: usize, index: usize) {
        let number = self.applications[at].to_resend.pop_front().unwrap_or_else(|| {
            let rare = [Kind::Local, Kind::Local, Kind::Login, Kind::Watch, Kind::Unwatch, Kind::Unwatch];
            let kind = rare.get(self.rng.below(30)).copied().unwrap_or(Kind::Write);
            self.commands.push((kind, index));
            self.commands.len() as Number - 1
        });
        self.commands[number as usize].1 = index;
        self.applications[at].unanswered.push_back(number);
        self.wire(index).requests.push_back(number);
    }

    fn run(&mut self, duration_ms: u64, has_events: bool) {
        for _ in 0..duration_ms / STEP_MS {
            self.now_ms += STEP_MS;
            self.step_group(has_events);
            for member in 0..MEMBERS {
                if self.members[member].health == Health::Running && self.one_in(2) {
                    self.update_view(member);
                }
            }
            for index in Vec::from_iter(self.wires.keys().copied()) {
                if !self.one_in(4) {
                    self.step_connection(index);
                }
            }
            (0..APPLICATIONS).for_each(|at| self.step_application(at));
            self.wires.retain(|_, wire| wire.connection.is_some() || !wire.is_abandoned);
        }
    }

    fn assert_settled(&self) {
        let primary = self.appointed();
        for wire in self.wires.values() {
            let Some(Connection { client, .. }) = wire.connection.as_deref() else { continue };
            assert!(client.upstream.is_none() && client.identity.path == Path::Direct, "a client is still forwarded");
            assert!(wire.member == primary || client.identity.purpose == Purpose::ThisNode, "a client has stayed");
        }
        assert!(self.applications[0].last_answered_ms + 1000 > self.now_ms, "the busy application does not write");
    }
}

#[test]
fn commands_run_once_and_in_order_and_forwarding_ends() {
    let mut coverage = Coverage::default();
    let seeds = seeds(number_from_env("BASALT_SIM_HISTORIES").unwrap_or(2000) / 10);
    let is_replay = seeds.end - seeds.start == 1;
    for seed in seeds {
        // The output is shown only after a failure.
        println!("BASALT_TEST_SEED={seed}");
        let mut world = World::new(seed, &mut coverage);
        world.run(EVENTS_MS, true);
        world.run(QUIET_MS, false);
        world.assert_settled();
    }
    println!("{coverage:?}");
    let Coverage { forwarded, forwarded_twice, ended_sessions, dismissals, failed_links, resent } = coverage;
    assert!(
        is_replay
            || [forwarded, forwarded_twice, ended_sessions, dismissals, failed_links, resent]
                .iter()
                .all(|count| *count > 0)
    );
}
