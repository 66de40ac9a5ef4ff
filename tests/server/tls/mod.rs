//! TLS. Certificates are made with the `openssl` command, whose `s_client` is also the client of most tests.
//!
//! A server here has its plain port, through which a test configures it, and TLS on the next one.

mod clients;
mod groups;
mod hostile;

use std::fs;
use std::io::Write;
use std::ops::{Deref, DerefMut};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Child, Command, Stdio};

use crate::common::server::TempDir;
use crate::common::{Conn, Launch, Server, pong, wait_until};

const NEW_KEY: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
/// Options of `openssl x509` for a certificate of version 3.
const LEAF: &str = "-extfile leaf.ext";
/// Options of `openssl s_client`.
const ALICE: &str = "-cert alice.crt -key alice.key";
const VERSIONS: [&str; 2] = ["-tls1_2", "-tls1_3"];
const DRIVERS: [&str; 2] = ["auto", "epoll"];

/// A directory with the authority `ca` and its certificates `server` and `alice`.
struct Pki(TempDir);

impl Pki {
    fn new() -> Pki {
        let pki = Pki(TempDir::new());
        let extensions = "basicConstraints=CA:FALSE\nsubjectAltName=DNS:localhost,URI:spiffe://test/app\n";
        fs::write(pki.path("leaf.ext"), extensions).unwrap();
        pki.authority("ca");
        pki.issue("server", "ca", &format!("{LEAF} -days 2 -set_serial 0xA1"));
        pki.issue("alice", "ca", LEAF);
        pki
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    fn command(&self, line: &str) -> Command {
        let mut words = line.split_whitespace();
        let mut command = Command::new(words.next().unwrap());
        command.args(words).current_dir(self.0.path());
        command
    }

    #[track_caller]
    fn run(&self, line: &str) -> String {
        let output = self.command(line).output().expect(line);
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Creates a certificate authority. All have the same subject, so only their signatures distinguish them.
    fn authority(&self, name: &str) {
        self.run(&format!("openssl req -x509 {NEW_KEY} -subj /CN=authority -keyout {name}.key -out {name}.crt"));
    }

    fn issue(&self, name: &str, by: &str, options: &str) {
        self.run(&format!("openssl req {NEW_KEY} -subj /O=test/CN={name} -keyout {name}.key -out request"));
        self.run(&format!(
            "openssl x509 -req -in request -CA {by}.crt -CAkey {by}.key -CAcreateserial -out {name}.crt {options}"
        ));
    }

    fn directives(&self, tls_port: u16) -> String {
        let [cert, key, ca] = ["server.crt", "server.key", "ca.crt"].map(|name| self.path(name));
        format!(
            "tls-port {tls_port}\ntls-cert-file {cert}\ntls-key-file {key}\ntls-ca-cert-file {ca}\ntls-replication yes\n"
        )
    }

    fn launch(&self, launch: Launch, lines: &str) -> Launch {
        let port = crate::common::free_port();
        launch.port(port).config("tls.conf", &(self.directives(port + 1) + lines))
    }

    fn basalt(&self, args: &[&str]) -> Server {
        self.launch(Launch::basalt(), "shards 2").args(args).start()
    }

    fn s_client(&self, port: u16, options: &str) -> Command {
        self.command(&format!(
            "openssl s_client -connect 127.0.0.1:{port} -CAfile ca.crt -verify_return_error {options}"
        ))
    }

    fn connect(&self, port: u16, options: &str) -> Client {
        let (ours, theirs) = UnixStream::pair().unwrap();
        let mut command = self.s_client(port, options);
        command.arg("-quiet").stdin(OwnedFd::from(theirs.try_clone().unwrap())).stdout(OwnedFd::from(theirs));
        Client { process: command.stderr(Stdio::null()).spawn().unwrap(), conn: Conn::over_unix(ours).unwrap() }
    }

    fn is_served(&self, server: &Server, options: &str) -> bool {
        let mut client = self.connect(server.port + 1, options);
        client.send(&["PING"]).is_ok() && client.read().is_ok_and(|reply| reply == pong())
    }

    /// Returns the output of `s_client` for `input`, which must make the server close the connection.
    fn transcript(&self, server: &Server, options: &str, input: &str) -> String {
        let log = fs::File::create(self.path("transcript")).unwrap();
        let mut command = self.s_client(server.port + 1, &format!("{ALICE} {options}"));
        let mut process = command.stdin(Stdio::piped()).stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap();
        // It may have been refused already.
        let _ = process.stdin.as_ref().unwrap().write_all(input.as_bytes());
        wait_until("s_client ends", || process.try_wait().unwrap().is_some());
        fs::read_to_string(self.path("transcript")).unwrap()
    }

    #[track_caller]
    fn assert_handshake(&self, server: &Server, options: &str, expected: &str) {
        let transcript = self.transcript(server, options, "quit\r\n");
        assert!(transcript.contains(expected), "{options}: no '{expected}' in\n{transcript}");
    }
}

/// A connection through `openssl s_client`.
struct Client {
    process: Child,
    conn: Conn,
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

#[track_caller]
fn wait_for_log(server: &Server, text: &str) {
    wait_until(&format!("the log says: {text}"), || server.log().contains(text));
}
