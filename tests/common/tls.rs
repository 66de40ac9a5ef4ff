//! Certificates and a TLS client, both from the `openssl` command.

use std::fs;
use std::ops::{Deref, DerefMut};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ClientConnection, RootCertStore, SupportedProtocolVersion};

use super::Conn;
use super::server::TempDir;

pub(crate) const NEW_KEY: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
/// Options of `openssl x509` for a certificate of version 3.
pub(crate) const LEAF: &str = "-extfile leaf.ext";
/// Options of `openssl s_client`.
pub(crate) const ALICE: &str = "-cert alice.crt -key alice.key";

/// A directory with the authority `ca` and its certificates `server` and `alice`.
pub(crate) struct Pki(pub TempDir);

impl Pki {
    pub(crate) fn new() -> Pki {
        let pki = Pki(TempDir::new());
        let extensions = "basicConstraints=CA:FALSE\nsubjectAltName=DNS:localhost,URI:spiffe://test/app\n";
        fs::write(pki.path("leaf.ext"), extensions).unwrap();
        pki.authority("ca");
        pki.issue("server", "ca", &format!("{LEAF} -days 2 -set_serial 0xA1"));
        pki.issue("alice", "ca", LEAF);
        pki
    }

    pub(crate) fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    pub(crate) fn command(&self, line: &str) -> Command {
        let mut words = line.split_whitespace();
        let mut command = Command::new(words.next().unwrap());
        command.args(words).current_dir(self.0.path());
        command
    }

    #[track_caller]
    pub(crate) fn run(&self, line: &str) -> String {
        let output = self.command(line).output().expect(line);
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Creates a certificate authority. All have the same subject, so only their signatures distinguish them.
    pub(crate) fn authority(&self, name: &str) {
        self.run(&format!("openssl req -x509 {NEW_KEY} -subj /CN=authority -keyout {name}.key -out {name}.crt"));
    }

    pub(crate) fn issue(&self, name: &str, by: &str, options: &str) {
        self.run(&format!("openssl req {NEW_KEY} -subj /O=test/CN={name} -keyout {name}.key -out request"));
        self.run(&format!(
            "openssl x509 -req -in request -CA {by}.crt -CAkey {by}.key -CAcreateserial -out {name}.crt {options}"
        ));
    }

    pub(crate) fn directives(&self, tls_port: u16) -> String {
        let [cert, key, ca] = ["server.crt", "server.key", "ca.crt"].map(|name| self.path(name));
        format!(
            "tls-port {tls_port}\ntls-cert-file {cert}\ntls-key-file {key}\ntls-ca-cert-file {ca}\ntls-replication yes\n"
        )
    }

    pub(crate) fn s_client(&self, port: u16, options: &str) -> Command {
        self.command(&format!(
            "openssl s_client -connect 127.0.0.1:{port} -CAfile ca.crt -verify_return_error {options}"
        ))
    }

    pub(crate) fn connect(&self, port: u16, options: &str) -> Client {
        let (ours, theirs) = UnixStream::pair().unwrap();
        let mut command = self.s_client(port, options);
        command.arg("-quiet").stdin(OwnedFd::from(theirs.try_clone().unwrap())).stdout(OwnedFd::from(theirs));
        Client { process: command.stderr(Stdio::null()).spawn().unwrap(), conn: Conn::over_unix(ours).unwrap() }
    }
}

/// A connection through `openssl s_client`.
pub(crate) struct Client {
    pub process: Child,
    pub conn: Conn,
}

impl Deref for Client {
    type Target = Conn;

    fn deref(&self) -> &Conn {
        &self.conn
    }
}

impl DerefMut for Client {
    fn deref_mut(&mut self) -> &mut Conn {
        &mut self.conn
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// A client whose records a test can change, and whose key need not be that of its certificate.
pub(crate) fn raw_client(
    pki: &Pki,
    cert: &str,
    key: &str,
    version: &'static SupportedProtocolVersion,
) -> ClientConnection {
    let certificate = |name| CertificateDer::from_pem_file(pki.path(&format!("{name}.crt"))).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(certificate("ca")).unwrap();
    let key = PrivateKeyDer::from_pem_file(pki.path(&format!("{key}.key"))).unwrap();
    let key = CertifiedKey::new(vec![certificate(cert)], rustls::crypto::ring::sign::any_supported_type(&key).unwrap());
    #[allow(deprecated, reason = "ring is the only provider that is built")]
    let config = ClientConfig::builder_with_protocol_versions(&[version])
        .with_root_certificates(roots)
        .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key)));
    ClientConnection::new(Arc::new(config), "localhost".try_into().unwrap()).unwrap()
}
