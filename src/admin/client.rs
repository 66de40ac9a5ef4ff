//! A blocking RESP client for the admin tools, and its command-line connection options.

use std::collections::HashSet;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};
use std::{env, fmt, fs, thread};

use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use socket2::SockRef;

use super::url::{MISPLACED, Url};
use crate::base::terminal;
use crate::net::tls;
pub(crate) use crate::resp::reply::entry;
use crate::resp::reply::{self, Reply};
use crate::resp::{auth_command, write_command};

/// The port of an address that names none.
pub(super) const NODE_PORT: u16 = 6379;
const MIN_RETRY_PAUSE: Duration = Duration::from_millis(200);
/// About the duration of a failover.
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(2);
/// The replies of a node that lacks a command or an option, or that is in protected mode. Case matters: gossip cures
/// `ERR Unknown node`.
const PERMANENT_REPLIES: [&str; 4] = ["ERR unknown ", "ERR Unrecognized", "ERR syntax", "DENIED"];
const READ_BUFFER_BYTES: usize = 64 << 10;
/// The maximum number of bytes that the client discards to skip an oversized reply. A longer reply causes an I/O error.
const MAX_SKIPPED_BYTES: u64 = 64 << 20;

trait Stream: Read + Write + Send {}
impl<S: Read + Write + Send> Stream for S {}

/// A blocking connection to a node. It is unusable after an I/O error. A reply that exceeds the limits of [`reply`] is
/// returned as an error reply.
pub(crate) struct Client {
    stream: Box<dyn Stream>,
    input: Vec<u8>,
    /// The number of error replies so far.
    pub errors: u32,
}

impl Client {
    pub(crate) fn from_stream(stream: impl Read + Write + Send + 'static) -> Client {
        Client { stream: Box::new(stream), input: Vec::new(), errors: 0 }
    }

    /// Authenticates with AUTH. Fails with `PermissionDenied` if the node rejects the credentials.
    pub(crate) fn log_in(&mut self, user: &[u8], password: &[u8]) -> io::Result<()> {
        match self.request(&auth_command(Some(user), password))? {
            Reply::Error(text) => Err(io::Error::new(ErrorKind::PermissionDenied, text)),
            _ => Ok(()),
        }
    }

    /// Sends a command and returns its reply. An error reply is returned as `Ok`.
    pub(crate) fn request(&mut self, words: &[impl AsRef<[u8]>]) -> io::Result<Reply> {
        let mut request = Vec::new();
        write_command(&mut request, words.len(), words.iter().map(AsRef::as_ref));
        self.stream.write_all(&request)?;
        self.reply()
    }

    /// Sends a command whose words are separated by spaces. An error reply is returned as an error.
    pub(super) fn run(&mut self, line: &str) -> io::Result<Reply> {
        self.send(&[line])?;
        accepted(self.reply()?)
    }

    /// Sends several commands with short replies at once. Error replies are returned as `Ok`.
    pub(super) fn pipeline(&mut self, lines: &[String]) -> io::Result<Vec<Reply>> {
        self.send(lines)?;
        lines.iter().map(|_| self.reply()).collect()
    }

    /// Runs a command whose reply is one string, which may exceed the limits of [`reply`].
    pub(super) fn fetch(&mut self, line: &str) -> io::Result<Vec<u8>> {
        self.send(&[line])?;
        let (mut stream, mut head, mut value) = (BufReader::new(&mut self.stream), String::new(), Vec::new());
        stream.by_ref().take(READ_BUFFER_BYTES as u64).read_line(&mut head)?;
        if let Some(text) = head.trim_end().strip_prefix('-') {
            accepted(Reply::Error(text.replace(char::is_control, "?")))?;
        }
        let len = head.trim_end().strip_prefix('$').and_then(|len| len.parse::<u32>().ok());
        stream
            .by_ref()
            .take(len.ok_or(io::Error::other("it does not answer as Redis does"))?.into())
            .read_to_end(&mut value)?;
        stream.read_exact(&mut [0; 2]).map(|()| value)
    }

    pub(super) fn send(&mut self, lines: &[impl AsRef<str>]) -> io::Result<()> {
        let mut request = Vec::new();
        for words in lines.iter().map(|line| line.as_ref().split(' ')) {
            write_command(&mut request, words.clone().count(), words.map(str::as_bytes));
        }
        self.stream.write_all(&request)
    }

    pub(super) fn reply(&mut self) -> io::Result<Reply> {
        loop {
            let Ok(parsed) = reply::parse(&self.input) else {
                self.skip_oversized_reply()?;
                return Ok(Reply::Error("The reply is too long".into()));
            };
            if let Some((reply, len)) = parsed {
                self.input.drain(..len);
                self.errors += u32::from(matches!(reply, Reply::Error(_)));
                return Ok(match reply {
                    // Strip control characters, because the tools print errors to a terminal.
                    Reply::Error(text) => Reply::Error(text.replace(char::is_control, "?")),
                    reply => reply,
                });
            }
            let mut buffer = [0; READ_BUFFER_BYTES];
            match self.read(&mut buffer)? {
                0 => return Err(io::Error::new(ErrorKind::UnexpectedEof, "the node has closed the connection")),
                len => self.input.extend_from_slice(&buffer[..len]),
            }
        }
    }

    /// Discards the rest of an oversized reply. No other reply is in flight, so nothing else is lost. Oversized replies
    /// must be tolerated, because any client of the node can cause them with a long client name or key.
    fn skip_oversized_reply(&mut self) -> io::Result<()> {
        let malformed = || io::Error::other("the reply is malformed or too long");
        let begun = std::mem::take(&mut self.input);
        let mut rest = BufReader::new(begun.as_slice().chain(&mut self.stream).take(MAX_SKIPPED_BYTES));
        let mut parts = 1_u64;
        while parts > 0 {
            parts -= 1;
            let mut line = String::new();
            rest.by_ref().take(READ_BUFFER_BYTES as u64).read_line(&mut line)?;
            let (kind, value) =
                line.strip_suffix("\r\n").and_then(|line| line.split_at_checked(1)).ok_or_else(malformed)?;
            match (kind, value.parse::<u32>().map(u64::from)) {
                ("*", Ok(len)) => parts += len,
                ("$", Ok(len)) if io::copy(&mut rest.by_ref().take(len + 2), &mut io::sink())? == len + 2 => {}
                ("*" | "$", _) if value == "-1" => {}
                ("+" | "-" | ":", _) => {}
                _ => return Err(malformed()),
            }
        }
        Ok(())
    }
}

/// The bytes of the connection, for data that is no reply. All replies must have been read.
impl Read for Client {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.stream.read(buffer) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                result => return result.map_err(name_timeout),
            }
        }
    }
}

impl Write for Client {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream.write(bytes).map_err(name_timeout)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.flush()
    }
}

fn name_timeout(error: io::Error) -> io::Error {
    match error.kind() {
        ErrorKind::WouldBlock => io::Error::new(ErrorKind::TimedOut, "the node does not answer in time"),
        _ => error,
    }
}

/// Whether `error` means that the node has closed the connection. A group's primary closes all its clients when it
/// loses its quorum or its role, and accepts new ones at once.
pub(crate) fn is_closed(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset | ErrorKind::UnexpectedEof)
}

/// Turns an error reply into an error, which is final if the node would repeat it.
pub(super) fn accepted(reply: Reply) -> io::Result<Reply> {
    match reply {
        Reply::Error(text) if text.starts_with("NOAUTH") => {
            Err(io::Error::new(ErrorKind::PermissionDenied, "it wants a password: use --pass-file or REDISCLI_AUTH"))
        }
        Reply::Error(text) if text.starts_with("NOPERM") => Err(io::Error::new(ErrorKind::PermissionDenied, text)),
        Reply::Error(text) if PERMANENT_REPLIES.iter().any(|start| text.starts_with(start)) => Err(refusal(text)),
        Reply::Error(text) => Err(io::Error::other(text)),
        reply => Ok(reply),
    }
}

/// Returns an error that waiting does not cure.
pub(super) fn refusal(reason: impl Into<String>) -> io::Error {
    io::Error::new(ErrorKind::Unsupported, reason.into())
}

/// Whether `error` is a [`refusal`] or a rejected login.
pub(super) fn is_final(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::Unsupported)
}

/// Names the node in an error, and keeps the error's kind.
pub(super) fn at(address: impl fmt::Display, error: io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{address}: {error}"))
}

/// Returns the elements of an array reply, or an empty slice for any other type.
pub(crate) fn items(reply: &Reply) -> &[Reply] {
    if let Reply::Array(items) = reply { items } else { &[] }
}

pub(crate) fn pairs(map: &Reply) -> impl Iterator<Item = (&Reply, &Reply)> {
    items(map).as_chunks::<2>().0.iter().map(|[name, value]| (name, value))
}

/// The `name:value` lines of INFO or CLUSTER INFO.
#[derive(Default)]
pub(crate) struct Info(String);

impl Info {
    pub(crate) fn of(reply: Reply) -> io::Result<Info> {
        match reply {
            Reply::Bulk(text) => Ok(Info(String::from_utf8_lossy(&text).into_owned())),
            Reply::Error(text) => Err(io::Error::other(text)),
            _ => Err(io::Error::other("the reply is not a text")),
        }
    }

    pub(crate) fn fields(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.lines().filter_map(|line| line.split_once(':'))
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
    }

    /// Returns 0 for a missing field.
    pub(super) fn number(&self, name: &str) -> u64 {
        self.get(name).and_then(|value| value.parse().ok()).unwrap_or(0)
    }

    /// Iterates over the values of the fields whose names are `prefix` and a number.
    pub(super) fn numbered(&self, prefix: &str) -> impl Iterator<Item = &str> {
        let is_numbered = move |name: &str| name.strip_prefix(prefix).is_some_and(|it| it.parse::<u32>().is_ok());
        self.fields().filter(move |(name, _)| is_numbered(name)).map(|(_, line)| line)
    }

    pub(super) fn numbered_parts(&self, prefix: &str, name: &str) -> impl Iterator<Item = &str> {
        self.numbered(prefix).filter_map(move |line| part(line, name))
    }

    pub(super) fn sum_over_databases(&self, name: &str) -> u64 {
        self.numbered_parts("db", name).flat_map(str::parse).fold(0, u64::saturating_add)
    }
}

/// Splits the value of an INFO field such as `db0`.
pub(super) fn parse_name_value_pairs(line: &str) -> impl Iterator<Item = (&str, &str)> {
    line.split(',').filter_map(|part| part.split_once('='))
}

pub(super) fn part<'a>(line: &'a str, name: &str) -> Option<&'a str> {
    parse_name_value_pairs(line).find_map(|(key, value)| (key == name).then_some(value))
}

#[derive(PartialEq)]
pub(super) struct Address {
    pub host: String,
    pub port: u16,
}

impl Address {
    /// Parses `HOST`, `HOST:PORT` or `[IPV6]:PORT`.
    pub(super) fn parse(text: &str, default_port: u16) -> io::Result<Address> {
        if text.contains(['@', '/']) {
            return Err(io::Error::other(format!("An address is HOST[:PORT]. {MISPLACED}")));
        }
        let (host, port) = match text.rsplit_once(':') {
            Some((host, port)) if !host.contains(':') || host.ends_with(']') => (host, port.parse().ok()),
            _ => (text, Some(default_port)),
        };
        let port = port.ok_or_else(|| io::Error::other(format!("'{text}' has no valid port")))?;
        Ok(Address { host: host.trim_matches(['[', ']']).to_ascii_lowercase(), port })
    }

    /// Returns the text that [`Address::parse`] reads, with brackets around an IPv6 address.
    pub(super) fn with_brackets(&self) -> String {
        if self.host.contains(':') { format!("[{}]:{}", self.host, self.port) } else { self.to_string() }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

/// A node's address and credentials, with the same option names as redis-cli.
#[derive(Clone)]
pub(crate) struct Options {
    pub host: String,
    pub port: u16,
    pub socket: Option<String>,
    user: String,
    password: Option<Vec<u8>>,
    /// The timeout for connecting, and for each read and write.
    pub timeout: Duration,
    tls: Option<tls::Connector>,
}

impl Options {
    pub(crate) fn add_arguments_to(command: Command) -> Command {
        let long = |name: &'static str, value: &'static str, help: &'static str| {
            Arg::new(name).long(name).value_name(value).help(help)
        };
        command.disable_help_flag(true).args([
            long("url", "URL", "The node and login: redis[s]://[[USER:]PASSWORD@]HOST[:PORT]")
                .short('u')
                .conflicts_with_all(["host", "socket"]),
            long("host", "HOST[:PORT]", "The node's host").short('h').default_value("127.0.0.1"),
            long("port", "PORT", "The node's port").short('p').default_value("6379").value_parser(value_parser!(u16)),
            long("socket", "PATH", "The node's Unix socket, instead of host and port").short('s').conflicts_with("tls"),
            long("user", "NAME", "The user to log in as [default: default]"),
            long("pass-file", "FILE", "A file that contains the password [default: $REDISCLI_AUTH]"),
            long("timeout", "MS", "How long to wait for the node")
                .default_value("3000")
                .value_parser(value_parser!(u32).range(1..)),
            Arg::new("tls").long("tls").action(ArgAction::SetTrue).requires("cacert").help("Use TLS"),
            long("cacert", "FILE", "The CA certificate that verifies the node"),
            long("cert", "FILE", "A certificate for this client").requires("cacert").requires("key"),
            long("key", "FILE", "The private key for --cert").requires("cert"),
            Arg::new("help").long("help").action(ArgAction::Help).help("Print help"),
        ])
    }

    /// Builds the options from parsed arguments and reads the files that they name.
    pub(crate) fn of(matches: &ArgMatches) -> io::Result<Options> {
        let text = |name| matches.get_one::<String>(name);
        let port = matches.get_one::<u16>("port").copied().unwrap_or_default();
        let Url { address, user, password, uses_tls } = match text("url") {
            Some(url) => Url::parse(url, port)?,
            None => {
                let address = Address::parse(text("host").map_or("", String::as_str), port)?;
                Url { address, user: None, password: None, uses_tls: false }
            }
        };
        if (uses_tls || matches.get_flag("tls")) != text("cacert").is_some() {
            return Err(io::Error::other("TLS needs --cacert together with --tls or a rediss:// URL"));
        }
        let password = match text("pass-file") {
            Some(path) => {
                let content = fs::read_to_string(path).map_err(|error| with_context(path, error))?;
                Some(content.trim_end_matches(['\r', '\n']).into())
            }
            None => password.or_else(|| env::var_os("REDISCLI_AUTH").map(|password| password.into_encoded_bytes())),
        };
        let identity = text("cert").zip(text("key")).map(|(cert_file, key_file)| tls::Identity {
            cert_file: cert_file.as_ref(),
            key_file: key_file.as_ref(),
            passphrase: b"",
        });
        Ok(Options {
            host: address.host,
            port: address.port,
            socket: text("socket").cloned(),
            user: text("user").cloned().or(user).unwrap_or_else(|| "default".to_owned()),
            password,
            timeout: Duration::from_millis(matches.get_one::<u32>("timeout").map_or(0, |ms| (*ms).into())),
            tls: text("cacert")
                .map(|ca_file| tls::Connector::load(ca_file, identity))
                .transpose()
                .map_err(io::Error::other)?,
        })
    }

    /// Builds the options of a tool that also takes its node as the positional argument `node`.
    pub(super) fn of_node(matches: &ArgMatches) -> io::Result<Options> {
        let options = Options::of(matches)?;
        match matches.get_one::<String>("node") {
            Some(node) => Ok(options.at(&Address::parse(node, options.port)?)),
            None => Ok(options),
        }
    }

    pub(super) fn tcp_address(&self) -> Address {
        Address { host: self.host.clone(), port: self.port }
    }

    /// Returns these options for another node.
    pub(super) fn at(&self, address: &Address) -> Options {
        Options { host: address.host.clone(), port: address.port, socket: None, ..self.clone() }
    }

    pub(crate) fn address(&self) -> String {
        self.socket.clone().unwrap_or_else(|| format!("{}:{}", self.host, self.port))
    }

    /// Connects and logs in. `PermissionDenied` always means that the node rejected the login; it is never an OS error.
    pub(crate) fn connect(&self) -> io::Result<Client> {
        let mut client = self.connect_anonymously()?;
        if self.password.is_some() || self.user != "default" {
            client.log_in(self.user.as_bytes(), self.password.as_deref().unwrap_or_default())?;
        }
        Ok(client)
    }

    /// Connects to another node and logs in. Every error names the node.
    pub(super) fn connect_to(&self, address: &Address) -> io::Result<Client> {
        let named = |error: io::Error| if error.kind() == ErrorKind::Other { error } else { at(address, error) };
        self.at(address).connect().map_err(named)
    }

    /// Connects without logging in.
    pub(crate) fn connect_anonymously(&self) -> io::Result<Client> {
        self.open().map_err(|error| with_context(&self.address(), error))
    }

    fn open(&self) -> io::Result<Client> {
        if let Some(path) = &self.socket {
            return with_timeout(UnixStream::connect(path)?, self.timeout).map(Client::from_stream);
        }
        let mut stream = Err(io::Error::other("the name has no address"));
        for address in (self.host.as_str(), self.port).to_socket_addrs()? {
            stream = stream.or_else(|_| TcpStream::connect_timeout(&address, self.timeout));
        }
        let stream = with_timeout(stream?, self.timeout)?;
        stream.set_nodelay(true)?;
        match &self.tls {
            Some(tls) => tls.connect(&self.host, stream).map(Client::from_stream),
            None => Ok(Client::from_stream(stream)),
        }
    }
}

/// Repeats `attempt` until it succeeds or `wait` has passed, and prints each new reason for waiting. Gives up at once
/// on `PermissionDenied` and `Unsupported`, which waiting does not cure.
pub(super) fn retry<T>(wait: Duration, mut attempt: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let (start, mut reasons) = (Instant::now(), HashSet::new());
    loop {
        let error = match attempt() {
            Err(error) if start.elapsed() < wait && !is_final(&error) => error.to_string(),
            result => return result,
        };
        if reasons.insert(error.clone()) {
            terminal::report(format_args!("Waiting: {error}"));
        }
        let waited = start.elapsed();
        thread::sleep(retry_pause(waited).min(wait.saturating_sub(waited)));
    }
}

/// Returns a quarter of the time since the first attempt. So a short wait ends promptly, and a long one seldom makes a
/// node fork or receive a large value again.
pub(super) fn retry_pause(waited: Duration) -> Duration {
    (waited / 4).clamp(MIN_RETRY_PAUSE, MAX_RETRY_PAUSE)
}

pub(crate) fn with_timeout<S: AsFd>(stream: S, timeout: Duration) -> io::Result<S> {
    SockRef::from(&stream).set_read_timeout(Some(timeout))?;
    SockRef::from(&stream).set_write_timeout(Some(timeout))?;
    Ok(stream)
}

fn with_context(what: &str, error: io::Error) -> io::Error {
    io::Error::other(format!("{what}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_permanent_reply_is_final_and_keeps_its_text() {
        for (text, is_permanent) in [
            ("ERR unknown command 'SYNC'", true),
            ("ERR syntax error", true),
            ("DENIED", true),
            ("ERR Unknown node 1", false),
            ("LOADING", false),
        ] {
            let error = accepted(Reply::Error(text.into())).unwrap_err();
            assert_eq!((error.to_string().as_str(), is_final(&error)), (text, is_permanent));
        }
    }

    #[test]
    fn the_pause_grows_with_the_wait() {
        assert_eq!([0, 4, 300].map(|seconds| retry_pause(Duration::from_secs(seconds)).as_millis()), [200, 1000, 2000]);
    }
}
