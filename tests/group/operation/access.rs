//! Who may take part in a group: passwords, users, TLS, and the limits of the links between members.

use super::writers::Writers;
use super::{crash_primary, on_primary, prepare, start, start_all, wait_for_problem};
use crate::common::server::TempDir;
use crate::common::{Conn, wait_until};
use crate::group::support::{Group, Member};
use basalt::control::group::{MAX_BUFFER_BYTES, MAX_INCOMING};
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

fn link_request(member: &Member) -> String {
    format!("REPLCONF group-link g to {}", member.address)
}

#[track_caller]
fn assert_survives_a_crash(group: &mut Group) {
    on_primary(group, "SET key 1");
    crash_primary(group);
    assert_eq!(on_primary(group, "GET key").text(), "1");
}

#[test]
fn a_missing_or_wrong_password_is_explained_and_can_be_corrected() {
    let mut group = prepare(&[("requirepass", "right")]);
    group[1].configure("masterauth", "wrong");
    start_all(&mut group);
    wait_for_problem(&group[0], "NOAUTH");
    wait_for_problem(&group[1], "WRONGPASS");
    for member in group.current() {
        group[member].set("masterauth", "right");
        group[member].configure("masterauth", "right");
    }
    assert_survives_a_crash(&mut group);
}

#[test]
fn the_rights_of_a_replica_are_enough_and_necessary() {
    let user = ("user", "member on >secret +psync +replconf +ping");
    let mut group = start(&[("requirepass", "admin"), user, ("masteruser", "member"), ("masterauth", "secret")]);
    let primary = &group[group.primary()];
    primary.conn().ok("ACL SETUSER shop on >secret ~* +@all -@admin");
    let (mut anonymous, mut shop) = (Conn::open(primary.port), Conn::open(primary.port));
    shop.ok("AUTH shop secret");
    let link = link_request(primary);
    for line in [&link, "REPLCONF group-member 0:1", "REPLCONF group-ack 1", "PSYNC ? -1", "GROUP FORM", "FAILOVER"] {
        assert!(anonymous.cmd(line).text().starts_with("NOAUTH"), "{line}");
        assert!(shop.cmd(line).text().starts_with("NOPERM"), "{line}");
    }
    assert_survives_a_crash(&mut group);
}

#[test]
fn members_that_cannot_replicate_say_so() {
    let mut group = prepare(&[("rename-command", "PSYNC \"\"")]);
    start_all(&mut group);
    wait_for_problem(&group[0], "does not follow the new primary");
    wait_until("a log names the cause", || {
        (0..3).any(|member| group[member].log().contains("unknown command 'PSYNC'"))
    });
}

/// Creates the authority `NAME-ca.crt`, and `NAME.crt` with `NAME.key`.
pub(crate) fn issue(folder: &Path, name: &str) {
    let authority = format!("-subj /CN={name}-ca -keyout ca.key -out {name}-ca.crt");
    let leaf = format!(
        "-subj /CN=node -CA {name}-ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE -keyout {name}.key -out {name}.crt"
    );
    for options in [authority, leaf] {
        let line = format!("req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes {options}");
        let output = Command::new("openssl").args(line.split(' ')).current_dir(folder).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
}

/// Starts a group whose links use TLS, with certificates that it creates in `folder`.
pub(super) fn start_with_tls(folder: &Path) -> Group {
    issue(folder, "node");
    let [cert, key, ca] = ["node.crt", "node.key", "node-ca.crt"].map(|name| folder.join(name).display().to_string());
    let files = [("tls-cert-file", &*cert), ("tls-key-file", &key), ("tls-ca-cert-file", &ca)];
    let mut group = prepare(&[&files[..], &[("tls-replication", "yes")]].concat());
    for member in group.current() {
        let tls_port = group[member].spare_port;
        group[member].configure("tls-port", &tls_port.to_string());
        group[member].address = format!("127.0.0.1:{tls_port}");
    }
    group.configure_group_lines();
    group.started()
}

#[test]
fn members_use_tls_and_change_their_authority_by_the_manual() {
    let folder = TempDir::new();
    let mut group = start_with_tls(folder.path());
    assert_survives_a_crash(&mut group);
    issue(folder.path(), "new");
    let read = |name: &str| fs::read(folder.path().join(name)).unwrap();
    let steps = [
        vec![("node-ca.crt", [read("node-ca.crt"), read("new-ca.crt")].concat())],
        vec![("node.crt", read("new.crt")), ("node.key", read("new.key"))],
        vec![("node-ca.crt", read("new-ca.crt"))],
    ];
    for files in steps {
        files.iter().for_each(|(name, content)| fs::write(folder.path().join(name), content).unwrap());
        // The restarted member has taken the step, and the others have not.
        assert_survives_a_crash(&mut group);
        group.set_on_all("tls-replication", "yes");
    }
    assert_survives_a_crash(&mut group);
}

#[test]
fn links_beyond_the_limits_are_closed_and_the_group_continues() {
    let group = start(&[]);
    let writers = Writers::on(&group);
    let member = &group[group.others(group.primary())[0]];
    let open = || {
        let mut conn = member.conn();
        conn.ok(&link_request(member));
        conn
    };
    for input in [b"no message\n".to_vec(), vec![b'x'; MAX_BUFFER_BYTES + 1]] {
        let mut conn = open();
        conn.send_raw(&input).unwrap();
        assert!(conn.closed());
    }
    let mut links: Vec<Conn> = (0..2 * MAX_INCOMING).map(|_| open()).collect();
    // A link that was displaced is closed by now. One that is only silent would be closed after three timeouts.
    links[0].set_timeout(Duration::from_secs(5));
    assert!(links[0].closed());
    group.settle();
    writers.assert_nothing_lost(&group);
}
