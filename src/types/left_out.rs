//! The one table of the features of Redis and Valkey that Basalt leaves out. Commands, ACL rules, directives,
//! `loadmodule`, the RDB reader and `basalt check-migration` all use it.
//!
//! - A file that names such a feature gets a warning, unless ignoring the feature would weaken security.
//! - Its commands and its data are refused by name.

/// Each field but the first two is a list of words. A word that ends in `*` stands for all names that begin like it.
pub(crate) struct Family {
    pub name: &'static str,
    /// What to use instead, or empty.
    pub advice: &'static str,
    commands: &'static str,
    acl_categories: &'static str,
    /// The directives that `config/absent.rs` does not describe one by one.
    directives: &'static str,
    /// The directives that turn the feature on with any value but `no` or an empty one.
    switches: &'static str,
    /// The names in MODULE LIST.
    modules: &'static str,
    module_files: &'static str,
    /// The replies of TYPE, which are also the names of module types in RDB data.
    types: &'static str,
    /// The bytes that begin its RDB records, in Redis's files and in Valkey's.
    redis_records: &'static [u8],
    valkey_records: &'static [u8],
    pub is_protection: bool,
}

const NONE: Family = Family {
    name: "",
    advice: "",
    commands: "",
    acl_categories: "",
    directives: "",
    switches: "",
    modules: "",
    module_files: "",
    types: "",
    redis_records: &[],
    valkey_records: &[],
    is_protection: false,
};

static FAMILIES: [Family; 19] = [
    Family {
        name: "arrays",
        commands: "arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen armget armset \
                   arnext arop arring arscan arseek arset",
        acl_categories: "@array",
        types: "array",
        redis_records: &[28],
        ..NONE
    },
    Family {
        name: "vector sets",
        commands: "vadd vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange vrem vsetattr vsim",
        modules: "vectorset",
        module_files: "vset.so",
        types: "vectorset",
        ..NONE
    },
    Family {
        name: "search",
        commands: "ft.* _ft.* search.*",
        acl_categories: "@search",
        directives: "search-* search.*",
        modules: "search",
        module_files: "redisearch.so libsearch.so",
        ..NONE
    },
    Family {
        name: "time series",
        commands: "ts.* timeseries.*",
        acl_categories: "@timeseries",
        directives: "ts-*",
        modules: "timeseries",
        module_files: "redistimeseries.so",
        types: "TSDB-TYPE",
        ..NONE
    },
    Family { name: "cuckoo filters", commands: "cf.*", acl_categories: "@cuckoo", types: "MBbloomCF", ..NONE },
    Family { name: "count-min sketches", commands: "cms.*", acl_categories: "@cms", types: "CMSk-TYPE", ..NONE },
    Family { name: "top-k lists", commands: "topk.*", acl_categories: "@topk", types: "TopK-TYPE", ..NONE },
    Family { name: "t-digests", commands: "tdigest.*", acl_categories: "@tdigest", types: "TDIS-TYPE", ..NONE },
    Family {
        name: "the format of Valkey's Bloom filters",
        advice: "add their items again",
        directives: "bf.*",
        module_files: "libvalkey_bloom.so",
        types: "bloomfltr",
        ..NONE
    },
    Family { name: "the settings of Valkey's JSON module", directives: "json.*", ..NONE },
    Family { name: "a JSON.SET that creates missing parents", switches: "json-auto-create-deep-paths", ..NONE },
    Family {
        name: "the triggers of Redis Stack",
        commands: "tfcall tfcallasync tfunction redisgears_2.*",
        directives: "redisgears_2.*",
        modules: "redisgears_2 RedisCompat",
        module_files: "redisgears.so rediscompat.so",
        ..NONE
    },
    Family {
        name: "logins through LDAP",
        commands: "ldap.*",
        directives: "ldap.*",
        switches: "ldap.servers",
        modules: "ldap",
        module_files: "libvalkey_ldap.so",
        is_protection: true,
        ..NONE
    },
    Family { name: "backup sets", advice: "use BGSAVE", commands: "backup", ..NONE },
    Family { name: "fieldsets", advice: "use HSET", commands: "himport", ..NONE },
    Family { name: "protection from eviction", commands: "bless", ..NONE },
    Family {
        name: "compressed bitmaps",
        commands: "bitconvert bitrangeintarray bitroarop",
        switches: "bitmap-default-roaring",
        types: "bitmap",
        redis_records: &[33],
        ..NONE
    },
    Family { name: "moves between sorted sets", commands: "bzmove zmove zmovemember", ..NONE },
    Family { name: "path hashes", commands: "ph*", types: "pathhash", valkey_records: &[23], ..NONE },
];

fn find(list: fn(&Family) -> &'static str, name: &[u8]) -> Option<&'static Family> {
    let is_named = |word: &str| match word.strip_suffix('*') {
        Some(start) => name.len() > start.len() && name[..start.len()].eq_ignore_ascii_case(start.as_bytes()),
        None => name.eq_ignore_ascii_case(word.as_bytes()),
    };
    FAMILIES.iter().find(|family| list(family).split_whitespace().any(is_named))
}

impl Family {
    pub(crate) fn of_command(name: &[u8]) -> Option<&'static Family> {
        find(|family| family.commands, name)
    }

    /// `name` includes the `@`.
    pub(crate) fn of_acl_category(name: &[u8]) -> Option<&'static Family> {
        find(|family| family.acl_categories, name)
    }

    pub(crate) fn of_directive(name: &str) -> Option<&'static Family> {
        find(|family| family.directives, name.as_bytes())
    }

    /// Returns the feature that a directive turns on with this value.
    pub(crate) fn switched_on_by(name: &str, value: &str) -> Option<&'static Family> {
        find(|family| family.switches, name.as_bytes())
            .filter(|_| !value.is_empty() && !value.eq_ignore_ascii_case("no"))
    }

    pub(crate) fn of_module(name: &str) -> Option<&'static Family> {
        find(|family| family.modules, name.as_bytes())
    }

    pub(crate) fn of_module_file(name: &str) -> Option<&'static Family> {
        find(|family| family.module_files, name.as_bytes())
    }

    pub(crate) fn of_type(name: &str) -> Option<&'static Family> {
        find(|family| family.types, name.as_bytes())
    }

    pub(crate) fn of_record(byte: u8, is_valkey: bool) -> Option<&'static Family> {
        FAMILIES.iter().find(|it| if is_valkey { it.valkey_records } else { it.redis_records }.contains(&byte))
    }
}

/// Returns the text to append to a message about something of that family. Clients recognise an unknown command by
/// Redis's text, so that text stays whole.
pub(crate) fn note(family: Option<&Family>) -> String {
    match family {
        None => String::new(),
        Some(Family { name, advice: "", .. }) => format!(" (Basalt does not support {name})"),
        Some(Family { name, advice, .. }) => format!(" (Basalt does not support {name}: {advice})"),
    }
}

pub(crate) fn command_note(name: &[u8]) -> String {
    note(Family::of_command(name))
}
