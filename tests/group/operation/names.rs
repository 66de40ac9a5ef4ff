//! Failovers and new links while the name service fails. A preloaded library stands in for that service.
#![cfg(not(feature = "system-allocator"))] // AddressSanitizer must be the first library

use std::fs;
use std::process::Command;

use super::prepare;
use crate::common::node::Info;
use crate::common::server::TempDir;
use crate::common::{Conn, Launch, wait_until};

/// Answers every name as the file `ANSWER` says, and asks no server.
const LIBRARY: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <netdb.h>
#include <string.h>
#include <fcntl.h>
#include <pthread.h>
#include <unistd.h>
// A new thread runs before its creator continues, as on a busy host.
int pthread_create(pthread_t *thread, const pthread_attr_t *attributes, void *(*run)(void *), void *argument) {
    char name[16] = {0};
    int result = ((__typeof__(&pthread_create))dlsym(RTLD_NEXT, "pthread_create"))(thread, attributes, run, argument);
    pthread_getname_np(pthread_self(), name, sizeof name);
    if (!strstr(name, "resolver")) usleep(5000);
    return result;
}
int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints, struct addrinfo **found) {
    for (;; usleep(20000)) {
        char answer[64] = {0};
        int file = open(ANSWER, O_RDONLY), length = read(file, answer, 63);
        close(file);
        if (length <= 0 || !strcmp(answer, "hang")) continue;
        if (!strcmp(answer, "fail")) return EAI_AGAIN;
        if (!strcmp(answer, "deny")) return EAI_NONAME;
        struct addrinfo numeric = {.ai_flags = AI_NUMERICHOST, .ai_socktype = SOCK_STREAM};
        return ((__typeof__(&getaddrinfo))dlsym(RTLD_NEXT, "getaddrinfo"))(answer, service, &numeric, found);
    }
}
"#;

struct NameService(TempDir);

impl NameService {
    fn new() -> NameService {
        let service = NameService(TempDir::new());
        fs::write(service.file("library.c"), LIBRARY).unwrap();
        let mut compiler = Command::new("cc");
        compiler.args(["-shared", "-fPIC", &format!("-DANSWER=\"{}\"", service.file("answer")), "-o"]);
        compiler.args([service.file("library.so"), service.file("library.c")]).arg("-ldl");
        assert!(compiler.status().unwrap().success());
        service.answer("127.0.0.1");
        service
    }

    fn file(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    fn answer(&self, answer: &str) {
        fs::write(self.file("answer"), answer).unwrap();
    }
}

#[test]
fn a_group_and_its_ports_fail_over_without_names() {
    let names = NameService::new();
    for fault in ["fail", "hang", "deny"] {
        names.answer("127.0.0.1");
        let mut group = prepare(&[]);
        for index in group.current() {
            let member = &mut group[index];
            member.address = format!("member-{index}.test:{}", member.port);
            member.set_env("LD_PRELOAD", &names.file("library.so"));
            member.configure("group-primary-port", &member.spare_port.to_string());
        }
        group.configure_group_lines();
        let mut group = group.started();
        let old = group.primary();
        names.answer(fault);
        group[old].kill();
        let new = group.primary();
        for member in group.others(old) {
            Conn::open(group[member].spare_port).ok("INCR writes");
            wait_until("the Sentinel port names the new primary", || {
                let mut conn = Conn::open(group[member].sentinel_port);
                let reply = conn.send(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "g"]).and_then(|()| conn.read());
                reply.is_ok_and(|reply| format!("{reply:?}").contains(&format!("member-{new}.test")))
            });
        }
        assert_eq!(group[new].conn().ok("GET writes").text(), "2", "{fault}");
    }
}

#[test]
fn a_replica_reconnects_without_names_and_follows_a_name_that_moves() {
    let names = NameService::new();
    let primary =
        Launch::basalt().args(&["--bind", "127.0.0.1", "127.0.0.2", "--repl-diskless-sync-delay", "0"]).start();
    let replica = Launch::basalt().through(&["env", &format!("LD_PRELOAD={}", names.file("library.so"))]).start();
    let wait_for_link = |address: &str| {
        wait_until(&format!("the replica is linked to {address}"), || {
            primary.conn().ok("CLIENT LIST TYPE replica").text().contains(&format!("laddr={address}:"))
                && Info::from(&mut replica.conn()).unwrap().link_up()
        });
    };
    replica.conn().ok(&format!("REPLICAOF primary.test {}", primary.port));
    wait_for_link("127.0.0.1");
    for fault in ["fail", "hang"] {
        names.answer(fault);
        assert_eq!(primary.conn().ok("CLIENT KILL TYPE replica").int(), 1);
        wait_for_link("127.0.0.1");
    }
    names.answer("127.0.0.2");
    wait_for_link("127.0.0.2");
}
