//! `basalt restore`: checks a backup and its target, and then copies the libraries, the keys and the users.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::ArgMatches;

use super::capacity::{Capacity, Need};
use super::catalog::{Libraries, Mark, restore_users, try_users};
use super::manifest::{Manifest, Part};
use super::primaries::{Deployment, Node};
use super::sample::Sample;
use super::scan::{Entry, Head, Key, scan};
use super::upload::{Needs, Upload};
use crate::admin::client::{Client, refusal};
use crate::admin::progress::Progress;
use crate::base::terminal;
use crate::resp::reply::Reply;
use crate::slots::Ranges;

/// The number of keys between two updates of the progress.
const PROGRESS_KEYS: usize = 64;
const MAX_PASSES: usize = 4;
/// With this expiry time, RESTORE checks the permissions and decodes the value, but stores nothing.
const TRIAL_EXPIRY_MS: u64 = 1;

pub(in crate::admin) fn restore(matches: &ArgMatches) -> io::Result<()> {
    let (folder, mut deployment) = super::start(matches)?;
    let manifest = Manifest::read(&folder)?;
    let chosen = matches.get_one::<Ranges>("slots");
    let slots = chosen.cloned().unwrap_or_else(Ranges::all);
    let merges = matches.get_flag("merge");
    let job = Job {
        mark: Mark::of(&manifest, &slots),
        folder,
        manifest,
        slots,
        merges,
        // A deployment that has kept some data has newer users than the backup.
        restores_users: chosen.is_none() && !merges,
        checks_memory: !matches.get_flag("ignore-memory"),
        is_dry_run: matches.get_flag("dry-run"),
    };
    let contents = job.inspect(&mut deployment)?;
    let targets = deployment.with_primaries(|nodes| job.check_targets(nodes, &contents))?;
    let names = targets.iter().map(|node| format!("'{}'", node.name)).collect::<Vec<_>>().join(", ");
    writeln!(terminal::stdout(), "Plan: restore {} keys in {} slots to {names}", contents.keys, job.slots.len())?;
    job.rehearse(&contents, &mut deployment).map_err(|error| refusal(format!("{error}\nNothing has changed.")))?;
    if job.is_dry_run {
        return writeln!(terminal::stdout(), "Dry run: the backup is intact, and nothing has changed");
    }
    let mut carry_out = || {
        job.copy(&contents, &mut deployment)?;
        if job.restores_users {
            restore_users(&job.manifest, &mut deployment)?;
        }
        deployment.with_primaries(|nodes| nodes.iter().try_for_each(|node| node.with(|it| job.mark.remove(it))))
    };
    carry_out().map_err(|error| refusal(format!("{error}\nThe restore is unfinished. Run this command again.")))?;
    writeln!(terminal::stdout(), "The restore is complete")
}

pub(super) fn parse_slots(text: &str) -> Result<Ranges, &'static str> {
    let slots = Ranges::parse(text.split([',', ';', ' ']).filter(|range| !range.is_empty()));
    slots.filter(|slots| !slots.is_empty()).ok_or("expected ranges such as 0-99,200-16383")
}

struct Job {
    folder: PathBuf,
    manifest: Manifest,
    slots: Ranges,
    mark: Mark,
    merges: bool,
    restores_users: bool,
    checks_memory: bool,
    is_dry_run: bool,
}

/// What a backup has in the chosen slots.
struct Contents {
    keys: u64,
    last_database: u64,
    libraries: Libraries,
    sample: Sample,
}

impl Job {
    /// Visits the libraries and the keys of the chosen slots, and verifies their files.
    fn read(&self, unit: &str, mut visit: impl FnMut(Entry<'_>, &Path) -> io::Result<()>) -> io::Result<()> {
        let parts = || self.manifest.parts.iter().filter(|part| !part.slots.intersection(&self.slots).is_empty());
        let (mut progress, mut done, total) = (Progress::new(), 0, parts().map(|part| part.keys as usize).sum());
        let outcome = parts().try_for_each(|Part { file, sha256, .. }| {
            let path = self.folder.join(file);
            let digest = scan(&path, &mut |entry| {
                let Entry::Key(key) = &entry else { return visit(entry, &path) };
                done += 1;
                if done % PROGRESS_KEYS == 0 || key.value.is_none() {
                    progress.show(done, total, unit)?;
                }
                if self.slots.contains(key.slot()) { visit(entry, &path) } else { Ok(()) }
            })?;
            let mismatch = || refusal(format!("{}: its checksum differs from that in the manifest", path.display()));
            (digest == *sha256).then_some(()).ok_or_else(mismatch)
        });
        progress.erase().and(outcome)
    }

    fn read_keys(&self, unit: &str, mut visit: impl FnMut(&Key<'_>, &Path) -> io::Result<()>) -> io::Result<()> {
        self.read(unit, |entry, path| match entry {
            Entry::Key(key) => visit(&key, path),
            Entry::Library(_) => Ok(()),
        })
    }

    /// Verifies the files, and takes a sample for the current primaries.
    fn inspect(&self, deployment: &mut Deployment) -> io::Result<Contents> {
        let ask = |node: &Node| node.with(|client| Capacity::ask(node, client));
        let targets: Vec<Capacity> = deployment.with_primaries(|nodes| self.targets_among(nodes).map(ask).collect())?;
        let sample = Sample::new(targets);
        let mut contents = Contents { keys: 0, last_database: 0, libraries: Libraries::default(), sample };
        self.read("keys checked", |entry, path| {
            match entry {
                Entry::Library(code) => contents.libraries.note(code)?,
                Entry::Key(key) => {
                    contents.keys += 1;
                    contents.last_database = contents.last_database.max(key.head.database);
                    contents.sample.note(&key, path);
                }
            }
            Ok(())
        })?;
        Ok(contents)
    }

    fn targets_among<'a>(&self, nodes: &'a [Node]) -> impl Iterator<Item = &'a Node> {
        nodes.iter().filter(|node| !node.slots.intersection(&self.slots).is_empty())
    }

    /// Returns the primaries that will get keys.
    fn check_targets(&self, nodes: &[Node], contents: &Contents) -> io::Result<Vec<Node>> {
        let mut is_begun = false;
        for node in self.targets_among(nodes) {
            if node.is_replica {
                return Err(refusal(format!("{} is a replica. Name its primary", node.name)));
            }
            is_begun |= node.with(|client| contents.check_databases(client).and_then(|()| self.mark.is_on(client)))?;
        }
        if is_begun {
            writeln!(terminal::stdout(), "Continuing an unfinished restore")?;
        }
        match self.targets_among(nodes).find(|node| node.keys > 0 && !is_begun && !self.merges) {
            Some(Node { name, keys, .. }) => Err(refusal(format!(
                "'{name}' already has {keys} keys, so nothing was restored. Empty it, or add --merge to restore the \
                 keys that it lacks"
            ))),
            None => Ok(self.targets_among(nodes).cloned().collect()),
        }
    }

    /// Sends the libraries, users and keys as a trial, which changes nothing.
    fn rehearse(&self, contents: &Contents, deployment: &mut Deployment) -> io::Result<()> {
        let try_catalog = |node: &Node| {
            node.with(|client| {
                self.mark.try_on(client)?;
                contents.libraries.try_on(client)?;
                if self.restores_users {
                    try_users(&self.manifest, client)?;
                }
                Capacity::ask(node, client)
            })
        };
        let targets: Vec<Capacity> =
            deployment.with_primaries(|nodes| self.targets_among(nodes).map(try_catalog).collect())?;
        for target in targets.iter().filter(|target| target.may_be_importing) {
            writeln!(
                terminal::stderr(),
                "Warning: '{}' may be in import-mode, so its keys get no trial",
                target.node.name
            )?;
        }
        let sample = &contents.sample;
        let mut upload = Upload::new(deployment);
        if !sample.applies_to(&targets) {
            self.read_keys("keys tried", |key, path| try_key(key, path, &targets, &mut upload))?;
            return self.check_memory(&targets, &upload.finish()?);
        }
        self.check_memory(&targets, &sample.needs())?;
        if sample.is_complete() && !self.is_dry_run && targets.iter().all(|target| target.treats_keys_alike) {
            sample.read(|key, path| try_key(key, path, &targets, &mut upload))?;
        } else {
            self.read_keys("keys tried", |key, path| try_key(key, path, &targets, &mut upload))?;
        }
        upload.finish().map(drop)
    }

    fn check_memory(&self, targets: &[Capacity], needs: &Needs) -> io::Result<()> {
        if self.checks_memory {
            targets.iter().try_for_each(|it| it.check_memory(needs.get(&it.node.name).copied().unwrap_or_default()))?;
        }
        Ok(())
    }

    /// Sends all keys. Repeats that if the primaries have changed meanwhile, because they may have lost some.
    fn copy(&self, contents: &Contents, deployment: &mut Deployment) -> io::Result<()> {
        let prepare = |client: &mut Client| self.mark.set(client).and_then(|()| contents.libraries.add_to(client));
        for _ in 0..MAX_PASSES {
            let before: Vec<Node> = deployment.with_primaries(|nodes| {
                self.targets_among(nodes).map(|node| node.with(prepare).map(|()| node.clone())).collect()
            })?;
            let mut upload = Upload::new(deployment);
            self.read_keys("keys", |key, path| {
                let recipient = before.iter().find_map(|node| node.foreign.filter(|_| node.slots.contains(key.slot())));
                key.with_encoding_for(recipient, path, |key| upload.add(key, path, Need::default()))
            })?;
            upload.finish()?;
            let (after, has_marks) = deployment.with_primaries(|nodes| {
                let after: Vec<Node> = self.targets_among(nodes).cloned().collect();
                let marks = after.iter().map(|node| node.with(|client| self.mark.is_on(client)));
                marks.collect::<io::Result<Vec<bool>>>().map(|marks| (after, !marks.contains(&false)))
            })?;
            if has_marks && before.iter().map(|node| &node.identity).eq(after.iter().map(|node| &node.identity)) {
                return before.iter().zip(&after).try_for_each(warn_of_evictions);
            }
            writeln!(terminal::stdout(), "The primaries have changed, so the keys are sent again")?;
        }
        Err(refusal(format!("The primaries have changed {MAX_PASSES} times")))
    }
}

fn try_key(key: &Key<'_>, path: &Path, targets: &[Capacity], upload: &mut Upload<'_>) -> io::Result<()> {
    let slot = key.slot();
    let Some(target) = targets.iter().find(|target| target.node.slots.contains(slot)) else { return Ok(()) };
    key.with_encoding_for(target.node.foreign, path, |key| {
        target.check_size(key)?;
        let head = Head { expire_at_ms: Some(TRIAL_EXPIRY_MS), ..key.head };
        if target.may_be_importing { Ok(()) } else { upload.add(&Key { head, ..*key }, path, target.need_of(key)) }
    })
}

fn warn_of_evictions((before, after): (&Node, &Node)) -> io::Result<()> {
    match after.evicted_keys.saturating_sub(before.evicted_keys) {
        0 => Ok(()),
        count => writeln!(terminal::stderr(), "Warning: '{}' is full, and has evicted {count} keys", after.name),
    }
}

impl Contents {
    fn check_databases(&self, client: &mut Client) -> io::Result<()> {
        let last_database = self.last_database;
        if last_database > 0
            && let Reply::Error(text) = client.request(&["SELECT", &last_database.to_string()])?
        {
            return Err(refusal(format!("the backup has keys in database {last_database}: {text}")));
        }
        Ok(())
    }
}
