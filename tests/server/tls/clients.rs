//! TLS client connections and the TLS directives.

use super::*;
use crate::common::server::exchange;
use crate::common::{Rng, conn, free_port, info_field, info_number, ok};
use crate::server::connection_moves::{run_pipelines, while_shuffling};

#[test]
fn large_values_and_slow_readers_are_served_by_both_drivers() {
    let (pki, value) = (Pki::new(), Rng::new(1).bytes(2_000_001));
    for driver in DRIVERS {
        let server = pki.basalt(&["--io-driver", driver]);
        let cli = format!("redis-cli --tls --cacert ca.crt --cert alice.crt --key alice.key -p {}", server.port + 1);
        for version in VERSIONS {
            let mut client = pki.connect(server.port + 1, &format!("{ALICE} {version}"));
            assert_eq!(client.argv(&[b"SET".as_slice(), b"big", &value]), ok());
            // More than the sockets hold, and not read until another client has been served.
            client.send_raw(&[conn::encode(&["GET", "big"]).repeat(8), b"PING\r\n".repeat(1000)].concat()).unwrap();
            assert_eq!(pki.run(&format!("{cli} STRLEN big")).trim(), "2000001");
            assert!((0..8).all(|_| client.read().unwrap().bytes() == value));
            assert!((0..1000).all(|_| client.read().unwrap() == pong()));
            client.ok("QUIT");
            assert!(client.closed());
        }
    }
}

#[test]
fn sessions_are_resumed_as_configured() {
    let pki = Pki::new();
    let server = pki.basalt(&[]);
    let kinds = ["-tls1_3", "-tls1_2", "-tls1_2 -no_ticket"];
    let settings = [
        ("cache-size 1", "Reused, TLS"),
        ("caching no", "New, TLS"),
        ("caching yes tls-session-cache-timeout 0", "New, TLS"),
    ];
    for (setting, expected) in settings {
        server.conn().ok(&format!("CONFIG SET tls-session-{setting}"));
        for (file, kind) in kinds.iter().enumerate() {
            pki.assert_handshake(&server, &format!("{kind} -sess_out {file}"), "New, TLS");
            pki.assert_handshake(&server, &format!("{kind} -sess_in {file}"), expected);
        }
    }
}

#[test]
fn protocols_and_ciphers_are_chosen_as_configured() {
    let pki = Pki::new();
    let server = pki.basalt(&["--tls-ciphers", "AES128:HIGH:!CHACHA20:!aNULL"]);
    pki.assert_handshake(&server, "-groups P-384:X25519", "Temp Key: X25519");
    pki.assert_handshake(&server, "-tls1_2 -cipher AES256:AES128", "ECDSA-AES256-GCM");
    pki.assert_handshake(&server, "-tls1_2 -cipher CHACHA20", "alert handshake failure");
    server.conn().ok("CONFIG SET tls-prefer-server-ciphers yes");
    pki.assert_handshake(&server, "-tls1_2 -cipher AES256:AES128", "ECDSA-AES128-GCM");
    server.conn().ok("CONFIG SET tls-protocols TLSv1.3 tls-ciphersuites TLS_CHACHA20_POLY1305_SHA256");
    pki.assert_handshake(&server, "", "TLS_CHACHA20_POLY1305_SHA256");
    pki.assert_handshake(&server, "-tls1_2", "alert protocol version");
}

#[test]
fn unsupported_settings_are_refused_with_the_reason() {
    let pki = Pki::new();
    pki.run("openssl pkcs8 -topk8 -v2 aes256 -in server.key -out aes.key -passout pass:right");
    pki.run("openssl pkcs8 -topk8 -v2 des3 -in server.key -out des.key -passout pass:right");
    pki.run("truncate -s 5M large");
    pki.run("mkfifo pipe");
    let server = pki.basalt(&["--dir", &pki.path("")]);
    for (setting, reason) in [
        ("tls-protocols TLSv1.1", "only TLSv1.2 and TLSv1.3"),
        ("tls-ciphers AES128-SHA256", "none of the supported ciphers"),
        ("tls-cert-file missing", "No such file"),
        ("tls-cert-file large", "larger than"),
        ("tls-cert-file pipe", "not a regular file"),
        ("tls-key-file alice.key", "not the key of"),
        ("tls-key-file aes.key tls-key-file-pass wrong", "passphrase is missing or wrong"),
        ("tls-key-file des.key", "convert it with"),
        ("tls-ca-cert-dir .", "openssl rehash"),
    ] {
        let reply = server.conn().cmd(&format!("CONFIG SET {setting}")).text();
        assert!(reply.contains("Unable to update TLS configuration"), "{setting}: {reply}");
        wait_for_log(&server, reason);
    }
    server.conn().ok("CONFIG SET tls-key-file aes.key tls-key-file-pass right");
    assert!(pki.is_served(&server, ALICE));
    let (status, log) = pki.launch(Launch::basalt(), "tls-ca-cert-file \"\"").run();
    assert!(!status.success() && log.contains("need 'tls-ca-cert-file'"), "{log}");
}

#[test]
fn changed_files_are_reloaded_and_connections_stay() {
    let pki = Pki::new();
    let server = pki.basalt(&[]);
    let mut client = pki.connect(server.port + 1, ALICE);
    let serial = |client: &mut Conn| info_field(client, "tls_server_cert_serial").unwrap();
    assert_eq!(serial(&mut client), "A1");
    assert!((86_400..=2 * 86_400).contains(&info_number(&mut client, "tls_server_cert_expires_in_seconds")));
    pki.issue("server", "ca", "-set_serial 2");
    client.ok(&format!("CONFIG SET tls-cert-file {}", pki.path("server.crt")));
    assert_eq!(serial(&mut client), "02");

    client.ok("CONFIG SET tls-auto-reload-interval 1");
    pki.issue("renewed", "ca", "-set_serial 3");
    pki.run("mv renewed.crt server.crt");
    wait_for_log(&server, "certificates in use are kept");
    assert!(pki.is_served(&server, ALICE));
    pki.run("mv renewed.key server.key");
    wait_for_log(&server, "certificates reloaded");
    assert_eq!(serial(&mut client), "03");
    pki.assert_handshake(&server, "", "renewed");
}

#[test]
fn a_node_without_a_plain_port_has_no_plain_core_endpoints() {
    let (pki, base) = (Pki::new(), free_port());
    let server = pki.basalt(&["--core-endpoints", "yes", "--core-port-base", &base.to_string()]);
    Conn::open(base).ok(&format!("CONFIG SET port 0 tls-port {}", server.port));
    for port in [server.port, base, base + 1] {
        assert_eq!(pki.connect(port, ALICE).cmd("PING"), pong());
    }
    let mut admin = pki.connect(base, ALICE);
    admin.ok("CONFIG SET tls-port 0");
    assert_eq!(exchange(base, b"QUIT\r\n"), b"");
    assert!(!admin.argv(&["CONFIG", "SET", "tls-replication", "no", "tls-cert-file", ""]).is_error());
    assert_eq!(exchange(base, b"QUIT\r\n"), b"");
}

#[test]
fn a_certificate_logs_its_user_in() {
    let pki = Pki::new();
    let server = pki.basalt(&[]);
    let user = |options: &str| pki.connect(server.port + 1, &format!("{ALICE} {options}")).cmd("ACL WHOAMI").text();
    let mut admin = server.conn();
    admin.ok("ACL SETUSER alice on +@all");
    admin.ok("ACL SETUSER spiffe://test/app on +@all");
    assert_eq!(user(""), "default");
    admin.ok("CONFIG SET tls-auth-clients-user URI");
    assert_eq!(user(""), "spiffe://test/app");
    admin.ok("CONFIG SET tls-auth-clients-user CN requirepass secret");
    assert_eq!([user("-sess_out session"), user("-sess_in session")], ["alice", "alice"]);
    admin.ok("ACL SETUSER alice off");
    assert!(user("").starts_with("NOAUTH"));
}

#[test]
fn unusual_certificates_are_accepted() {
    const UUID_OID: &str = "2.25.329800735698586629295641978511506172918";
    let pki = Pki::new();
    let extensions = format!("basicConstraints=CA:TRUE,pathlen:2147483647\n{UUID_OID}=ASN1:NULL\n");
    fs::write(pki.path("odd.ext"), extensions).unwrap();
    pki.run(&format!("openssl req {NEW_KEY} -subj /CN=odd -keyout odd.key -out request"));
    pki.run("openssl x509 -req -in request -signkey odd.key -extfile odd.ext -out odd.crt");
    fs::write(pki.path("teletex.cnf"), "[req]\nstring_mask=MASK:4\ndistinguished_name=dn\n[dn]\n").unwrap();
    pki.run(&format!("openssl req {NEW_KEY} -config teletex.cnf -subj /CN=bob -keyout bob.key -out request"));
    let server = pki.basalt(&["--dir", &pki.path(""), "--tls-ca-cert-file", &pki.path("odd.crt")]);
    let mut admin = server.conn();
    admin.ok("ACL SETUSER bob on +@all");
    admin.ok("CONFIG SET tls-auth-clients-user CN");
    let long = "7A".repeat(30);
    for (serial, shown) in [(format!("0x{long}"), long.as_str()), ("-2".to_owned(), "FE")] {
        pki.run(&format!("openssl x509 -req -in request -CA odd.crt -CAkey odd.key -set_serial {serial} -out bob.crt"));
        assert_eq!(pki.connect(server.port + 1, "-cert bob.crt -key bob.key").cmd("ACL WHOAMI").text(), "bob");
        admin.ok("CONFIG SET tls-client-cert-file bob.crt tls-client-key-file bob.key");
        assert_eq!(info_field(&mut admin, "tls_client_cert_serial").unwrap(), shown);
    }
}

#[test]
fn keys_are_decrypted_with_every_supported_cipher_and_hash() {
    let pki = Pki::new();
    let server = pki.basalt(&["--dir", &pki.path("")]);
    for (cipher, hash) in [("aes128", "SHA1"), ("aes192", "SHA256"), ("aes256", "SHA384"), ("aes256", "SHA512")] {
        let options = format!("-v2 {cipher} -v2prf hmacWith{hash} -passout pass:right");
        pki.run(&format!("openssl pkcs8 -topk8 {options} -in server.key -out {hash}.key"));
        server.conn().ok(&format!("CONFIG SET tls-key-file {hash}.key tls-key-file-pass right"));
    }
}

#[test]
fn the_healthcheck_speaks_tls() {
    let (pki, foreign) = (Pki::new(), Pki::new());
    let server = pki.basalt(&[]);
    let check = |trusted: &Pki, more: &str| {
        crate::server::health::check(server.port + 1, &format!("--tls --cacert {} {more}", trusted.path("ca.crt")))
    };
    let identity = format!("--cert {} --key {}", pki.path("alice.crt"), pki.path("alice.key"));
    assert_eq!(check(&pki, &identity), Ok(()));
    let by_url = format!("-u rediss://127.0.0.1 --cacert {} {identity}", pki.path("ca.crt"));
    assert_eq!(crate::server::health::check(server.port + 1, &by_url), Ok(()));
    assert!(check(&pki, "").is_err() && check(&foreign, &identity).is_err());
}

#[test]
fn https_follows_the_certificate_settings_of_the_node() {
    let pki = Pki::new();
    let port = crate::common::free_port();
    let server = pki.basalt(&["--metrics-port", &port.to_string(), "--metrics-tls", "yes"]);
    let request = b"GET /metrics HTTP/1.1\r\n\r\n";
    let is_served = |options| {
        let mut client = pki.connect(port, options);
        client.send_raw(request).is_ok() && client.read_to_end().is_ok_and(|bytes| bytes.starts_with(b"HTTP/1.1 200"))
    };
    assert!(is_served(ALICE) && !is_served(""));
    assert!(!crate::common::server::exchange(port, request).starts_with(b"HTTP"));
    server.conn().ok("CONFIG SET tls-auth-clients no");
    assert!(is_served(""));
}

#[test]
fn without_a_port_the_console_needs_a_client_certificate() {
    let pki = Pki::new();
    let port = crate::common::free_port();
    let server = pki.basalt(&["--metrics-port", &port.to_string(), "--metrics-tls", "yes", "--metrics-console", "yes"]);
    let mut conn = server.conn();
    conn.ok("CONFIG SET port 0");
    for (setting, options, status) in [("yes", ALICE, 200), ("optional", "", 401), ("no", "", 401)] {
        conn.ok(&format!("CONFIG SET tls-auth-clients {setting}"));
        let mut client = pki.connect(port, options);
        client.send_raw(b"GET /console.json HTTP/1.1\r\n\r\n").unwrap();
        assert!(client.read_to_end().unwrap().starts_with(format!("HTTP/1.1 {status}").as_bytes()), "{setting}");
    }
}

#[test]
fn connections_move_between_shards() {
    let pki = Pki::new();
    for (driver, version) in DRIVERS.into_iter().zip(VERSIONS) {
        let server = pki.basalt(&["--io-driver", driver, "--enable-debug-command", "yes"]);
        while_shuffling(&server, || {
            run_pipelines(&mut pki.connect(server.port + 1, &format!("{ALICE} {version}")), "tls")
        });
    }
}

#[test]
fn a_client_beyond_maxclients_gets_the_error_after_its_handshake() {
    let pki = Pki::new();
    for driver in DRIVERS {
        let server = pki.basalt(&["--io-driver", driver]);
        let mut admin = server.conn();
        admin.ok("CONFIG SET maxclients 1");
        let mut silent = Conn::open(server.port + 1);
        for version in VERSIONS {
            let mut client = pki.connect(server.port + 1, &format!("{ALICE} {version}"));
            assert_eq!(client.read().unwrap().text(), "ERR max number of clients reached");
        }
        assert!(silent.closed());
        assert_eq!(info_number(&mut admin, "rejected_connections"), 3);
    }
}

#[test]
fn a_tls12_client_is_closed_between_commands_before_its_record_limit() {
    if !crate::common::is_test_build() {
        return crate::common::skip("needs the test build to lower the limit");
    }
    let pki = Pki::new();
    let server =
        pki.launch(Launch::basalt(), "shards 2").through(&["env", "BASALT_SWARM=MAX_TLS12_RECORDS=20"]).start();
    let connect = |options| pki.connect(server.port + 1, &format!("{ALICE} {options}"));
    let mut unlimited = ["-tls1_3", "-tls1_2 -cipher CHACHA20"].map(connect);
    unlimited.iter_mut().for_each(|client| (0..30).for_each(|_| assert_eq!(client.cmd("PING"), pong())));
    let mut client = connect("-tls1_2 -cipher AESGCM");
    let mut answered = 0;
    wait_until("the client is closed", || {
        _ = client.send_raw(&b"INCR count\r\n".repeat(50));
        let replies = (0..50).map_while(|_| client.read().ok()).count();
        answered += replies;
        replies < 50
    });
    assert!(answered >= 20);
    assert_eq!(server.conn().cmd("GET count").text(), answered.to_string());
    wait_for_log(&server, "its TLS 1.2 connection has sent as many records as its keys allow");
    unlimited.iter_mut().for_each(|client| assert_eq!(client.cmd("PING"), pong()));
}
