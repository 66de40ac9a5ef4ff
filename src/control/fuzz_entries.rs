//! The fuzz entry point for the lines that the drivers of groups parse themselves.

use super::cluster::groups::links::Frame;
use super::group::verify::Report;
use crate::fuzzing::Entry;

pub(crate) const GROUP_LINES: Entry =
    Entry { name: "lines", run, seeds: || ["publish 7 1 2 3\nabcde", "line\n", "1 done 2 3 4"].map(Vec::from).into() };

fn run(input: &[u8]) -> Option<()> {
    if Report::parse(input).is_none() {
        let (_, length) = Frame::parse(input).ok()??;
        assert!((1..=input.len()).contains(&length));
    }
    Some(())
}
