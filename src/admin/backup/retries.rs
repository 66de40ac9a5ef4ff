//! Which errors are worth another attempt, and the pause before it.

use std::time::Duration;
use std::{io, thread};

use crate::admin::client::refusal;

/// An attempt can make a source fork, or resend a large value. The longest pause is about that of a failover.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(2);

/// The replies of a node that lacks a command or an option, or that is in protected mode.
const PERMANENT_REPLIES: [&str; 4] = ["ERR unknown", "ERR Unrecognized", "ERR syntax", "DENIED"];

/// Makes an error final if it is a reply that the node would repeat.
pub(super) fn classify(error: io::Error) -> io::Error {
    let text = error.to_string();
    if PERMANENT_REPLIES.iter().any(|start| text.starts_with(start)) { refusal(text) } else { error }
}

#[derive(Default)]
pub(super) struct Backoff(Duration);

impl Backoff {
    /// Returns at once before the first attempt, and doubles the pause before each later one.
    pub(super) fn before_attempt(&mut self) {
        thread::sleep(self.0);
        self.0 = (self.0 * 2).clamp(FIRST_PAUSE, MAX_PAUSE);
    }
}
