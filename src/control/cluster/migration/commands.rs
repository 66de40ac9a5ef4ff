//! Executes the commands that start, list and cancel slot migrations, such as CLUSTER MIGRATESLOTS and CLUSTER
//! MIGRATION.

use super::Migrations;
use super::link::Link;
use super::task::{Export, Import, Side, Task, write_functions};
use crate::acl::login::Login;
use crate::base::random::random_hex;
use crate::cluster::migration::requests::{self, Move, SlotRequest, write_with_ranges};
use crate::cluster::migration::{Direction, Input, Job, Protocol, Timeouts, status};
use crate::commands::options::int;
use crate::commands::replication::FRAMED_CAPABILITY;
use crate::commands::{Error, Outcome};
use crate::config::Config;
use crate::control::Env;
use crate::control::cluster::ClusterSide;
use crate::resp::{Args, Out, Proto, Writer, write_command};
use crate::runtime::SocketId;
use crate::shard::{Handover, ShardIo};
use crate::slots::{SlotSet, Topology};

/// The period after CLUSTER MIGRATION CANCEL during which the source node of the cancelled import is rejected if it
/// connects.
const REJECT_AFTER_CANCEL_MS: u64 = 5000;

impl Migrations {
    pub(super) fn slots(&self, direction: Direction) -> SlotSet {
        self.tasks
            .iter()
            .filter(|task| task.job.direction == direction)
            .flat_map(|task| task.job.slots.iter())
            .collect()
    }

    /// Returns all migration jobs, newest first, each with its number of unsent bytes.
    fn jobs(&self) -> impl Iterator<Item = (&Job, usize)> {
        let running = self.tasks.iter().rev().map(|task| (&task.job, task.buffered_bytes()));
        running.chain(self.ended.iter().map(|job| (job, 0)))
    }

    pub(super) fn add(&mut self, job: Job, link: Link, side: Side) {
        self.last_task += 1;
        self.tasks.push(Task::new(self.last_task, job, link, side));
    }

    /// Cancels the selected jobs and returns their number.
    fn cancel(&mut self, is_selected: impl Fn(&Job) -> bool) -> i64 {
        let (now_ms, mut count) = (self.now_ms(), 0);
        for task in self.tasks.iter_mut().filter(|task| is_selected(&task.job) && task.job.can_be_cancelled()) {
            if matches!(task.side, Side::Invitation(_)) {
                self.withdrawn.retain(|(_, until_ms)| *until_ms > now_ms);
                self.withdrawn.push((task.job.slots.clone(), now_ms + REJECT_AFTER_CANCEL_MS));
            }
            task.job.handle(Input::Cancel, now_ms);
            count += 1;
        }
        count
    }

    /// Executes a migration subcommand of CLUSTER or DEBUG. Call `drive_migrations` first, so that the jobs are up to
    /// date.
    pub(super) fn command(
        &mut self,
        io: &mut ShardIo,
        env: &Env,
        mut cluster: Option<&mut ClusterSide>,
        name: &str,
        args: &Args<'_>,
        out: &mut Writer<'_>,
    ) -> Outcome {
        match name {
            "migration" => return self.redis_migration_command(io, env, args, out),
            "groups" => return Err(Error::text("ERR This node has no 'group' directive.")),
            "getslotmigrations" => {
                out.array(self.jobs().count());
                self.jobs().for_each(|(job, unsent_bytes)| status::write_migration(out, job, unsent_bytes));
                return Ok(());
            }
            "migrateslots" => {
                let moves = requests::migrate_slots(args, &self.topology, &self.slots(Direction::Export))?;
                for wanted in moves {
                    self.begin_export(io, env, cluster.as_deref_mut(), None, wanted);
                }
            }
            "syncslots" => {
                let (name, wanted) = requests::export(args, &self.topology, &self.slots(Direction::Export))?;
                self.begin_export(io, env, cluster, Some(name), wanted);
            }
            "cancelslotmigrations" if self.slots(Direction::Export).is_empty() => {
                return Err(Error::text("ERR No migrations ongoing"));
            }
            "cancelslotmigrations" => drop(self.cancel(|job| job.direction == Direction::Export)),
            // DEBUG SLOTMIGRATION
            _ if args.len() == 4 && args.is(2, "prevent-pause") => self.prevents_pause = int(args.get(3))? != 0,
            _ if args.len() == 4 && args.is(2, "prevent-failover") => self.prevents_failover = int(args.get(3))? != 0,
            _ => return Err(Error::subcommand_syntax(args)),
        }
        out.ok();
        Ok(())
    }

    /// Executes CLUSTER MIGRATION IMPORT, STATUS or CANCEL.
    fn redis_migration_command(
        &mut self,
        io: &mut ShardIo,
        env: &Env,
        args: &Args<'_>,
        out: &mut Writer<'_>,
    ) -> Outcome {
        let selected =
            || requests::selection(args).map(|id| move |job: &Job| id.is_none_or(|id| id == job.id.as_bytes()));
        if args.is(2, "import") {
            let wanted = requests::import(args, &self.topology, &self.slots(Direction::Import))?;
            out.bulk_str(&self.begin_import(io, env, wanted));
        } else if args.is(2, "status") {
            let is_selected = selected()?;
            let jobs: Vec<&Job> = self.jobs().map(|(job, _)| job).filter(|job| is_selected(job)).collect();
            out.array(jobs.len());
            jobs.iter().for_each(|job| status::write_task(out, job));
        } else if args.is(2, "cancel") {
            out.int(self.cancel(selected()?));
        } else {
            return Err(Error::text("ERR unknown argument"));
        }
        Ok(())
    }

    pub(super) fn new_job(
        &self,
        config: &Config,
        direction: Direction,
        name: String,
        Move { slots, peer }: Move,
    ) -> Job {
        let nodes = if direction == Direction::Export { [Topology::MYSELF, peer] } else { [peer, Topology::MYSELF] };
        let nodes = nodes.map(|node| self.topology.nodes[usize::from(node)].id.as_str());
        Job::new(direction, name, slots, nodes, Timeouts::of(config), self.now_ms())
    }

    /// Connects and logs in. The caller must append exactly one request that gets a reply.
    fn connect_job(
        &mut self,
        io: &mut ShardIo,
        config: &Config,
        direction: Direction,
        name: String,
        wanted: Move,
    ) -> (Job, Link) {
        let Migrations { links, topology, .. } = self;
        let node = &topology.nodes[usize::from(wanted.peer)];
        let link = Link::connect(links, io, node, config).with_login(Login::as_node(config));
        (self.new_job(config, direction, name, wanted), link)
    }

    /// Asks the owner of the slots for them, in its protocol. Returns the job's ID.
    fn begin_import(&mut self, io: &mut ShardIo, env: &Env, wanted: Move) -> String {
        let (job, link, side) = if self.topology.nodes[usize::from(wanted.peer)].secret.is_some() {
            let job = self.new_job(&env.config, Direction::Import, random_hex(), wanted);
            let job = job.speaking(Protocol::Redis, &env.config);
            let import = Import::new(env, &job, io.shards());
            (job, Link::default(), Side::Import(import))
        } else {
            let (job, mut link) = self.connect_job(io, &env.config, Direction::Import, random_hex(), wanted);
            SlotRequest::Export.write(&mut link.unsent, &job);
            self.withdrawn.retain(|(slots, _)| *slots != job.slots);
            (job, link, Side::Invitation(SlotRequest::Export))
        };
        let id = job.id.clone();
        self.add(job, link, side);
        id
    }

    /// `requested` is the name that the target has chosen, if it has asked for the slots. It then takes functions too.
    fn begin_export(
        &mut self,
        io: &mut ShardIo,
        env: &Env,
        cluster: Option<&mut ClusterSide>,
        requested: Option<String>,
        wanted: Move,
    ) {
        if let Some(cluster) = cluster {
            cluster.send_event(crate::cluster::Event::Exporting(&wanted.slots));
        }
        let sends_functions = requested.is_some();
        let name = requested.unwrap_or_else(random_hex);
        let (job, mut link) = self.connect_job(io, &env.config, Direction::Export, name, wanted);
        write_command(
            &mut link.unsent,
            4,
            [b"CLUSTER".as_slice(), b"SYNCSLOTS", b"CAPA", FRAMED_CAPABILITY].into_iter(),
        );
        let words = ["CLUSTER", "SYNCSLOTS", "ESTABLISH", "SOURCE", &job.source, "NAME", &job.name];
        write_with_ranges(&mut link.unsent, &words, &job.slots, &[]);
        let mut export = Export::new(env, &job);
        if sends_functions {
            write_functions(env, &mut export.functions);
        }
        self.add(job, link, Side::Export(export));
    }

    /// Takes over a client connection that has sent CLUSTER SYNCSLOTS ESTABLISH. Call `drive_migrations` first, so that
    /// the jobs are up to date.
    pub(crate) fn accept_import(&mut self, io: &mut ShardIo, env: &Env, handover: Handover) {
        let socket = io.attach(handover.connection);
        let mut job = match self.find_or_create_import_job(io, &env.config, &handover.request.args()) {
            Ok(job) => job,
            Err(error) => return self.refuse(io, socket, &error),
        };
        job.handle(Input::Established, self.now_ms());
        let mut import = Import::new(env, &job, io.shards());
        import.frames = handover.capabilities.framed.then(Default::default);
        import.receive(&handover.rest);
        self.add(job, Link::accepted(socket), Side::Import(import));
        self.hidden_is_outdated = true;
    }

    /// Answers a source with an error, and closes its connection once that is sent.
    pub(super) fn refuse(&mut self, io: &mut ShardIo, socket: SocketId, error: &Error) {
        let mut out = Out::default();
        Writer::new(&mut out, Proto::Resp2).error(error.message());
        io.send(socket, out);
        self.refused.push(socket);
    }

    /// Returns the import job that asked this source node to connect. Creates a new job if there is none.
    fn find_or_create_import_job(&mut self, io: &mut ShardIo, config: &Config, args: &Args<'_>) -> Result<Job, Error> {
        let now_ms = self.now_ms();
        let Migrations { tasks, links, topology, hidden, withdrawn, .. } = self;
        let (name, wanted) = requests::establish(args, topology, |slot| hidden.contains(slot))?;
        if withdrawn.extract_if(.., |(slots, _)| *slots == wanted.slots).any(|(_, until_ms)| until_ms > now_ms) {
            return Err(Error::text("ERR The import was cancelled on the target"));
        }
        let has_invited = |task: &Task| matches!(task.side, Side::Invitation(_)) && task.job.slots == wanted.slots;
        let Some(at) = tasks.iter().position(has_invited) else {
            return Ok(self.new_job(config, Direction::Import, name, wanted));
        };
        let Task { mut job, mut link, .. } = tasks.remove(at);
        link.close(links, io);
        job.has_functions = job.name == name;
        job.name = name;
        Ok(job)
    }
}
