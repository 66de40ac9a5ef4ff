//! Parsing, validation and replies for CLIENT TRACKING, CACHING, GETREDIR and TRACKINGINFO.

use crate::commands::Error;
use crate::commands::error::c_string;
use crate::commands::options::int;
use crate::resp::{Args, Writer};
use crate::tracking::{Mode, Settings};

/// CLIENT TRACKING ON and its options.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Options {
    bcast: bool,
    optin: bool,
    optout: bool,
    noloop: bool,
    prefixes: Vec<Vec<u8>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Wanted {
    On(Options),
    Off,
}

/// The parsed arguments of CLIENT TRACKING.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TrackingRequest {
    /// The ID of the client that should receive the invalidation messages. The caller must check that this client
    /// exists before it reports any other error in the request.
    pub redirect: Option<i64>,
    pub wanted: Result<Wanted, Error>,
}

/// The error for REDIRECT with an unknown client ID.
pub(crate) const NO_SUCH_REDIRECT: Error = Error::text("ERR The client ID you want redirect to does not exist");

impl TrackingRequest {
    pub(crate) fn parse(args: &Args<'_>) -> TrackingRequest {
        let mut redirect = None;
        let wanted = parse(args, &mut redirect);
        TrackingRequest { redirect, wanted }
    }
}

fn parse(args: &Args<'_>, redirect: &mut Option<i64>) -> Result<Wanted, Error> {
    let mut options = Options::default();
    let mut i = 3;
    while i < args.len() {
        let has_value = i + 1 < args.len();
        if args.is(i, "redirect") && has_value {
            if redirect.is_some() {
                return Err(Error::text("ERR A client can only redirect to a single other client"));
            }
            *redirect = Some(int(args.get(i + 1))?);
            i += 1;
        } else if args.is(i, "prefix") && has_value {
            options.prefixes.push(args.get(i + 1).to_vec());
            i += 1;
        } else if args.is(i, "bcast") {
            options.bcast = true;
        } else if args.is(i, "optin") {
            options.optin = true;
        } else if args.is(i, "optout") {
            options.optout = true;
        } else if args.is(i, "noloop") {
            options.noloop = true;
        } else {
            return Err(Error::Syntax);
        }
        i += 1;
    }
    if args.is(2, "on") {
        Ok(Wanted::On(options))
    } else if args.is(2, "off") {
        Ok(Wanted::Off)
    } else {
        Err(Error::Syntax)
    }
}

impl Options {
    /// Returns whether the client tracks prefixes (BCAST), which cover keys on all shards.
    pub(crate) fn is_broadcast(&self) -> bool {
        self.bcast
    }

    /// Returns the client's new settings. `before` holds its previous settings if tracking was on. The caller sets the
    /// redirect target.
    pub(crate) fn apply(self, before: Option<&Settings>) -> Result<Settings, Error> {
        let mode = self.mode(before)?;
        let mut prefixes = before.map(|before| before.prefixes.clone()).unwrap_or_default();
        if mode == Mode::Broadcast {
            self.check_overlap(before)?;
            // BCAST without PREFIX means the empty prefix, which matches all keys. As in Redis, it is added to the
            // existing prefixes.
            if self.prefixes.is_empty() {
                prefixes.insert(Vec::new());
            }
            prefixes.extend(self.prefixes);
        }
        let caching = before.is_some_and(|before| before.caching);
        Ok(Settings { mode, noloop: self.noloop, caching, redirect: None, prefixes })
    }

    fn mode(&self, before: Option<&Settings>) -> Result<Mode, Error> {
        if !self.bcast && !self.prefixes.is_empty() {
            return Err(Error::text("ERR PREFIX option requires BCAST mode to be enabled"));
        }
        let before = before.map(|before| before.mode);
        if before.is_some_and(|before| (before == Mode::Broadcast) != self.bcast) {
            return Err(Error::text(
                "ERR You can't switch BCAST mode on/off before disabling tracking for this client, \
                 and then re-enabling it with a different mode.",
            ));
        }
        match (self.bcast, self.optin, self.optout) {
            (true, false, false) => Ok(Mode::Broadcast),
            (true, _, _) => Err(Error::text("ERR OPTIN and OPTOUT are not compatible with BCAST")),
            (false, true, true) => Err(Error::text("ERR You can't specify both OPTIN mode and OPTOUT mode")),
            (false, true, false) if before == Some(Mode::OptOut) => Err(OPT_MODE_CONFLICT),
            (false, false, true) if before == Some(Mode::OptIn) => Err(OPT_MODE_CONFLICT),
            (false, true, false) => Ok(Mode::OptIn),
            (false, false, true) => Ok(Mode::OptOut),
            (false, false, false) => Ok(Mode::Reads),
        }
    }

    /// Checks that no key can match two prefixes of one client.
    fn check_overlap(&self, before: Option<&Settings>) -> Result<(), Error> {
        let existing = || before.iter().flat_map(|before| &before.prefixes);
        let Some(first) = first_overlap(existing(), &self.prefixes) else { return Ok(()) };
        // Any overlap rejects the whole request. Redis rejects it only if the first prefix overlaps. If a later prefix
        // overlaps, Redis sends the error, executes the request anyway and so replies twice.
        let prefix = &self.prefixes[first];
        let overlaps = |other: &&Vec<u8>| other.starts_with(prefix) || prefix.starts_with(other);
        let (what, other) = match existing().find(overlaps) {
            Some(other) => (&b"' overlaps with an existing prefix '"[..], other),
            None => (
                &b"' overlaps with another provided prefix '"[..],
                self.prefixes[first + 1..].iter().find(overlaps).unwrap_or(prefix),
            ),
        };
        let end = b"'. Prefixes for a single client must not overlap.";
        Err(Error::concat(&[b"ERR Prefix '", c_string(prefix), what, c_string(other), end]))
    }
}

/// Returns the index of the first `new` prefix that overlaps another new prefix or a `known` one. The search relies on
/// sorting, which places all strings that start with a prefix directly after it.
fn first_overlap<'a>(known: impl Iterator<Item = &'a Vec<u8>>, new: &'a [Vec<u8>]) -> Option<usize> {
    const KNOWN: usize = usize::MAX;
    let known = known.map(|prefix| (prefix, KNOWN));
    let mut all: Vec<(&Vec<u8>, usize)> = known.chain(new.iter().zip(0..)).collect();
    all.sort_unstable();
    let mut first = KNOWN;
    let mut shortest: Option<(&Vec<u8>, usize)> = None;
    for (prefix, index) in all {
        match shortest {
            Some((begin, of)) if prefix.starts_with(begin) => first = first.min(index).min(of),
            _ => shortest = Some((prefix, index)),
        }
    }
    (first != KNOWN).then_some(first)
}

const OPT_MODE_CONFLICT: Error = Error::text(
    "ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, \
     and then re-enabling it with a different mode.",
);

/// Handles CLIENT CACHING, which overrides the OPTIN or OPTOUT default for the next command.
pub(crate) fn set_caching(word: &[u8], settings: Option<&mut Settings>) -> Result<(), Error> {
    let Some(settings) = settings else {
        return Err(Error::text(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled",
        ));
    };
    let yes = super::parse_word(word, "yes", "no")?;
    match settings.mode {
        Mode::OptIn if yes => settings.caching = true,
        Mode::OptOut if !yes => settings.caching = true,
        _ if yes => {
            return Err(Error::text("ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode."));
        }
        _ => {
            return Err(Error::text("ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode."));
        }
    }
    Ok(())
}

/// Returns the value for CLIENT GETREDIR and the `redir=` field of CLIENT LIST.
pub(crate) fn redirect_client_id(settings: Option<&Settings>) -> i64 {
    match settings {
        None => -1,
        Some(settings) => settings.redirect.map_or(0, |redirect| redirect.id as i64),
    }
}

/// Writes the reply to CLIENT TRACKINGINFO.
pub(crate) fn write_tracking_info(out: &mut Writer<'_>, settings: Option<&Settings>) {
    let mut flags = Vec::new();
    match settings {
        None => flags.push("off"),
        Some(settings) => {
            flags.push("on");
            match settings.mode {
                Mode::Reads => {}
                Mode::Broadcast => flags.push("bcast"),
                Mode::OptIn => flags.extend(["optin"].into_iter().chain(settings.caching.then_some("caching-yes"))),
                Mode::OptOut => flags.extend(["optout"].into_iter().chain(settings.caching.then_some("caching-no"))),
            }
            flags.extend(settings.noloop.then_some("noloop"));
            flags.extend(settings.is_broken().then_some("broken_redirect"));
        }
    }
    out.map(3);
    out.bulk_str("flags");
    out.set(flags.len());
    flags.iter().for_each(|flag| out.bulk_str(flag));
    out.bulk_str("redirect");
    out.int(redirect_client_id(settings));
    out.bulk_str("prefixes");
    let prefixes = settings.iter().flat_map(|settings| &settings.prefixes);
    out.array(prefixes.clone().count());
    prefixes.for_each(|prefix| out.bulk(prefix));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::clients::tests::args;
    use crate::resp::{Proto, written};
    use crate::tracking::Redirect;
    use proptest::prelude::*;

    fn on(options: &str, before: Option<&Settings>) -> Result<Settings, String> {
        let words: Vec<&str> = ["client", "tracking", "on"].into_iter().chain(options.split_whitespace()).collect();
        let wanted = TrackingRequest::parse(&args(&words).args()).wanted;
        let result = wanted.and_then(|wanted| match wanted {
            Wanted::On(options) => options.apply(before),
            Wanted::Off => panic!("expected tracking to be on"),
        });
        result.map_err(|error| String::from_utf8_lossy(error.message()).into_owned())
    }

    fn rejection_message(options: &str, before: Option<&Settings>) -> String {
        on(options, before).expect_err(options)
    }

    #[test]
    fn redirect_is_parsed_before_a_later_error() {
        let parse = |words: &[&str]| TrackingRequest::parse(&args(words).args());
        let request = parse(&["client", "tracking", "on", "redirect", "7", "foo"]);
        assert_eq!((request.redirect, request.wanted), (Some(7), Err(Error::Syntax)));
        let request = parse(&["client", "tracking", "on", "foo", "redirect", "7"]);
        assert_eq!((request.redirect, request.wanted), (None, Err(Error::Syntax)));
        let request = parse(&["client", "tracking", "on", "redirect", "x"]);
        assert_eq!((request.redirect, request.wanted), (None, Err(Error::NotInteger)));
        assert_eq!(parse(&["client", "tracking", "maybe"]).wanted, Err(Error::Syntax));
        assert_eq!(parse(&["client", "tracking", "OFF", "bcast", "optin", "prefix", "a"]).wanted, Ok(Wanted::Off));
        assert_eq!(
            rejection_message("redirect 1 redirect 1", None),
            "ERR A client can only redirect to a single other client"
        );
    }

    #[test]
    fn modes_do_not_mix() {
        assert!(rejection_message("prefix a", None).starts_with("ERR PREFIX option requires"));
        assert!(rejection_message("bcast optout", None).starts_with("ERR OPTIN and OPTOUT are not compatible"));
        assert!(rejection_message("optin optout", None).starts_with("ERR You can't specify both"));
        let reads = on("noloop", None).unwrap();
        assert!(reads.noloop && reads.mode == Mode::Reads);
        assert!(rejection_message("bcast", Some(&reads)).starts_with("ERR You can't switch BCAST mode"));
        let optin = on("optin", Some(&reads)).unwrap();
        assert!(!optin.noloop, "an option that is not repeated is off");
        assert!(rejection_message("optout", Some(&optin)).starts_with("ERR You can't switch OPTIN/OPTOUT mode"));
        let broadcast = on("bcast", None).unwrap();
        assert!(rejection_message("", Some(&broadcast)).starts_with("ERR You can't switch BCAST mode"));
        assert!(rejection_message("bcast optin", Some(&broadcast)).starts_with("ERR OPTIN and OPTOUT are not"));
    }

    #[test]
    fn prefixes_do_not_overlap() {
        let some = on("bcast prefix foo prefix bar", None).unwrap();
        assert_eq!(
            rejection_message("bcast prefix x prefix foobar", Some(&some)),
            "ERR Prefix 'foobar' overlaps with an existing prefix 'foo'. Prefixes for a single client must not overlap."
        );
        assert_eq!(
            rejection_message("bcast prefix x prefix b prefix ba", None),
            "ERR Prefix 'b' overlaps with another provided prefix 'ba'. Prefixes for a single client must not overlap."
        );
        let all = on("bcast", Some(&some)).unwrap();
        assert_eq!(all.prefixes.len(), 3);
        assert!(rejection_message("bcast prefix z", Some(&all)).contains("existing prefix ''"));
    }

    proptest! {
        /// Checks the result against a naive pairwise comparison.
        #[test]
        fn first_overlap_matches_pairwise_comparison(
            known in prop::collection::btree_set("[ab]{0,4}", 0..4),
            new in prop::collection::vec("[abc]{0,4}", 0..6),
        ) {
            let bytes = |prefix: &String| prefix.as_bytes().to_vec();
            let (known, new): (Vec<_>, Vec<_>) = (known.iter().map(bytes).collect(), new.iter().map(bytes).collect());
            let overlap = |a: &[u8], b: &[u8]| a.starts_with(b) || b.starts_with(a);
            let plain = (0..new.len()).find(|&i| {
                known.iter().chain(&new[i + 1..]).any(|other| overlap(other, &new[i]))
            });
            prop_assert_eq!(first_overlap(known.iter(), &new), plain);
        }
    }

    #[test]
    fn client_caching_requires_optin_or_optout() {
        let say = |word: &str, settings: Option<&mut Settings>| {
            set_caching(word.as_bytes(), settings)
                .map_err(|error| String::from_utf8_lossy(error.message()).into_owned())
        };
        assert!(say("foo", None).unwrap_err().starts_with("ERR CLIENT CACHING can be called only"));
        let mut optin = on("optin", None).unwrap();
        assert_eq!(say("foo", Some(&mut optin)).unwrap_err(), "ERR syntax error");
        assert!(say("no", Some(&mut optin)).unwrap_err().starts_with("ERR CLIENT CACHING NO is only valid"));
        assert!(!optin.tracks_reads());
        say("YES", Some(&mut optin)).unwrap();
        assert!(optin.tracks_reads());
        let mut reads = on("", Some(&optin)).unwrap();
        assert!(say("yes", Some(&mut reads)).unwrap_err().starts_with("ERR CLIENT CACHING YES is only valid"));
        let optout = on("optout", Some(&reads)).unwrap();
        assert!(!optout.tracks_reads(), "the earlier CACHING still applies to the next command");
    }

    #[test]
    fn tracking_state_is_reported() {
        assert_eq!(
            written(Proto::Resp3, |out| write_tracking_info(out, None)),
            "%3\r\n$5\r\nflags\r\n~1\r\n$3\r\noff\r\n$8\r\nredirect\r\n:-1\r\n$8\r\nprefixes\r\n*0\r\n"
        );
        let mut settings = on("bcast noloop prefix b prefix a", None).unwrap();
        settings.redirect = Some(Redirect { id: 9, target: None });
        assert_eq!(
            written(Proto::Resp2, |out| write_tracking_info(out, Some(&settings))),
            "*6\r\n$5\r\nflags\r\n*4\r\n$2\r\non\r\n$5\r\nbcast\r\n$6\r\nnoloop\r\n$15\r\nbroken_redirect\r\n\
             $8\r\nredirect\r\n:9\r\n$8\r\nprefixes\r\n*2\r\n$1\r\na\r\n$1\r\nb\r\n"
        );
    }
}
