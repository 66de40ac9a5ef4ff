//! A client that reads unchanging data in long pipelines. Each reply must equal the one that its command got alone. It
//! needs no reference server, so it keeps the node's output and bundles much fuller than the other clients do.

use super::Round;
use super::client::{Client, Interrupted};
use super::nodes::Nodes;
use super::plan::size_up_to;
use super::templates::{SIZED, Templates, is_unordered};
use crate::common::{Reply, Rng};
use crate::differential::generator::Args;

const COMMANDS: usize = 400;
const MAX_VALUE_BYTES: usize = 1000;
const MAX_PIPELINE_COMMANDS: usize = 500;

/// Reads with their replies.
#[derive(Default)]
pub(super) struct Reads(Vec<(Args, Reply)>);

impl Reads {
    pub(super) fn prepare(nodes: &Nodes, rng: &mut Rng) -> Result<Reads, Interrupted> {
        let (mut client, templates) = (connect(nodes, rng)?, Templates::new(SIZED, MAX_VALUE_BYTES));
        let names = client.ask("ACL CAT read")?.items();
        let is_read = |args: &Args| names.iter().any(|name| name.bytes().eq_ignore_ascii_case(&args[0]));
        let (mut reads, writes): (Vec<_>, Vec<_>) =
            (0..COMMANDS).flat_map(|_| templates.commands(rng)).partition(is_read);
        let (count, mut replies) = (writes.len(), Vec::new());
        client.exchange(writes, count, &mut Vec::new())?;
        reads.retain(|args| !is_unordered(args));
        reads.iter().try_for_each(|args| client.exchange(vec![args.clone()], 1, &mut replies))?;
        Ok(Reads(reads.into_iter().zip(replies).filter(|(_, reply)| !reply.is_error()).collect()))
    }

    pub(super) fn run(&self, round: &Round, rng: &mut Rng) -> Result<(), Interrupted> {
        let mut client = connect(round.nodes, rng)?;
        while !round.is_over() && !self.0.is_empty() && !rng.chance(20) {
            let count = size_up_to(rng, MAX_PIPELINE_COMMANDS).max(size_up_to(rng, MAX_PIPELINE_COMMANDS));
            let (reads, mut replies): (Vec<_>, _) =
                ((0..count).map(|_| &self.0[rng.below(self.0.len())]).collect(), Vec::new());
            let end = client.exchange(reads.iter().map(|(args, _)| args.clone()).collect(), count, &mut replies);
            if let Some(index) = replies.iter().zip(&reads).position(|(reply, (_, expected))| reply != expected) {
                return Err(client.reject(index, &replies[index], &reads[index].1));
            }
            end?;
        }
        Ok(())
    }
}

fn connect<'a>(nodes: &'a Nodes, rng: &mut Rng) -> Result<Client<'a>, Interrupted> {
    let mut client = Client::connect(nodes, rng)?;
    client.is_resp3 = nodes.plan.seed.is_multiple_of(2);
    client.ask(if client.is_resp3 { "HELLO 3" } else { "HELLO 2" })?;
    Ok(client)
}
