//! Settings derived from the `tls-*` directives, such as which links use TLS (`tls-replication`, `tls-cluster`).
//! `net/tls/` implements TLS, and `shard/server/reconfigure.rs` reloads certificate files when they change.

use super::directives::Config;
use super::fields::TlsAuthClients;
use crate::net::tls::{ClientAuth, Context, Identity, Sessions, Settings};

impl Config {
    /// Builds the value for [`Config::tls`]. Reads files, so it may block. The error is written for the operator.
    pub fn load_tls(&self) -> Result<Option<Context>, String> {
        let makes_links = self.tls_replication || self.tls_cluster;
        if self.tls_port == 0 && !makes_links && !self.metrics_tls {
            return Ok(None);
        }
        if self.tls_cert_file.is_empty() || self.tls_key_file.is_empty() {
            return Err("TLS needs 'tls-cert-file' and 'tls-key-file'".into());
        }
        let verifies = makes_links || self.tls_auth_clients != TlsAuthClients::No;
        if verifies && self.tls_ca_cert_file.is_empty() && self.tls_ca_cert_dir.is_empty() {
            return Err(
                "'tls-auth-clients', 'tls-replication' and 'tls-cluster' need 'tls-ca-cert-file' or 'tls-ca-cert-dir'"
                    .into(),
            );
        }
        Context::load(&self.tls_settings()).map(Some)
    }

    /// Fails unless the chosen protocols and ciphers are supported, or TLS is off. It reads no file.
    pub(crate) fn check_tls_algorithms(&self) -> Result<(), String> {
        if self.tls_port == 0 { Ok(()) } else { self.tls_settings().check_algorithms() }
    }

    fn tls_settings(&self) -> Settings<'_> {
        let has_client = !self.tls_client_cert_file.is_empty() && !self.tls_client_key_file.is_empty();
        Settings {
            server: Identity {
                cert_file: &self.tls_cert_file,
                key_file: &self.tls_key_file,
                passphrase: self.tls_key_file_pass.expose(),
            },
            client: has_client.then(|| Identity {
                cert_file: &self.tls_client_cert_file,
                key_file: &self.tls_client_key_file,
                passphrase: self.tls_client_key_file_pass.expose(),
            }),
            ca_file: &self.tls_ca_cert_file,
            ca_dir: &self.tls_ca_cert_dir,
            client_auth: match self.tls_auth_clients {
                TlsAuthClients::No => ClientAuth::Off,
                TlsAuthClients::Optional => ClientAuth::Optional,
                TlsAuthClients::Yes => ClientAuth::Required,
            },
            protocols: &self.tls_protocols,
            ciphers: &self.tls_ciphers,
            ciphersuites: &self.tls_ciphersuites,
            peer_names: &self.tls_expected_peer_name,
            prefer_server_ciphers: self.tls_prefer_server_ciphers,
            sessions: self.tls_session_caching.then_some(Sessions {
                cache_size: self.tls_session_cache_size as usize,
                timeout_s: self.tls_session_cache_timeout,
            }),
        }
    }

    /// Returns the TLS context for the links of a replica or a Sentinel, if they use TLS.
    pub fn replication_tls(&self) -> Option<Context> {
        self.tls.clone().filter(|_| self.tls_replication)
    }

    /// Returns the TLS context for the cluster bus and MIGRATE, if they use TLS.
    pub fn cluster_tls(&self) -> Option<Context> {
        self.tls.clone().filter(|_| self.tls_cluster)
    }

    /// Returns the port at which the other members of a replication group reach this node.
    pub fn replication_port(&self) -> u16 {
        if self.tls_replication && self.tls_port != 0 { self.tls_port } else { self.port }
    }

    /// Returns `port`, or `tls-port` if that is the only port.
    pub fn main_port(&self) -> u16 {
        if self.port == 0 { self.tls_port } else { self.port }
    }

    /// Iterates over the enabled ports among `port` and `tls-port`, with their names in INFO and the log.
    pub fn ports(&self) -> impl Iterator<Item = (&'static str, u16)> {
        [("tcp", self.port), ("tls", self.tls_port)].into_iter().filter(|(_, port)| *port != 0)
    }

    /// Returns whether the per-shard ports (`core-endpoints`) use TLS. They use TLS if `tls-cluster` is set. They also
    /// use TLS if `port` is 0 and TLS is or was configured, so removing the TLS settings does not silently switch them
    /// to plaintext.
    pub fn has_tls_core_endpoints(&self) -> bool {
        let knows_tls = self.tls_port != 0 || !self.tls_cert_file.is_empty() || self.had_tls_core_endpoints;
        self.tls_cluster || (self.port == 0 && knows_tls)
    }
}
