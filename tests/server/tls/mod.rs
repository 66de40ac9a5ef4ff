//! TLS. Certificates are made with the `openssl` command, whose `s_client` is also the client of most tests.
//!
//! A server here has its plain port, through which a test configures it, and TLS on the next one.

mod clients;
mod groups;
mod hostile;

use std::fs;
use std::io::Write;
use std::process::Stdio;

use crate::common::tls::{ALICE, LEAF, NEW_KEY, Pki};
use crate::common::{Conn, Launch, Server, pong, wait_until};

const VERSIONS: [&str; 2] = ["-tls1_2", "-tls1_3"];
const DRIVERS: [&str; 2] = ["auto", "epoll"];

impl Pki {
    fn launch(&self, launch: Launch, lines: &str) -> Launch {
        let port = crate::common::free_port();
        launch.port(port).config("tls.conf", &(self.directives(port + 1) + lines))
    }

    fn basalt(&self, args: &[&str]) -> Server {
        self.launch(Launch::basalt(), "shards 2").args(args).start()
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

#[track_caller]
fn wait_for_log(server: &Server, text: &str) {
    wait_until(&format!("the log says: {text}"), || server.log().contains(text));
}
