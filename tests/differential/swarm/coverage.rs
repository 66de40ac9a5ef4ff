//! Checks that the swarm leaves out no command, threshold or rare path.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;

use super::nodes::Nodes;
use super::templates::Templates;
use super::{compared, messages, noise, plan};
use crate::common::{Reply, Rng, Server};
use crate::generator::{Gen, Step, words};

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

pub(super) fn count_rare_paths(nodes: &Nodes, reached: &mut BTreeMap<String, usize>) {
    let logs: String = nodes.all.iter().map(|node| node.log()).collect();
    let paths: BTreeSet<&str> = logs.lines().filter_map(|line| Some(line.split_once("rare path: ")?.1)).collect();
    paths.into_iter().for_each(|path| *reached.entry(path.to_owned()).or_default() += 1);
}

pub(super) fn assert_all_reached(reached: &BTreeMap<String, usize>) {
    let missed: Vec<String> =
        arguments_of("rare_path").into_iter().filter(|path| !reached.contains_key(path)).collect();
    assert!(missed.is_empty(), "no seed has reached {missed:?}");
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
