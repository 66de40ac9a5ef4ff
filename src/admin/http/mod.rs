//! The HTTP server on `metrics-port`, which serves `/metrics` and the console.
//!
//! Invariants
//! - The server runs on its own threads: one per listener and one per open connection.
//! - Each request logs in to the node as a new client with the request's credentials, so the current ACLs apply.
//! - A request that fails to log in gets only a status code, whatever its path.
//! - Connections are limited in number (`connections.rs`), request size (`message.rs`) and duration.

mod connections;
mod message;

use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use socket2::Socket;
use tracing::{debug, warn};

use super::client::{Client, is_closed};
use super::console::{self, Console};
use super::metrics;
use crate::config::{Config, TlsAuthClients};
use crate::net::{self, tls};
use crate::resp::auth_command;
use crate::resp::reply::Reply;
use crate::shard::{InProcess, PasswordlessAccess};
use connections::{Connections, DeadlineSocket, MAX_CONNECTIONS, Slot};
use message::{Credentials, METHOD_NOT_ALLOWED, NOT_FOUND, OK, Request, Response, UNAUTHORIZED, UNAVAILABLE};

/// The maximum number of file descriptors that HTTP connections use. Each connection needs three: its own socket, and a
/// socket pair to the node.
pub(crate) const MAX_FILE_DESCRIPTORS: u64 = 3 * MAX_CONNECTIONS as u64;
/// The maximum lifetime of a connection, from accept to close. It equals Prometheus's default scrape timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The time limit for all of the node's replies to one request. It is shorter than `REQUEST_TIMEOUT`, so that a failure
/// can still be reported.
const NODE_TIMEOUT: Duration = Duration::from_secs(8);
/// How long a listener sleeps when the process has run out of file descriptors or threads.
const ACCEPT_BACKOFF: Duration = Duration::from_secs(1);

const METRICS_PATH: &str = "/metrics";

/// Starts the listener threads, which run until the process exits.
pub(crate) fn start(listeners: impl IntoIterator<Item = OwnedFd>, node: &Arc<InProcess>) -> io::Result<()> {
    let connections = Arc::new(Connections::default());
    let console = Arc::new(Console::default());
    for listener in listeners {
        let (listener, connections, node) = (Socket::from(listener), connections.clone(), node.clone());
        let console = console.clone();
        thread::Builder::new().name("http-listener".into()).spawn(move || {
            loop {
                if let Err(error) = accept(&listener, &connections, node.clone(), console.clone())
                    && !matches!(error.kind(), io::ErrorKind::ConnectionAborted | io::ErrorKind::Interrupted)
                {
                    warn!("Accepting a connection on 'metrics-port' failed: {error}");
                    thread::sleep(ACCEPT_BACKOFF);
                }
            }
        })?;
    }
    Ok(())
}

fn accept(
    listener: &Socket,
    connections: &Arc<Connections>,
    node: Arc<InProcess>,
    console: Arc<Console>,
) -> io::Result<()> {
    let (socket, peer) = listener.accept()?;
    let peer = peer.as_socket().ok_or(io::ErrorKind::Unsupported)?;
    net::prepare_tcp(&socket, Duration::ZERO);
    // Use the peer address that `accept` returned. Querying the socket gives no address after a reset, and a client
    // without an address would be treated as local.
    let ends = net::Endpoints { peer: Some(peer), ..net::endpoints(&socket) };
    let exchange = Exchange { slot: connections.admit(socket, peer.ip()), ends, config: node.config(), node, console };
    let serve = move || match exchange.serve() {
        Ok(()) => {}
        Err(error) if tls::is_failure(&error) => tls::log_failure(Some(peer), error),
        Err(error) => debug!("HTTP with {peer} failed: {error}"),
    };
    thread::Builder::new().name("http".into()).spawn(serve).map(drop)
}

/// One request and its response.
struct Exchange {
    slot: Slot,
    ends: net::Endpoints,
    config: Arc<Config>,
    node: Arc<InProcess>,
    console: Arc<Console>,
}

impl Exchange {
    fn serve(&self) -> io::Result<()> {
        let mut socket = DeadlineSocket::new(self.slot.socket.clone(), REQUEST_TIMEOUT);
        if !self.config.metrics_tls {
            return self.serve_over(&mut socket);
        }
        let context = self.config.tls.as_ref().ok_or_else(|| io::Error::other("no certificate is loaded"))?;
        let mut stream = context.accept_blocking(socket)?;
        self.serve_over(&mut stream)?;
        stream.conn.send_close_notify();
        stream.flush()
    }

    fn serve_over(&self, stream: &mut (impl Read + Write)) -> io::Result<()> {
        let request = match Request::read(stream)? {
            Ok(request) => request,
            Err(refusal) => return refusal.send(stream, "GET"),
        };
        self.answer(&request).send(stream, &request.method)
    }

    /// A member of a group gets a second attempt if it closes the connection, so that a failover is not reported as a
    /// failed scrape or a rejected login.
    fn answer(&self, request: &Request) -> Response {
        let started = Instant::now();
        let mut outcome = self.attempt(request, NODE_TIMEOUT);
        if self.config.group.is_some() && outcome.as_ref().is_err_and(Failure::is_closed) {
            outcome = self.attempt(request, NODE_TIMEOUT.saturating_sub(started.elapsed()));
        }
        outcome.unwrap_or_else(Failure::into_response)
    }

    fn attempt(&self, request: &Request, timeout: Duration) -> Result<Response, Failure> {
        let Some(mut client) = self.log_in(request, timeout).map_err(Failure::LogIn)? else {
            return Ok(Response::without_body(UNAUTHORIZED));
        };
        self.slot.set_authenticated();
        self.respond(request, &mut client).map_err(Failure::Query)
    }

    /// Connects to the node with the request's credentials. Returns `None` if the node rejects the credentials. If it
    /// rejects the peer, it closes the connection.
    fn log_in(&self, request: &Request, timeout: Duration) -> io::Result<Option<Client>> {
        // Requests that use a DNS name are restricted, to prevent DNS rebinding. `/metrics` is exempt if protected mode
        // is off, because scrapers use DNS names and metrics contain no user data.
        let is_public = !self.config.protected_mode && request.path == METRICS_PATH;
        // With `port 0`, client certificates or Unix socket permissions may be the only protection for the data. The
        // console must not offer a way around that protection.
        let has_certificate = self.config.metrics_tls && self.config.tls_auth_clients == TlsAuthClients::Yes;
        let is_bypass = self.config.port == 0 && !has_certificate && request.path != METRICS_PATH;
        let open_node = if is_bypass || (request.by_dns_name && !is_public) {
            PasswordlessAccess::Refused { user: request.user().to_vec() }
        } else {
            PasswordlessAccess::Allowed
        };
        let stream = self.node.connect(self.ends.clone(), open_node)?;
        let mut client = Client::from_stream(DeadlineSocket::new(Arc::new(stream.into()), timeout));
        // AUTH and HELLO need no permission, and work while the node is loading or a script is busy.
        let reply = match &request.credentials {
            Some(Credentials { password, .. }) => client.request(&auth_command(Some(request.user()), password)),
            None => client.request(&["HELLO"]),
        };
        Ok((!matches!(reply?, Reply::Error(_))).then_some(client))
    }

    fn respond(&self, request: &Request, client: &mut Client) -> io::Result<Response> {
        if !matches!(request.method.as_str(), "GET" | "HEAD") {
            return Ok(Response::without_body(METHOD_NOT_ALLOWED));
        }
        Ok(match request.path.as_str() {
            METRICS_PATH => Response::new(OK, metrics::CONTENT_TYPE, metrics::scrape(client)?),
            _ if !self.config.metrics_console => Response::without_body(NOT_FOUND),
            "/console.json" => Response::new(OK, "application/json", self.console.json(request.user(), client)?),
            path => match console::asset(path) {
                Some((content_type, body)) => Response::new(OK, content_type, body)
                    .with_header("Content-Security-Policy", console::CONTENT_SECURITY_POLICY),
                None => Response::without_body(NOT_FOUND),
            },
        })
    }
}

/// A failure of the connection to the node.
enum Failure {
    LogIn(io::Error),
    Query(io::Error),
}

impl Failure {
    fn is_closed(&self) -> bool {
        let (Failure::LogIn(error) | Failure::Query(error)) = self;
        is_closed(error)
    }

    fn into_response(self) -> Response {
        match self {
            Failure::LogIn(error) if is_closed(&error) => {
                debug!("HTTP request refused: without a password, protected mode, 'Host' and 'port 0' restrict access");
                Response::without_body(UNAUTHORIZED)
            }
            Failure::LogIn(error) => {
                debug!("The node did not answer an HTTP request: {error}");
                Response::without_body(UNAVAILABLE)
            }
            Failure::Query(error) => Response::new(UNAVAILABLE, "text/plain; charset=utf-8", format!("{error}\n")),
        }
    }
}
