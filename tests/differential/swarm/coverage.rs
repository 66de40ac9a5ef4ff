//! Checks that the swarm leaves out no command, threshold or rare path.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;

use super::nodes::Nodes;
use super::templates::Templates;
use super::{compared, messages, noise, plan, scenes};
use crate::common::{Reply, Rng, Server};
use crate::differential::generator::{Gen, Step, words};

/// The commands that disturbances and replicas send, their aliases, and a self-test that takes seconds.
const NOT_FROM_CLIENTS: &str =
    "bgrewriteaof bgsave failover psync replconf replicaof save shutdown slaveof sync pfselftest";

/// Returns the arguments of all calls of a macro in `src/`.
fn arguments_of(name: &str) -> BTreeSet<String> {
    let (mut paths, mut found) = (vec![PathBuf::from("src")], BTreeSet::new());
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            paths.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let (text, call) = (fs::read_to_string(path).unwrap(), format!("{name}!("));
            let arguments = text.split(&call).skip(1).filter_map(|rest| Some(rest.split_once(')')?.0));
            found.extend(arguments.map(|argument| argument.trim().trim_matches('"').to_owned()));
        }
    }
    found
}

pub(super) fn rare_paths() -> Vec<String> {
    // A condition may follow the name.
    arguments_of("rare_path").iter().filter_map(|text| text.split('"').next()).map(str::to_owned).collect()
}

/// The visits to each rare path. A node logs its count when that doubles, so up to half are missing.
#[derive(Default)]
pub(super) struct Coverage(BTreeMap<String, usize>);

impl Coverage {
    pub(super) fn of(nodes: &Nodes) -> Coverage {
        let mut coverage = Coverage::default();
        coverage.add(nodes);
        coverage
    }

    pub(super) fn add(&mut self, nodes: &Nodes) {
        let logs: String = nodes.all.iter().map(|node| node.log()).collect();
        for (path, count) in logs.lines().filter_map(|line| line.split_once("rare path: ")?.1.split_once("; visit ")) {
            *self.0.entry(path.to_owned()).or_default() += count.parse().unwrap_or(0_usize).div_ceil(2);
        }
    }

    fn visits(&self, path: &str) -> usize {
        self.0.get(path).copied().unwrap_or(0)
    }

    pub(super) fn rarer_than<T: AsRef<str> + Clone>(&self, visits: usize, paths: &[T]) -> Vec<T> {
        paths.iter().filter(|path| self.visits(path.as_ref()) < visits).cloned().collect()
    }

    pub(super) fn print(&self) {
        println!("least visits per rare path:");
        rare_paths().iter().for_each(|path| println!("{:>8} {path}", self.visits(path)));
    }
}

#[test]
fn every_required_path_is_marked() {
    let marked = rare_paths();
    for path in scenes::ALL.iter().flat_map(|scene| scene.paths) {
        assert!(marked.iter().any(|it| it == path), "src/ has no rare path {path:?}");
    }
}

#[test]
fn every_threshold_is_lowered() {
    assert_eq!(
        arguments_of("threshold"),
        plan::THRESHOLDS.iter().chain(plan::TIER_THRESHOLDS).map(|(name, _)| name.to_string()).collect()
    );
}

#[test]
fn every_command_is_sent() {
    let (mut make, mut sent) = (Gen::new(Rng::new(1), vec![Vec::new()], 0), words(NOT_FROM_CLIENTS));
    let templates = Templates::new(&[noise::DATA, &[noise::SERVER, noise::ENDINGS]].concat(), 100);
    for family in compared::OF_REDIS.iter().chain(&compared::OF_BASALT) {
        for _ in 0..3000 {
            sent.extend(templates.commands(&mut make.rng).iter().map(|args| args[0].clone()));
            if let Step::Command(args, _) = family.step(&mut make) {
                sent.push(args[0].clone());
            }
        }
    }
    sent.extend(messages::CHANNELS.iter().flat_map(|(send, receive)| [words(send), words(receive)].concat()));
    let sent: BTreeSet<Vec<u8>> = sent.iter().map(|name| name.to_ascii_lowercase()).collect();
    let mut missed: Vec<String> =
        Server::basalt(&[]).conn().ok("COMMAND LIST").items().iter().map(Reply::text).collect();
    missed.retain(|name| !name.contains('|') && !sent.contains(name.as_bytes()));
    assert!(missed.is_empty(), "no client sends {missed:?}");
}
