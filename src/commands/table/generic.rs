//! Command table entries for the generic key commands.

use super::*;
use crate::commands::{BeginSearch, Ctx, FindKeys, Outcome, generic, sort};
use crate::resp::Args;

const fn command(name: &'static str, arity: i16, run: fn(&mut Ctx<'_>, &Args<'_>) -> Outcome) -> Command {
    Command::new(name, arity, Group::Generic, Handler::Data(run)).acl(Acl::KEYSPACE)
}

const fn server(name: &'static str, arity: i16, server: Server) -> Command {
    Command::new(name, arity, Group::Generic, Handler::Server(server)).acl(Acl::KEYSPACE).flags(READ.or(Flags::BARRIER))
}

const fn object(name: &'static str, run: fn(&mut Ctx<'_>, &Args<'_>) -> Outcome) -> Command {
    command(name, 3, run).syntax("key").flags(READ).keys(OBJECT_KEY).tips(&[TIP_NONDETERMINISTIC_OUTPUT])
}

const COMPLEXITY_BY_KEYS: &str = "O(N) where N is the number of keys.";
const COMPLEXITY_SERIALIZATION: &str =
    "O(N*M) where N is the number of elements and M their average size; O(1) for short strings.";
const EXPIRE_KEY_SPEC: KeySpec = first(RW_UPDATE);
const OBJECT_KEY: &[KeySpec] = &[KeySpec::one(2, RO)];

const COMPLEXITY_SORT: &str = "O(N*log(N)+M) where N is the number of elements and M the number of those returned.";
const SORT_ACL_CATEGORIES: Acl = Acl::LIST.or(Acl::SET).or(Acl::SORTED_SET).or(Acl::DANGEROUS);
const SORT_PATTERN_KEY_SPEC: KeySpec = KeySpec::new(BeginSearch::Unknown, FindKeys::Unknown, RO_ACCESS)
    .notes("The keys of `BY` and `GET` depend on the elements that are sorted.");
const SORT_STORE_KEY_SPEC: KeySpec = KeySpec::new(BeginSearch::Unknown, FindKeys::Unknown, OW_UPDATE)
    .found_by(sort::store_key)
    .notes("The key after `STORE`, which may appear anywhere.");

const MIGRATE_KEY_SPECS: &[KeySpec] = &[
    KeySpec::one(3, RW_ACCESS_DELETE).found_by(generic::migrate::single_key),
    KeySpec::new(
        BeginSearch::Keyword("KEYS", -2),
        FindKeys::Range { last: -1, step: 1, limit: 0 },
        RW_ACCESS_DELETE.or(KeyAccess::INCOMPLETE),
    )
    .found_by(generic::migrate::listed_keys),
];

const RESTORE: Command = command("restore", -4, generic::restore)
    .grows(Growth::Unknown)
    .syntax("key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]")
    .flags(WRITE_OOM)
    .acl(Acl::KEYSPACE.or(Acl::DANGEROUS))
    .keys(&[first(OW_UPDATE)]);

pub(super) const COMMANDS: &[Command] = &[
    command("copy", -3, generic::copy)
        .grows(Growth::NewValue)
        .about(
            "6.2.0",
            "O(N) where N is the number of elements; O(1) for strings.",
            "Copies the value of a key to another key.",
        )
        .syntax("source destination [DB destination-db] [REPLACE]")
        .flags(WRITE_OOM)
        .keys(&[first(RO_ACCESS), KeySpec::one(2, OW_UPDATE)]),
    command("del", -2, generic::del)
        .costs(Cost::Bounded)
        .about("1.0.0", "O(N) where N is the number of keys and of the elements they hold.", "Deletes keys.")
        .syntax("key [key ...]")
        .flags(WRITE)
        .keys(&[KeySpec::range(1, -1, 1, RM_DELETE)])
        .tips(&[TIP_MULTI_SHARD, TIP_SUM_REPLIES]),
    command("dump", 2, generic::dump)
        .costs(Cost::UnboundedRead)
        .about("2.6.0", COMPLEXITY_SERIALIZATION, "Returns the value of a key in the format that RESTORE accepts.")
        .syntax("key")
        .flags(READ).deferrable()
        .keys(&[first(RO_ACCESS)])
        .tips(&[TIP_NONDETERMINISTIC_OUTPUT]),
    command("exists", -2, generic::exists)
        .about("1.0.0", COMPLEXITY_BY_KEYS, "Counts how many of the given keys exist.")
        .syntax("key [key ...]")
        .flags(READ_FAST)
        .keys(&[KeySpec::range(1, -1, 1, RO)])
        .tips(&[TIP_MULTI_SHARD, TIP_SUM_REPLIES]),
    command("expire", -3, generic::expire)
        .about("1.0.0", COMPLEXITY_O1, "Sets the time to live of a key in seconds.")
        .syntax("key seconds [NX | XX | GT | LT]")
        .flags(WRITE_FAST)
        .keys(&[EXPIRE_KEY_SPEC]),
    command("expireat", -3, generic::expireat)
        .about("1.2.0", COMPLEXITY_O1, "Sets the expiry of a key to a Unix time in seconds.")
        .syntax("key unix-time-seconds [NX | XX | GT | LT]")
        .flags(WRITE_FAST)
        .keys(&[EXPIRE_KEY_SPEC]),
    command("expiretime", 2, generic::expiretime)
        .about("7.0.0", COMPLEXITY_O1, "Returns the Unix time in seconds at which a key expires.")
        .syntax("key")
        .flags(READ_FAST)
        .keys(&[first(RO_ACCESS)]),
    server("keys", 2, Server::Keys)
        .about("1.0.0", "O(N) where N is the number of keys in the database.", "Returns all keys that match a pattern.")
        .syntax("pattern")
        .acl(Acl::KEYSPACE.or(Acl::DANGEROUS))
        .tips(&[TIP_ALL_SHARDS, TIP_NONDETERMINISTIC_ORDER]),
    Command::new("wait", 3, Group::Generic, Handler::Server(Server::Wait))
        .about("3.0.0", COMPLEXITY_O1, "Waits until enough replicas have this connection's writes, or until a timeout.")
        .syntax("numreplicas timeout")
        .flags(Flags::BLOCKING.or(Flags::BARRIER))
        .acl(Acl::CONNECTION)
        .tips(&[TIP_ALL_SHARDS, "response_policy:agg_min"]),
    Command::new("waitaof", 4, Group::Generic, Handler::Server(Server::WaitAof))
        .about("7.2.0", COMPLEXITY_O1, "Waits until enough append-only files have this connection's writes on disk, or until a timeout.")
        .syntax("numlocal numreplicas timeout")
        .flags(Flags::BLOCKING.or(Flags::BARRIER))
        .acl(Acl::CONNECTION)
        .tips(&[TIP_ALL_SHARDS, "response_policy:agg_min"]),
    Command::new("migrate", -6, Group::Generic, Handler::Server(Server::Migrate))
        .about("2.6.0", COMPLEXITY_SERIALIZATION, "Moves or copies keys to another node.")
        .syntax(r#"host port <key | ""> destination-db timeout [COPY] [REPLACE] [AUTH password | AUTH2 username password] [KEYS key [key ...]]"#)
        .flags(WRITE.or(Flags::MOVABLEKEYS).or(Flags::BARRIER))
        .acl(Acl::KEYSPACE.or(Acl::DANGEROUS))
        .keys(MIGRATE_KEY_SPECS)
        .tips(&[TIP_NONDETERMINISTIC_OUTPUT]),
    command("move", 3, generic::move_)
        .about("1.0.0", COMPLEXITY_O1, "Moves a key to another database.")
        .syntax("key db [REPLACE]")
        .flags(WRITE_FAST)
        .keys(&[first(RW_ACCESS_UPDATE)]),
    Command::new("object", -2, Group::Generic, Handler::Container)
        .about("2.2.3", COMPLEXITY_DEPENDS_ON_SUBCOMMAND, "Commands that inspect how a value is stored.")
        .subcommands(&[
            object("encoding", generic::object_encoding).about(
                "2.2.3",
                COMPLEXITY_O1,
                "Returns the internal encoding of a value.",
            ),
            object("freq", generic::object_freq).about(
                "4.0.0",
                COMPLEXITY_O1,
                "Returns the access frequency counter of a key, under an LFU policy.",
            ),
            object("idletime", generic::object_idletime).about(
                "2.2.3",
                COMPLEXITY_O1,
                "Returns the seconds since a key was last used.",
            ),
            object("refcount", generic::object_refcount).about(
                "2.2.3",
                COMPLEXITY_O1,
                "Returns the number of references to a value.",
            ),
            help(Group::Generic, Handler::Data(generic::object_help), "6.2.0").acl(Acl::KEYSPACE),
        ]),
    command("persist", 2, generic::persist)
        .about("2.2.0", COMPLEXITY_O1, "Removes the expiry of a key.")
        .syntax("key")
        .flags(WRITE_FAST)
        .keys(&[EXPIRE_KEY_SPEC]),
    command("pexpire", -3, generic::pexpire)
        .about("2.6.0", COMPLEXITY_O1, "Sets the time to live of a key in milliseconds.")
        .syntax("key milliseconds [NX | XX | GT | LT]")
        .flags(WRITE_FAST)
        .keys(&[EXPIRE_KEY_SPEC]),
    command("pexpireat", -3, generic::pexpireat)
        .about("2.6.0", COMPLEXITY_O1, "Sets the expiry of a key to a Unix time in milliseconds.")
        .syntax("key unix-time-milliseconds [NX | XX | GT | LT]")
        .flags(WRITE_FAST)
        .keys(&[EXPIRE_KEY_SPEC]),
    command("pexpiretime", 2, generic::pexpiretime)
        .about("7.0.0", COMPLEXITY_O1, "Returns the Unix time in milliseconds at which a key expires.")
        .syntax("key")
        .flags(READ_FAST)
        .keys(&[first(RO_ACCESS)]),
    command("pttl", 2, generic::pttl)
        .about("2.6.0", COMPLEXITY_O1, "Returns the milliseconds that a key has left to live.")
        .syntax("key")
        .flags(READ_FAST)
        .keys(&[first(RO_ACCESS)])
        .tips(&[TIP_NONDETERMINISTIC_OUTPUT]),
    server("randomkey", 1, Server::RandomKey)
        .about("1.0.0", COMPLEXITY_O1, "Returns one key of the database, picked at random.")
        .tips(&[TIP_ALL_SHARDS, TIP_SPECIAL_RESPONSE_POLICY, TIP_NONDETERMINISTIC_OUTPUT]),
    command("rename", 3, generic::rename)
        .about("1.0.0", COMPLEXITY_O1, "Renames a key, overwriting the destination.")
        .syntax("key newkey")
        .flags(WRITE)
        .keys(&[first(RW_ACCESS_DELETE), KeySpec::one(2, OW_UPDATE)]),
    command("renamenx", 3, generic::renamenx)
        .about("1.0.0", COMPLEXITY_O1, "Renames a key if the destination does not exist.")
        .syntax("key newkey")
        .flags(WRITE_FAST)
        .keys(&[first(RW_ACCESS_DELETE), KeySpec::one(2, OW_INSERT)]),
    RESTORE.about("2.6.0", COMPLEXITY_SERIALIZATION, "Creates a key from a DUMP payload."),
    Command { name: "restore-asking", group: Group::Server, ..RESTORE }
        .about("3.0.0", COMPLEXITY_SERIALIZATION, "RESTORE into a slot that is being imported, as MIGRATE sends it in a cluster.")
        .flags(Flags::ASKING.or(Flags::SYSCMD)),
    server("scan", -2, Server::Scan)
        .about(
            "2.8.0",
            "O(1) per call, O(N) for all N keys of the database.",
            "Iterates incrementally over the keys of the database.",
        )
        .syntax("cursor [MATCH pattern] [COUNT count] [TYPE type]")
        .tips(&[TIP_NONDETERMINISTIC_OUTPUT, TIP_SPECIAL_REQUEST_POLICY, TIP_SPECIAL_RESPONSE_POLICY]),
    command("sort", -2, sort::sort)
        .grows(Growth::Unknown)
        .about(
            "1.0.0",
            COMPLEXITY_SORT,
            "Sorts a list, set or sorted set by its elements or by other keys, and returns or stores the result.",
        )
        .syntax("key [BY by-pattern] [LIMIT offset count] [GET get-pattern [GET get-pattern ...]] [ASC | DESC] [ALPHA] [STORE destination]")
        .flags(WRITE_OOM.or(Flags::MOVABLEKEYS).or(Flags::BARRIER))
        .acl(SORT_ACL_CATEGORIES)
        .keys(&[first(RO_ACCESS), SORT_PATTERN_KEY_SPEC, SORT_STORE_KEY_SPEC]),
    command("sort_ro", -2, sort::sort_ro)
        .about(
            "7.0.0",
            COMPLEXITY_SORT,
            "Sorts a list, set or sorted set by its elements or by other keys, and returns the result.",
        )
        .syntax("key [BY by-pattern] [LIMIT offset count] [GET get-pattern [GET get-pattern ...]] [ASC | DESC] [ALPHA]")
        .flags(READ.or(Flags::MOVABLEKEYS).or(Flags::BARRIER))
        .acl(SORT_ACL_CATEGORIES)
        .keys(&[first(RO_ACCESS), SORT_PATTERN_KEY_SPEC]),
    command("touch", -2, generic::touch)
        .about("3.2.1", COMPLEXITY_BY_KEYS, "Marks keys as just used and counts those that exist.")
        .syntax("key [key ...]")
        .flags(READ_FAST)
        .keys(&[KeySpec::range(1, -1, 1, RO)])
        .tips(&[TIP_MULTI_SHARD, TIP_SUM_REPLIES]),
    command("ttl", 2, generic::ttl)
        .about("1.0.0", COMPLEXITY_O1, "Returns the seconds that a key has left to live.")
        .syntax("key")
        .flags(READ_FAST)
        .keys(&[first(RO_ACCESS)])
        .tips(&[TIP_NONDETERMINISTIC_OUTPUT]),
    command("type", 2, generic::type_)
        .about("1.0.0", COMPLEXITY_O1, "Returns the type of the value at a key.")
        .syntax("key")
        .flags(READ_FAST)
        .keys(&[first(RO)]),
    command("unlink", -2, generic::unlink)
        .about(
            "4.0.0",
            "O(1) per key; memory is freed later.",
            "Deletes keys, freeing large values in the background.",
        )
        .syntax("key [key ...]")
        .flags(WRITE_FAST)
        .keys(&[KeySpec::range(1, -1, 1, RM_DELETE)])
        .tips(&[TIP_MULTI_SHARD, TIP_SUM_REPLIES]),
];
