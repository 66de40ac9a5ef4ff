//! Counts the nodes of the radix tree that Redis would build from the IDs of a stream's blocks, for XINFO STREAM.
//!
//! That tree has one leaf per block, one node per *fork* (a byte at which IDs diverge), and one node per unbranched run
//! of bytes. A log updates the count whenever it gains or loses a block.

use super::id::Id;
use super::log::Log;

const ID_BYTES: usize = size_of::<Id>();

/// Returns the number of nodes that a block with this ID would add to `log`, which has no such block.
pub(super) fn nodes_for_block(log: &Log, id: Id) -> usize {
    let fork_with = |below: Option<Id>, above: Option<Id>| {
        let neighbours = [below.and_then(|id| log.block_id_up_to(id)), above.and_then(|id| log.block_id_from(id))];
        neighbours.into_iter().flatten().map(|other| common_bytes(id, other)).max()
    };
    let Some(fork) = fork_with(Some(id), Some(id)) else { return branch_nodes(None, ID_BYTES) };
    let leaf = branch_nodes(Some(fork), ID_BYTES);
    let [low, high] = [0, u8::MAX].map(|filler| {
        let mut bytes = id.to_bytes();
        bytes[fork..].fill(filler);
        Id::from_bytes(bytes)
    });
    // The other blocks under the fork diverge at `child`.
    let ends = log.block_id_from(low).zip(log.block_id_up_to(high));
    let child = ends.map_or(fork, |(first, last)| common_bytes(first, last));
    if child == fork {
        return leaf;
    }
    // The fork is new, and splits the branch from `parent` to `child`.
    let parent = fork_with(low.prev(), high.next());
    leaf + branch_nodes(parent, fork) + branch_nodes(Some(fork), child) - branch_nodes(parent, child)
}

fn common_bytes(a: Id, b: Id) -> usize {
    (u128::from_be_bytes(a.to_bytes()) ^ u128::from_be_bytes(b.to_bytes())).leading_zeros() as usize / 8
}

/// Counts the fork or leaf at `depth`, and the run of bytes that leads to it from the fork `parent`, if there is one.
/// The parent itself stores the first byte.
fn branch_nodes(parent: Option<usize>, depth: usize) -> usize {
    1 + usize::from(depth > parent.map_or(0, |parent| parent + 1))
}

/// Counts the nodes of the subtree of the sorted `ids` from scratch.
#[cfg(test)]
pub(super) fn count_nodes(ids: &[Id], parent: Option<usize>) -> usize {
    let [first, .., last] = ids else { return ids.len() * branch_nodes(parent, ID_BYTES) };
    let fork = common_bytes(*first, *last);
    let children = ids.chunk_by(|a, b| common_bytes(*a, *b) > fork).map(|child| count_nodes(child, Some(fork)));
    branch_nodes(parent, fork) + children.sum::<usize>()
}
