//! The log's formats, and its way to the system logger. The expected lines are those of Valkey 9.1.

use std::os::unix::net::UnixDatagram;
use std::process::Command;

use crate::common::server::TempDir;
use crate::common::{Launch, Server, WAIT_TIMEOUT, ok, pong, skip, wait_until};

/// Makes the node log a warning that contains `text`, and returns the last line of the log.
fn log_warning(server: &Server, text: &str) -> String {
    assert_eq!(server.conn().argv(&["DEBUG", "LOG", text]), ok());
    server.log().lines().rfind(|line| line.contains("DEBUG LOG")).unwrap().to_owned()
}

/// Replaces each digit with 0.
fn shape(text: &str) -> String {
    text.replace(|character: char| character.is_ascii_digit(), "0")
}

#[test]
fn lines_have_the_configured_format() {
    let args = ["--log-format", "json", "--log-timestamp-format", "iso8601", "--enable-debug-command", "yes"];
    let server = Launch::basalt().through(&["env", "TZ=XYZ+3:30"]).args(&args).start();
    let (pid, text) = (server.pid(), "a \"b\"\nc\\");
    let line: serde_json::Value = serde_json::from_str(&log_warning(&server, text)).unwrap();
    let time = line["timestamp"].as_str().unwrap();
    assert!(shape(time) == "0000-00-00T00:00:00.000-00:00" && time.ends_with("-03:30"), "{time}");
    let message = format!("DEBUG LOG: {text}");
    let expected =
        serde_json::json!({"pid": pid, "role": "primary", "timestamp": time, "level": "warning", "message": message});
    assert_eq!(line, expected);
    wait_until("it is ready", || server.log().contains("Ready to accept"));
    assert!(server.log().lines().all(|line| line.starts_with("{\"pid\":")), "{}", server.log());

    server.conn().ok("CONFIG SET log-format logfmt log-timestamp-format milliseconds");
    let expected =
        format!(r#"pid={pid} role=primary timestamp="1795217950983" level=warning message="DEBUG LOG: a 'b' c\ ""#);
    assert_eq!(shape(&log_warning(&server, text)), shape(&expected));
    server.conn().ok("CONFIG SET log-format legacy");
    assert_eq!(shape(&log_warning(&server, "x")), shape(&format!("{pid}:M 1795217950983 # DEBUG LOG: x")));
}

/// The node runs in a mount namespace of its own, in which /dev/log leads to the test's socket.
#[test]
fn a_system_logger_gets_the_log_and_cannot_stall_the_node() {
    let probe = Command::new("unshare").args(["-rm", "mount", "-t", "tmpfs", "none", "/dev"]).output();
    if !probe.is_ok_and(|output| output.status.success()) {
        return skip("unshare cannot create a mount namespace");
    }
    let folder = TempDir::new();
    let path = folder.path().join("log");
    let logger = UnixDatagram::bind(&path).unwrap();
    logger.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    let receive = |wanted: &str| loop {
        let mut buffer = [0; 9000];
        let length = logger.recv(&mut buffer).unwrap();
        let message = String::from_utf8_lossy(&buffer[..length]).into_owned();
        if message.contains(wanted) {
            break message;
        }
    };
    let script = r#"mount -t tmpfs none /dev && ln -s "$0" /dev/log && exec "$@""#;
    let start = || {
        Launch::basalt()
            .through(&["unshare", "-rm", "sh", "-c", script, path.to_str().unwrap()])
            .args(&["--syslog-enabled", "yes", "--syslog-ident", "cache", "--syslog-facility", "local3"])
            .args(&["--enable-debug-command", "yes"])
            .start()
    };
    let mut server = start();
    let message = receive("Server initialized");
    let tail = format!(" cache[{}]: Server initialized", server.pid());
    assert!(message.starts_with("<157>") && message.ends_with(&tail), "{message}");
    assert_eq!(message.len(), "<157>Nov  2 00:39:10".len() + tail.len());

    // These are more messages than the socket and the node's queue hold together.
    let mut conn = server.conn();
    (0..2500).for_each(|number| drop(conn.ok(&format!("DEBUG LOG {number}"))));
    assert_eq!(conn.cmd("PING"), pong());
    assert!(server.log().contains("DEBUG LOG: 2499"), "the ordinary log is complete");
    assert!(receive("log messages were dropped").starts_with("<156>"));
    receive("DEBUG LOG: 1000");

    std::thread::scope(|scope| {
        scope.spawn(|| receive("bye bye"));
        assert!(server.stop().success());
    });

    // A crash report reaches the logger. If that stops reading, the ordinary log still gets all of it.
    let mut server = start();
    receive("Ready to accept");
    server.conn().send(&["DEBUG", "PANIC"]).unwrap();
    server.wait_for_end();
    assert!(receive("crashed by signal SIGABRT").starts_with("<156>"));
    assert!(server.log().contains("BUG REPORT END"));
}
