//! TLS 1.2 and 1.3 with rustls, as a [`Transport`] for accepted connections and outgoing links.
//!
//! Invariants
//! - A [`Context`] is immutable. Changed settings or files create a new context, and open connections keep their
//!   original one.
//! - A session is resumed only by the context that verified its peer.
//! - A setting that rustls cannot honour produces an error with the reason.

mod algorithms;
mod certificate;
mod files;
mod resumption;
mod stream;
mod verify;

use std::ffi::OsStr;
use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::sync::{Arc, Mutex, PoisonError};

use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, ClientConnection, ServerConfig, ServerConnection, StreamOwned};
use tracing::{debug, warn};

use crate::base::clock;
use crate::runtime::Transport;
pub(crate) use certificate::{Summary, common_name, uri_names};
use files::Files;
pub(crate) use files::Identity;
pub(crate) use resumption::Sessions;
use stream::Stream;
use verify::Verifier;

/// The maximum number of TLS failures per second that are logged as warnings. Any peer that can reach a port can cause
/// such failures.
const MAX_WARNINGS_PER_SECOND: u32 = 10;

/// Whether clients have to present a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientAuth {
    Off,
    Optional,
    Required,
}

/// The `tls-*` directives. An empty string means unset.
pub struct Settings<'a> {
    pub server: Identity<'a>,
    /// The identity for outgoing links, if it differs from the server's.
    pub client: Option<Identity<'a>>,
    pub ca_file: &'a OsStr,
    pub ca_dir: &'a OsStr,
    pub client_auth: ClientAuth,
    pub protocols: &'a str,
    pub ciphers: &'a str,
    pub ciphersuites: &'a str,
    /// The names of which another node's certificate must have one, separated by spaces.
    pub peer_names: &'a str,
    pub prefer_server_ciphers: bool,
    pub sessions: Option<Sessions>,
}

impl Settings<'_> {
    pub(crate) fn check_algorithms(&self) -> Result<(), String> {
        algorithms::versions(self.protocols)?;
        algorithms::provider(self.ciphers, self.ciphersuites).map(drop)
    }
}

/// The certificates in use, for INFO.
#[derive(Clone, Debug)]
pub struct Certificates {
    pub server: Summary,
    pub client: Option<Summary>,
    /// The CA certificate that expires first.
    pub authority: Option<Summary>,
}

/// TLS settings with their files loaded. Cloning is cheap, and a context is equal only to its clones.
#[derive(Clone)]
pub struct Context(Arc<LoadedContext>);

struct LoadedContext {
    server: Arc<ServerConfig>,
    /// The server configuration for the cluster bus, whose only authentication is the certificate.
    bus: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    certificates: Certificates,
    files_digest: ring::digest::Digest,
}

impl Context {
    /// Loads the files, which may block. The error message is meant for the operator.
    pub fn load(settings: &Settings<'_>) -> Result<Context, String> {
        let versions = algorithms::versions(settings.protocols)?;
        let provider = Arc::new(algorithms::provider(settings.ciphers, settings.ciphersuites)?);
        let mut files = Files::new();
        let (server_key, server_summary) = files.identity(&settings.server)?;
        let (client_key, client_summary) = settings.client.as_ref().map(|own| files.identity(own)).transpose()?.unzip();
        let client_key = client_key.unwrap_or_else(|| server_key.clone());
        let trusted = files.authorities(settings.ca_file, settings.ca_dir)?;
        let authority = trusted.iter().filter_map(|der| Summary::of(der)).min_by_key(|summary| summary.not_after_s);
        let server_config = |client_auth, peer_names, sessions| -> Result<_, String> {
            let verifier = Verifier::new(trusted.clone(), client_auth, &provider)?.expecting(peer_names);
            let mut server = ServerConfig::builder_with_provider(provider.clone())
                .with_protocol_versions(&versions)
                .map_err(|error| error.to_string())?
                .with_client_cert_verifier(Arc::new(verifier))
                .with_cert_resolver(Arc::new(SingleCertAndKey::from(server_key.clone())));
            server.ignore_client_order = settings.prefer_server_ciphers;
            resumption::configure(&mut server, sessions).map_err(|error| error.to_string())?;
            Ok(Arc::new(server))
        };
        let server = server_config(settings.client_auth, "", settings.sessions)?;
        let bus = server_config(ClientAuth::Required, settings.peer_names, None)?;

        let verifier =
            Arc::new(Verifier::new(trusted, ClientAuth::Required, &provider)?.expecting(settings.peer_names));
        let mut client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&versions)
            .map_err(|error| error.to_string())?
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(client_key)));
        // Links to other nodes are few and long-lived, so they need no session resumption.
        client.resumption = Resumption::disabled();

        Ok(Context(Arc::new(LoadedContext {
            server,
            bus,
            client: Arc::new(client),
            certificates: Certificates { server: server_summary, client: client_summary, authority },
            files_digest: files.digest(),
        })))
    }

    /// Returns the transport for an accepted client.
    pub fn accept(&self) -> io::Result<Box<dyn Transport>> {
        accept_with(&self.0.server)
    }

    /// Wraps the blocking stream of an accepted client in TLS. The first read performs the handshake.
    pub fn accept_blocking<S: io::Read + io::Write>(
        &self,
        stream: S,
    ) -> io::Result<rustls::StreamOwned<ServerConnection, S>> {
        let connection = ServerConnection::new(self.0.server.clone()).map_err(io::Error::other)?;
        Ok(rustls::StreamOwned::new(connection, stream))
    }

    /// Returns the transport for an accepted node, which must present a certificate regardless of `tls-auth-clients`.
    pub fn accept_node(&self) -> io::Result<Box<dyn Transport>> {
        accept_with(&self.0.bus)
    }

    /// Returns the transport for a link to `host`.
    pub fn connect(&self, host: &str) -> io::Result<Box<dyn Transport>> {
        Ok(Box::new(Stream::new(client_connection(&self.0.client, host)?.into())))
    }

    pub fn certificates(&self) -> &Certificates {
        &self.0.certificates
    }

    /// Returns whether both contexts were loaded from files with the same contents.
    pub fn has_same_files(&self, other: &Context) -> bool {
        self.0.files_digest.as_ref() == other.0.files_digest.as_ref()
    }
}

/// TLS for a blocking client. It verifies a node the same way that other nodes do, and its own certificate is optional.
#[derive(Clone)]
pub(crate) struct Connector(Arc<ClientConfig>);

impl Connector {
    pub(crate) fn load(ca_file: &str, identity: Option<Identity<'_>>) -> Result<Connector, String> {
        let (provider, mut files) = (Arc::new(algorithms::provider("", "")?), Files::new());
        let verifier =
            Verifier::new(files.authorities(ca_file.as_ref(), OsStr::new(""))?, ClientAuth::Required, &provider)?;
        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let builder = builder
            .map_err(|error| error.to_string())?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        Ok(Connector(Arc::new(match identity {
            Some(own) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(files.identity(&own)?.0))),
            None => builder.with_no_client_auth(),
        })))
    }

    pub(crate) fn connect(
        &self,
        host: &str,
        stream: TcpStream,
    ) -> io::Result<StreamOwned<ClientConnection, TcpStream>> {
        Ok(StreamOwned::new(client_connection(&self.0, host)?, stream))
    }
}

fn client_connection(config: &Arc<ClientConfig>, host: &str) -> io::Result<ClientConnection> {
    // The name is only used for SNI. An invalid name is replaced with an IP address, for which no SNI is sent.
    let name = ServerName::try_from(host.to_owned()).unwrap_or_else(|_| IpAddr::from([0; 4]).into());
    ClientConnection::new(config.clone(), name).map_err(io::Error::other)
}

fn accept_with(config: &Arc<ServerConfig>) -> io::Result<Box<dyn Transport>> {
    let connection = ServerConnection::new(config.clone()).map_err(io::Error::other)?;
    Ok(Box::new(Stream::new(connection.into())))
}

impl PartialEq for Context {
    fn eq(&self, other: &Context) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl fmt::Debug for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.certificates.fmt(f)
    }
}

/// Returns whether the first bytes of a connection are a handshake record with a ClientHello.
#[inline]
pub(crate) fn is_client_hello(bytes: &[u8]) -> bool {
    matches!(bytes, [22, 3, _, _, _, 1, ..])
}

/// Returns whether `error` is a TLS failure rather than a network failure.
pub(crate) fn is_failure(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::InvalidData
}

/// Logs a TLS failure with a peer. Failures beyond [`MAX_WARNINGS_PER_SECOND`] are logged at level `verbose`.
pub(crate) fn log_failure(peer: Option<SocketAddr>, reason: impl fmt::Display) {
    /// The current second, and the number of TLS failures during that second.
    static RECENT: Mutex<(u64, u32)> = Mutex::new((0, 0));
    let second = clock::steady_ms() / 1000;
    let failures = {
        let mut recent = RECENT.lock().unwrap_or_else(PoisonError::into_inner);
        *recent = (second, if recent.0 == second { recent.1 + 1 } else { 1 });
        recent.1
    };
    let peer = peer.map_or_else(|| "a peer".to_owned(), |peer| peer.to_string());
    if failures <= MAX_WARNINGS_PER_SECOND {
        warn!("TLS with {peer} failed: {reason}");
    } else {
        debug!("TLS with {peer} failed: {reason}");
    }
}
