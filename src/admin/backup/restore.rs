//! `basalt restore`: checks a backup and its target, and then copies the libraries, the keys and the users.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::ArgMatches;

use super::catalog::{Libraries, Mark, restore_users};
use super::manifest::{Manifest, Part};
use super::primaries::{Deployment, Node};
use super::scan::{Entry, scan};
use super::upload::{PAYLOAD_OVERHEAD_BYTES, Upload};
use crate::admin::client::{Client, pairs, refusal};
use crate::admin::progress::Progress;
use crate::resp::reply::Reply;
use crate::slots::Ranges;

/// The number of keys between two updates of the progress.
const PROGRESS_KEYS: usize = 64;
const MAX_PASSES: usize = 4;

pub(in crate::admin) fn restore(matches: &ArgMatches) -> io::Result<()> {
    let (folder, mut deployment) = super::start(matches)?;
    let manifest = Manifest::read(&folder)?;
    let chosen = matches.get_one::<Ranges>("slots");
    let slots = chosen.cloned().unwrap_or_else(Ranges::all);
    let job = Job { mark: Mark::of(&manifest, &slots), folder, manifest, slots, merges: matches.get_flag("merge") };
    let contents = job.inspect()?;
    let targets = deployment.with_primaries(|nodes| job.check_targets(nodes, &contents))?;
    let names = targets.iter().map(|node| format!("'{}'", node.name)).collect::<Vec<_>>().join(", ");
    writeln!(io::stdout(), "Plan: restore {} keys in {} slots to {names}", contents.keys, job.slots.len())?;
    if matches.get_flag("dry-run") {
        return writeln!(io::stdout(), "Dry run: the backup is intact, and nothing has changed");
    }
    let mut carry_out = || {
        job.copy(&contents, &mut deployment)?;
        // A deployment that has kept some data has newer users than the backup.
        if chosen.is_none() && !job.merges {
            restore_users(&job.manifest, &mut deployment)?;
        }
        deployment.with_primaries(|nodes| nodes.iter().try_for_each(|node| node.with(|it| job.mark.remove(it))))
    };
    carry_out().map_err(|error| refusal(format!("{error}\nThe restore is unfinished. Run this command again.")))?;
    writeln!(io::stdout(), "The restore is complete")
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
}

/// What a backup has in the chosen slots.
#[derive(Default)]
struct Contents {
    keys: u64,
    last_database: u64,
    longest_payload_bytes: u64,
    libraries: Libraries,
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

    fn inspect(&self) -> io::Result<Contents> {
        let mut contents = Contents::default();
        self.read("keys checked", |entry, _| {
            match entry {
                Entry::Library(code) => contents.libraries.note(code)?,
                Entry::Key(key) => {
                    let payload_bytes = key.head.value_bytes + PAYLOAD_OVERHEAD_BYTES;
                    contents.keys += 1;
                    contents.last_database = contents.last_database.max(key.head.database);
                    contents.longest_payload_bytes = contents.longest_payload_bytes.max(payload_bytes);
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
            is_begun |= node.with(|client| contents.check_limits(client).and_then(|()| self.mark.is_on(client)))?;
        }
        if is_begun {
            writeln!(io::stdout(), "Continuing an unfinished restore")?;
        }
        match self.targets_among(nodes).find(|node| node.keys > 0 && !is_begun && !self.merges) {
            Some(Node { name, keys, .. }) => Err(refusal(format!(
                "'{name}' already has {keys} keys, so nothing was restored. Empty it, or add --merge to restore the \
                 keys that it lacks"
            ))),
            None => Ok(self.targets_among(nodes).cloned().collect()),
        }
    }

    /// Sends all keys. Repeats that if the primaries have changed meanwhile, because they may have lost some.
    fn copy(&self, contents: &Contents, deployment: &mut Deployment) -> io::Result<()> {
        let prepare = |client: &mut Client| self.mark.set(client).and_then(|()| contents.libraries.add_to(client));
        for _ in 0..MAX_PASSES {
            let before: Vec<Node> = deployment.with_primaries(|nodes| {
                self.targets_among(nodes).map(|node| node.with(prepare).map(|()| node.clone())).collect()
            })?;
            let mut upload = Upload::new(deployment);
            self.read("keys", |it, path| if let Entry::Key(key) = it { upload.add(&key, path) } else { Ok(()) })?;
            upload.flush()?;
            let (after, has_marks) = deployment.with_primaries(|nodes| {
                let after: Vec<Node> = self.targets_among(nodes).cloned().collect();
                let marks = after.iter().map(|node| node.with(|client| self.mark.is_on(client)));
                marks.collect::<io::Result<Vec<bool>>>().map(|marks| (after, !marks.contains(&false)))
            })?;
            if has_marks && before.iter().map(|node| &node.identity).eq(after.iter().map(|node| &node.identity)) {
                return before.iter().zip(&after).try_for_each(warn_of_evictions);
            }
            writeln!(io::stdout(), "The primaries have changed, so the keys are sent again")?;
        }
        Err(refusal(format!("The primaries have changed {MAX_PASSES} times")))
    }
}

fn warn_of_evictions((before, after): (&Node, &Node)) -> io::Result<()> {
    match after.evicted_keys.saturating_sub(before.evicted_keys) {
        0 => Ok(()),
        count => writeln!(io::stderr(), "Warning: '{}' is full, and has evicted {count} keys", after.name),
    }
}

impl Contents {
    fn check_limits(&self, client: &mut Client) -> io::Result<()> {
        let Contents { last_database, longest_payload_bytes, .. } = *self;
        if last_database > 0
            && let Reply::Error(text) = client.request(&["SELECT", &last_database.to_string()])?
        {
            return Err(refusal(format!("the backup has keys in database {last_database}: {text}")));
        }
        // A user without CONFIG gets the node's own error later.
        let limits =
            client.request(&["CONFIG", "GET", "proto-max-bulk-len", "client-query-buffer-limit", "maxmemory"])?;
        let is_short = |limit: &Reply| {
            limit.text().and_then(|it| it.parse().ok()).is_some_and(|it| (1..longest_payload_bytes).contains(&it))
        };
        match pairs(&limits).find(|(_, limit)| is_short(limit)).and_then(|(name, _)| name.text()) {
            Some(name) => {
                Err(refusal(format!("the backup has a value of {longest_payload_bytes} bytes. Raise {name}")))
            }
            None => Ok(()),
        }
    }
}
