//! How a node logs in to another: the commands that open a link, and the verdict on their replies.
//!
//! A member sends `REPLCONF group-login` and AUTH if it has `masterauth`, and then its [`LinkRequest`], all at once.
//! Earlier releases refuse the first command, so a member ignores that refusal. `member.rs` has the receiving side.
//!
//! Knows nothing about sockets.

use super::member;
use crate::config::{Config, PrimaryAddress};
use crate::resp::{auth_command, write_command};

/// The number of last replies that must be `+OK`. If an earlier refusal matters, it also fails one of these.
const STRICT_REPLIES: usize = 2;

/// `masteruser` and `masterauth`.
#[derive(Clone, Debug)]
pub(crate) struct Credentials {
    /// Empty for the default user.
    pub user: Vec<u8>,
    pub password: Vec<u8>,
}

impl Credentials {
    pub(crate) fn of(config: &Config) -> Option<Credentials> {
        config.masterauth.is_set().then(|| Credentials {
            user: config.masteruser.as_encoded_bytes().to_vec(),
            password: config.masterauth.expose().to_vec(),
        })
    }

    /// Returns the AUTH command of a node outside a group.
    pub(crate) fn auth_command(&self) -> Vec<&[u8]> {
        auth_command(Some(self.user.as_slice()).filter(|user| !user.is_empty()), &self.password)
    }

    /// Returns `REPLCONF group-login`, and AUTH in a member's spelling.
    pub(crate) fn member_commands(&self) -> [Vec<&[u8]>; 2] {
        let mut auth = self.auth_command();
        auth[0] = member::AUTH;
        [vec![b"REPLCONF", b"group-login"], auth]
    }
}

/// What a member wants a link for. `shard/server/group.rs` receives these requests.
pub(crate) enum LinkRequest<'a> {
    /// Messages to the member of the own group that has this address.
    Group { to: &'a str },
    /// Messages to this node of a cluster of groups.
    Cluster { to: &'a str },
    /// The keys of a slot transfer.
    Copy { transfer: &'a str },
    /// A client of the primary port. The member first announces its `own` address as a replica does, which every
    /// release accepts.
    Client { from: &'a str, own: Option<PrimaryAddress> },
    /// The session of a client after a failover.
    Session([&'a str; 7]),
}

/// The state of a login after a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    Pending,
    Accepted,
    Refused,
}

/// A login that awaits its replies. The default awaits none.
#[derive(Default)]
pub(crate) struct Login {
    owed_replies: usize,
}

impl Login {
    /// Begins a member's login. Returns it with the bytes to send.
    pub(crate) fn as_member(config: &Config, request: LinkRequest<'_>) -> (Login, Vec<u8>) {
        let credentials = Credentials::of(config);
        let mut commands: Vec<Vec<&[u8]>> = credentials.iter().flat_map(Credentials::member_commands).collect();
        let group = config.group.as_ref().map_or("", |group| &group.name);
        let port;
        let (option, words) = match &request {
            LinkRequest::Group { to } => ("group-link", vec!["to", to]),
            LinkRequest::Cluster { to } => ("cluster-link", vec!["to", to]),
            LinkRequest::Copy { transfer } => ("cluster-copy", vec!["for", transfer]),
            LinkRequest::Client { from, own } => {
                if let Some(own) = own {
                    port = own.port.to_string();
                    let words = ["REPLCONF", "ip-address", &own.host, "listening-port", &port];
                    commands.push(words.map(str::as_bytes).to_vec());
                }
                ("group-client", vec!["from", from])
            }
            LinkRequest::Session(words) => ("group-session", words.to_vec()),
        };
        commands.push(["REPLCONF", option, group].into_iter().chain(words).map(str::as_bytes).collect());
        (Login { owed_replies: commands.len() }, encode(&commands))
    }

    /// Begins the login of a node outside a group. The caller must append exactly one request that gets a reply.
    pub(crate) fn as_node(config: &Config) -> (Login, Vec<u8>) {
        let credentials = Credentials::of(config);
        let commands: Vec<Vec<&[u8]>> = credentials.iter().map(Credentials::auth_command).collect();
        (Login { owed_replies: commands.len() + 1 }, encode(&commands))
    }

    #[cfg(test)]
    pub(crate) fn without_password() -> Login {
        Login { owed_replies: 1 }
    }

    pub(crate) fn is_pending(&self) -> bool {
        self.owed_replies > 0
    }

    /// Returns whether the next reply answers the request itself.
    pub(crate) fn awaits_last_reply(&self) -> bool {
        self.owed_replies == 1
    }

    /// Takes the next reply, without its line end. A refusal leaves the login as it was.
    pub(crate) fn on_reply(&mut self, line: &str) -> Progress {
        match line.strip_prefix('-') {
            Some(error) => self.on_error(error),
            None if line == "+OK" => self.on_success(),
            None => Progress::Refused,
        }
    }

    /// Takes the text of an error reply.
    pub(crate) fn on_error(&mut self, error: &str) -> Progress {
        let is_ignored = self.owed_replies > STRICT_REPLIES
            && ["NOAUTH", "NOPERM", "ERR syntax"].iter().any(|code| error.starts_with(code));
        if is_ignored { self.on_success() } else { Progress::Refused }
    }

    /// Takes a reply that accepts its command.
    pub(crate) fn on_success(&mut self) -> Progress {
        self.owed_replies = self.owed_replies.saturating_sub(1);
        if self.is_pending() { Progress::Pending } else { Progress::Accepted }
    }
}

fn encode(commands: &[Vec<&[u8]>]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for command in commands {
        write_command(&mut bytes, command.len(), command.iter().copied());
    }
    bytes
}

/// Turns the error reply to a login into a clause for the operator, which is safe to log.
pub(crate) fn describe_refusal(line: &str) -> String {
    const MAX_QUOTED_CHARS: usize = 160;
    let quoted: String = line.trim_start_matches('-').chars().take(MAX_QUOTED_CHARS).collect();
    let quoted = quoted.replace(char::is_control, "?");
    if line.contains("Unrecognized REPLCONF option") {
        "it has no 'group' directive".to_owned()
    } else if line.starts_with("-DENIED") {
        "it runs in protected mode; set 'requirepass' and 'masterauth' on all members".to_owned()
    } else if ["-NOAUTH", "-WRONGPASS", "-NOPERM", "-ERR AUTH"].iter().any(|code| line.starts_with(code)) {
        format!("it answers '{quoted}'; check 'masteruser' and 'masterauth'")
    } else {
        format!("it answers '{quoted}'")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{GroupLine, Reader};

    fn config(lines: &str) -> Config {
        let mut reader = Reader::new();
        reader.stdin(&mut lines.as_bytes()).unwrap();
        let mut config = reader.finish().unwrap();
        config.group = Some(GroupLine { name: "g".into(), addresses: Vec::new() });
        config
    }

    fn commands(text: &str) -> Vec<u8> {
        encode(&text.split(';').map(|line| line.split(' ').map(str::as_bytes).collect()).collect::<Vec<_>>())
    }

    #[test]
    fn a_refusal_is_quoted_without_control_characters() {
        assert_eq!(describe_refusal("-ERR \x1b[2J\r\0"), "it answers 'ERR ?[2J??'");
    }

    #[test]
    fn each_request_has_the_words_that_released_nodes_expect() {
        let config = config("masteruser repl\nmasterauth secret");
        let own = PrimaryAddress::of_member("a:1");
        let requests = [
            (LinkRequest::Group { to: "b:2" }, "REPLCONF group-link g to b:2"),
            (LinkRequest::Cluster { to: "*" }, "REPLCONF cluster-link g to *"),
            (LinkRequest::Copy { transfer: "7" }, "REPLCONF cluster-copy g for 7"),
            (
                LinkRequest::Client { from: "c:3", own },
                "REPLCONF ip-address a listening-port 1;REPLCONF group-client g from c:3",
            ),
            (
                LinkRequest::Session(["c:3", "u", "d", "0", "2", "touch", "5"]),
                "REPLCONF group-session g c:3 u d 0 2 touch 5",
            ),
        ];
        for (request, expected) in requests {
            let expected = format!("REPLCONF group-login;aUtH repl secret;{expected}");
            let (login, bytes) = Login::as_member(&config, request);
            assert_eq!((login.owed_replies, bytes), (expected.split(';').count(), commands(&expected)));
        }
        assert_eq!(Login::as_node(&config).1, commands("AUTH repl secret"));
    }

    #[test]
    fn a_member_ignores_only_the_refusal_of_an_earlier_release() {
        let (mut login, _) = Login::as_member(&config("masterauth secret"), LinkRequest::Group { to: "b:2" });
        assert_eq!(login.on_reply("-DENIED Redis is running in protected mode"), Progress::Refused);
        assert_eq!(login.on_reply("-NOAUTH Authentication required."), Progress::Pending);
        assert_eq!(login.on_reply("-NOAUTH Authentication required."), Progress::Refused);
        assert_eq!(["+OK"; 2].map(|line| login.on_reply(line)), [Progress::Pending, Progress::Accepted]);
    }
}
