//! Runs models, first with the production orderings and then with one call site weakened at a time.
//!
//! A `SeqCst` site is weakened to acquire and release. Any other site becomes `Relaxed`, which removes a fence.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{self, Location};
use std::path::Path;
use std::sync::Once;
use std::sync::atomic::Ordering::{self, AcqRel, Relaxed, SeqCst};
use std::{env, fs};

const DEFAULT_PREEMPTIONS: usize = 2;

/// A model returns the broken promise instead of panicking, because loom cannot run destructors during a panic.
pub(crate) type Verdict = Result<(), &'static str>;
pub(crate) type Model = (&'static str, fn() -> Verdict);

/// A site that is stronger than the models need: its [`name`], the ordering that suffices, and the reason. If `AcqRel`
/// suffices, some model must still fail with `Relaxed`.
pub(crate) type Exception = (&'static str, Ordering, &'static str);

type Site = &'static Location<'static>;

thread_local! {
    static REACHED: RefCell<BTreeMap<Site, Ordering>> = const { RefCell::new(BTreeMap::new()) };
    static WEAKENED: Cell<Option<(Site, Ordering)>> = const { Cell::new(None) };
    static EXECUTIONS: Cell<usize> = const { Cell::new(0) };
}

pub(crate) fn ensure(holds: bool, otherwise: &'static str) -> Verdict {
    if holds { Ok(()) } else { Err(otherwise) }
}

/// Returns the ordering to use at the caller's site. `acq_rel` is the part of `AcqRel` that the operation accepts.
#[track_caller]
pub(crate) fn effective(written: Ordering, acq_rel: Ordering) -> Ordering {
    let site = Location::caller();
    match WEAKENED.get() {
        Some((weakened, AcqRel)) if weakened == site => return acq_rel,
        Some((weakened, order)) if weakened == site => return order,
        None if written != Relaxed => _ = REACHED.with_borrow_mut(|reached| reached.insert(site, written)),
        _ => {}
    }
    written
}

/// Checks that the models pass, reach every ordering in their production files, and need all but the `exceptions`.
pub(crate) fn check(models: &[Model], exceptions: &[Exception]) {
    let reached: Vec<_> = models.iter().map(run_unchanged).collect();
    let sites: BTreeMap<Site, Ordering> = reached.iter().flatten().map(|(site, order)| (*site, *order)).collect();
    let detector = |site: Site, order| {
        let mut relevant = models.iter().zip(&reached).filter(|(_, reached)| reached.contains_key(site));
        relevant.find_map(|((name, model), _)| Some(format!("{name}: {}", run_weakened(*model, site, order)?)))
    };
    let (mut wrong, mut unused) = (unreached_lines(&sites), exceptions.to_vec());
    for (&site, &written) in &sites {
        let (name, mut needed) = (name(site), written);
        if let Some((_, suffices, reason)) = unused.extract_if(.., |exception| exception.0 == name).next() {
            println!("{name} passes as {suffices:?}: {reason}");
            needed = suffices;
            if chosen_preemptions().is_some() {
                wrong.extend(detector(site, suffices).map(|failure| format!("{name} is no exception: {failure}")));
            }
        }
        if needed != Relaxed {
            let weaker = if needed == SeqCst { AcqRel } else { Relaxed };
            match detector(site, weaker) {
                Some(failure) => println!("{name} fails as {weaker:?}: {failure}"),
                None => wrong.push(format!("no model fails with {weaker:?} at {name} ({site})")),
            }
        }
    }
    wrong.extend(unused.iter().map(|(name, ..)| format!("the exception {name} matches no site")));
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

fn chosen_preemptions() -> Option<usize> {
    env::var("BASALT_PREEMPTIONS").ok().map(|bound| bound.parse().expect("BASALT_PREEMPTIONS is a number"))
}

/// Returns the first broken promise or data race. Any other panic is a fault of the suite, and is passed on.
fn explore(model: fn() -> Verdict) -> Option<&'static str> {
    let search = || {
        let mut builder = loom::model::Builder::new();
        builder.preemption_bound = chosen_preemptions().or(Some(DEFAULT_PREEMPTIONS));
        builder.check(move || {
            EXECUTIONS.set(EXECUTIONS.get() + 1);
            crate::base::sync::begin_execution();
            if let verdict @ Err(_) = model() {
                panic::resume_unwind(Box::new(verdict));
            }
        });
    };
    EXECUTIONS.set(0);
    match panic::catch_unwind(search).err()?.downcast::<Verdict>() {
        Ok(verdict) => verdict.err(),
        Err(other) if other.downcast_ref::<String>().is_some_and(|message| is_race(message)) => Some("a data race"),
        Err(other) => panic::resume_unwind(other),
    }
}

fn is_race(message: &str) -> bool {
    message.contains("Causality violation")
}

/// Returns the production sites that the model reaches, apart from the relaxed ones.
fn run_unchanged((name, model): &Model) -> BTreeMap<Site, Ordering> {
    if let Some(failure) = explore(*model) {
        panic!("{name}: {failure}");
    }
    println!("{name}: {} executions", EXECUTIONS.get());
    REACHED.take().into_iter().filter(|(site, _)| site.file().contains("../../src/")).collect()
}

fn run_weakened(model: fn() -> Verdict, site: Site, order: Ordering) -> Option<&'static str> {
    static SILENCE_EXPECTED_RACES: Once = Once::new();
    SILENCE_EXPECTED_RACES.call_once(|| {
        let report = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            if WEAKENED.get().is_none() || !info.payload_as_str().is_some_and(is_race) {
                report(info);
            }
        }));
    });
    WEAKENED.set(Some((site, order)));
    let failure = explore(model);
    WEAKENED.set(None);
    failure
}

/// Returns the lines of a file, without comments.
fn code(file: &str) -> Vec<String> {
    let text = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(file)).expect("a source file");
    text.lines().map(|line| line.split("//").next().unwrap_or_default().to_owned()).collect()
}

/// Names a site by its function and its call, as in `withdraw/self.state.store`.
fn name(site: Site) -> String {
    let lines = &code(site.file())[..site.line() as usize];
    let function = lines.iter().rev().find_map(|line| line.split_once("fn ")?.1.split(['(', '<']).next());
    let (before, after) = lines[lines.len() - 1].split_at(site.column() as usize - 1);
    let parts = [function, Some("/"), before.rsplit([' ', '(', ')', '!']).next(), after.split('(').next()];
    parts.into_iter().flatten().collect()
}

/// Finds the orderings that no model reaches, in the files of `sites`. An ordering must be on the line of its call.
fn unreached_lines(sites: &BTreeMap<Site, Ordering>) -> Vec<String> {
    let mut unreached = Vec::new();
    for file in sites.keys().map(|site| site.file()).collect::<BTreeSet<_>>() {
        for (number, line) in (1..).zip(code(file)).filter(|(_, line)| !line.starts_with("use ")) {
            let written = ["Acquire", "Release", "AcqRel", "SeqCst"].iter().flat_map(|order| line.matches(order));
            if written.count() > sites.keys().filter(|site| (site.file(), site.line()) == (file, number)).count() {
                unreached.push(format!("no model reaches {file}:{number}"));
            }
        }
    }
    unreached
}
