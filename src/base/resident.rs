//! Measures resident memory, and runs the thread `memory`, which returns free pages to the operating system and reviews
//! [huge pages](super::huge_pages) and the kernel's memory. Each can take milliseconds, for which no executor may stall.

use std::ffi::c_long;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, OnceLock};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use super::margin::{self, Margin};
use super::{huge_pages, memory, sys};

const REVIEW_INTERVAL: Duration = Duration::from_millis(250);
/// The time for which [`note_shortage`] has an effect.
const SHORTAGE_DURATION: Duration = Duration::from_secs(1);

static THREAD: OnceLock<Option<Thread>> = OnceLock::new();
static IS_RELEASE_WANTED: AtomicBool = AtomicBool::new(false);
static SHORTAGE: Mutex<Option<Shortage>> = Mutex::new(None);

struct Shortage {
    noted: Instant,
    usual_purge_delay_ms: c_long,
}

/// The process's resident memory.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Resident {
    pub total_bytes: usize,
    /// The part that is not mapped from files, such as the program.
    pub anonymous_bytes: usize,
}

impl Resident {
    pub(crate) fn now() -> io::Result<Resident> {
        Meter::open()?.read()
    }
}

/// The open file `/proc/self/statm`. Reading it takes about a microsecond.
pub(crate) struct Meter(File);

impl Meter {
    pub(crate) fn open() -> io::Result<Meter> {
        File::open("/proc/self/statm").map(Meter)
    }

    pub(crate) fn read(&self) -> io::Result<Resident> {
        let mut buffer = [0; 160];
        let length = self.0.read_at(&mut buffer, 0)?;
        let text = std::str::from_utf8(&buffer[..length]).unwrap_or_default();
        let mut fields = text.split_ascii_whitespace().skip(1).map(|pages| pages.parse::<usize>().ok());
        let (Some(Some(total)), Some(Some(from_files))) = (fields.next(), fields.next()) else {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "/proc/self/statm: no resident field"));
        };
        let bytes = |pages: usize| pages * sys::page_bytes();
        Ok(Resident { total_bytes: bytes(total), anonymous_bytes: bytes(total.saturating_sub(from_files)) })
    }
}

/// Starts the thread, unless it is running. Returns `None` if it cannot be started.
pub(super) fn start_thread() -> Option<&'static Thread> {
    let spawn = || thread::Builder::new().name("memory".into()).spawn(run).ok().map(|handle| handle.thread().clone());
    THREAD.get_or_init(spawn).as_ref()
}

/// Has the pages that no thread holds returned to the operating system soon.
pub(crate) fn release_in_background() {
    match start_thread() {
        Some(thread) => {
            IS_RELEASE_WANTED.store(true, Ordering::Relaxed);
            thread.unpark();
        }
        None => memory::release(),
    }
}

/// Makes mimalloc return each page as it becomes free, for a while. A new page would otherwise take the place of a
/// burst's freed buffers, and keep them resident however little it holds.
///
/// The first call releases the free pages on its own thread, because a burst would be over before `memory` had run.
#[cold]
pub(crate) fn note_shortage() {
    let Ok(mut shortage) = SHORTAGE.try_lock() else { return };
    let usual_purge_delay_ms = match &*shortage {
        Some(earlier) => earlier.usual_purge_delay_ms,
        None => {
            // Without a delay, mimalloc does not look for the pages that were freed earlier.
            memory::release();
            memory::replace_purge_delay_ms(0)
        }
    };
    *shortage = Some(Shortage { noted: Instant::now(), usual_purge_delay_ms });
}

/// Notes a shortage if resident memory is critical, and returns whether it is. This is for work that allocates much
/// within one tick.
#[cold]
pub(crate) fn check_for_shortage() -> bool {
    let margin = Margin::now();
    let critical_bytes = margin.critical_bytes(memory::data_bytes());
    let is_short = Resident::now().is_ok_and(|now| now.total_bytes + margin.measured_kernel_bytes > critical_bytes);
    if is_short {
        note_shortage();
    }
    is_short
}

fn review_shortage() {
    if let Ok(mut shortage) = SHORTAGE.try_lock()
        && let Some(ended) = shortage.take_if(|it| it.noted.elapsed() >= SHORTAGE_DURATION)
    {
        memory::replace_purge_delay_ms(ended.usual_purge_delay_ms);
    }
}

fn run() {
    let mut reviewed = Instant::now();
    loop {
        thread::park_timeout(REVIEW_INTERVAL.saturating_sub(reviewed.elapsed()));
        if IS_RELEASE_WANTED.swap(false, Ordering::Relaxed) {
            memory::release();
        }
        if reviewed.elapsed() >= REVIEW_INTERVAL {
            huge_pages::review();
            margin::measure_kernel();
            review_shortage();
            reviewed = Instant::now();
        }
    }
}
