//! A running majority vote on the pattern for `shards-implicit-tags` that would keep the most keys together that are
//! used together.

use crate::slots::ImplicitTags;

/// The lead from which a pattern is reported.
const MIN_LEAD: u8 = 4;
/// The largest lead, and so the number of votes after which a former load is forgotten.
const MAX_LEAD: u8 = 64;

#[derive(Clone, Default)]
pub(crate) struct TagHint {
    /// The leading pattern's segments, each of which is followed by a colon.
    segments: Vec<String>,
    lead: u8,
}

impl TagHint {
    /// Votes for the whole segments of `prefix`, which keys in several slots share.
    pub(super) fn vote(&mut self, prefix: &[u8]) {
        let prefix = String::from_utf8_lossy(prefix);
        let Some((prefix, _)) = prefix.rsplit_once(':') else { return };
        let segments: Vec<String> = prefix.split(':').map(String::from).collect();
        if self.lead == 0 {
            *self = TagHint { segments, lead: 1 };
        } else if segments.len() == self.segments.len() && segments[0] == self.segments[0] {
            let differing = self.segments.iter_mut().zip(segments).filter(|(own, other)| **own != *other);
            differing.for_each(|(own, _)| *own = "*".into());
            self.lead = MAX_LEAD.min(self.lead + 1);
        } else {
            self.lead -= 1;
        }
    }

    /// Returns the valid pattern with the clearest lead on any shard, or an empty string.
    pub(crate) fn best<'a>(hints: impl Iterator<Item = &'a TagHint>) -> String {
        let leading = hints.filter(|hint| hint.lead >= MIN_LEAD).map(|hint| (hint.lead, hint.segments.join(":") + ":"));
        let valid = leading.filter(|(_, pattern)| ImplicitTags::check(std::slice::from_ref(pattern)).is_ok());
        valid.max().unwrap_or_default().1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hint_follows_the_majority() {
        let mut hint = TagHint::default();
        for (prefixes, expected) in [
            (&["jobs:mail:w", "jobs:mail:", "other:", ""][..], "jobs:mail:"),
            (&["cart:1:", "cart:2:"], "cart:*:"),
            (&["a:", "b:", "c:"], ""),
            (&["line\r\nbreak:"], ""),
        ] {
            prefixes.iter().cycle().take(300).for_each(|prefix| hint.vote(prefix.as_bytes()));
            assert_eq!(TagHint::best([&hint].into_iter()), expected);
        }
    }
}
