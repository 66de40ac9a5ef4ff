//! `basalt top`: the console in a terminal.
//!
//! A separate thread queries the node, so key presses and window resizes take effect even while the node is
//! unresponsive.

mod columns;
mod screen;

use std::io::{self, IsTerminal, Read, Write};
use std::sync::mpsc::{self, SyncSender};
use std::thread;
use std::time::Duration;

use clap::{Arg, ArgAction, ArgMatches, Command};

use self::screen::{Line, Style};
use super::arguments;
use super::client::{Client, Options, is_closed};
use super::sample::Sampler;
use super::sample::frame::{Frame, printable};
use crate::base::sys::{self, RawTerminal, SignalFd};

/// The width and height to use if the terminal size is unknown.
const DEFAULT_SIZE: (usize, usize) = (120, 40);
/// The polling interval for signals and the window size.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Escape sequences to enter and leave the alternate screen, which has the cursor and line wrapping turned off.
const ENTER_ALTERNATE_SCREEN: &str = "\x1b[?1049h\x1b[?25l\x1b[?7l";
const LEAVE_ALTERNATE_SCREEN: &str = "\x1b[0m\x1b[?7h\x1b[?25h\x1b[?1049l";
/// The keys that quit: q, Q, Ctrl-C and Ctrl-D.
const QUIT_KEYS: &[u8] = b"qQ\x03\x04";

enum Event {
    Sampled(Box<Frame>),
    Lost(io::Error),
    Quit,
}

pub(super) fn command() -> Command {
    Command::new("top")
        .bin_name("basalt top")
        .about("Shows a node's shards, hot keys, clients, replication, memory and latency. Press q to quit.")
        .arg(arguments::node("The node"))
        .arg(
            Arg::new("once")
                .long("once")
                .action(ArgAction::SetTrue)
                .help("Print one plain-text frame and exit (the default without a terminal)"),
        )
}

pub(super) fn run(matches: &ArgMatches) -> io::Result<()> {
    let options = Options::of_node(matches)?;
    let is_interactive = !matches.get_flag("once") && io::stdout().is_terminal() && io::stdin().is_terminal();
    if is_interactive { run_interactively(options) } else { print_once(&options) }
}

/// Connects and takes the first sample. Fails if the node rejects INFO, because there would be nothing to show.
fn first_sample(options: &Options) -> io::Result<(Client, Sampler)> {
    let (mut client, mut sampler) = (options.connect()?, Sampler::default());
    let frame = sample_or_reconnect(options, &mut client, &mut sampler)?;
    if frame.panels.is_empty() {
        return Err(io::Error::other(frame.summary.concat()));
    }
    Ok((client, sampler))
}

/// Takes a sample. Reconnects once if the node has closed the connection, as a group's primary does at a failover.
fn sample_or_reconnect(options: &Options, client: &mut Client, sampler: &mut Sampler) -> io::Result<Frame> {
    match sampler.sample(client).cloned() {
        Err(error) if is_closed(&error) => {
            *client = options.connect()?;
            sampler.sample(client).cloned()
        }
        result => result,
    }
}

fn print_once(options: &Options) -> io::Result<()> {
    let (mut client, mut sampler) = first_sample(options)?;
    thread::sleep(sampler.interval());
    let (width, _) = sys::terminal_size().unwrap_or(DEFAULT_SIZE);
    let frame = sample_or_reconnect(options, &mut client, &mut sampler)?;
    let lines = screen::draw(&frame, Line::default(), width, usize::MAX);
    write_to_stdout(&lines.iter().map(|line| line.plain() + "\n").collect::<String>())
}

fn run_interactively(options: Options) -> io::Result<()> {
    let (client, sampler) = first_sample(&options)?;
    let signals = SignalFd::new(&[libc::SIGINT, libc::SIGTERM, libc::SIGHUP, libc::SIGQUIT])?;
    let _terminal = RawTerminal::new()?;
    let (samples, events) = mpsc::sync_channel(1);
    let keys = samples.clone();
    thread::Builder::new().spawn(move || keep_sampling(&options, client, sampler, &samples))?;
    thread::Builder::new().spawn(move || {
        io::stdin().lock().bytes().map_while(Result::ok).find(|key| QUIT_KEYS.contains(key));
        keys.send(Event::Quit).is_ok()
    })?;
    write_to_stdout(ENTER_ALTERNATE_SCREEN)?;
    let outcome = keep_drawing(&events, &signals);
    outcome.and(write_to_stdout(LEAVE_ALTERNATE_SCREEN))
}

fn keep_sampling(options: &Options, client: Client, mut sampler: Sampler, events: &SyncSender<Event>) {
    let mut kept = Some(client);
    loop {
        let sampled = kept.take().map_or_else(|| options.connect(), Ok).and_then(|mut client| {
            let frame = sampler.sample(&mut client)?.clone();
            kept = Some(client);
            Ok(frame)
        });
        if events.send(sampled.map(Box::new).map_or_else(Event::Lost, Event::Sampled)).is_err() {
            return;
        }
        thread::sleep(sampler.interval());
    }
}

fn keep_drawing(events: &mpsc::Receiver<Event>, signals: &SignalFd) -> io::Result<()> {
    let (mut frame, mut status, mut drawn_size) = (Frame::default(), Line::default(), None);
    while signals.read().is_none() {
        let event = events.recv_timeout(POLL_INTERVAL).ok();
        let size @ (width, height) = sys::terminal_size().unwrap_or(DEFAULT_SIZE);
        match event {
            Some(Event::Sampled(new)) => (frame, status) = (*new, Line::of(Style::Faint, "live, q to quit")),
            Some(Event::Lost(error)) => {
                status = Line::of(Style::Alarm, format!("Node lost, reconnecting: {}", printable(error.to_string())));
            }
            Some(Event::Quit) => break,
            None if drawn_size == Some(size) => continue,
            None => {}
        }
        drawn_size = Some(size);
        let mut lines: Vec<_> = screen::draw(&frame, status.clone(), width, height).iter().map(Line::styled).collect();
        if lines.len() < height {
            lines.push("\x1b[J".into());
        }
        write_to_stdout(&format!("\x1b[H{}", lines.join("\r\n")))?;
    }
    Ok(())
}

fn write_to_stdout(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes())?;
    out.flush()
}
