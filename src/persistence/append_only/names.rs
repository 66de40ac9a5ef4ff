//! File names of the append-only file. They match Redis's, except for unfinished files.

/// The folder and the common prefix of the file names.
pub(super) struct Names {
    pub folder: String,
    pub file: String,
}

impl Names {
    pub(super) fn new(folder: &str, file: &str) -> Names {
        Names { folder: folder.to_owned(), file: file.to_owned() }
    }

    /// Returns the path of `name` relative to the storage root.
    pub(super) fn path_in_folder(&self, name: &str) -> String {
        format!("{}/{name}", self.folder)
    }

    pub(super) fn base(&self, number: u64) -> String {
        format!("{}.{number}.base.rdb", self.file)
    }

    pub(super) fn increment(&self, number: u64) -> String {
        format!("{}.{number}.incr.aof", self.file)
    }

    /// Returns the manifest's path, including the folder.
    pub(super) fn manifest(&self) -> String {
        self.path_in_folder(&format!("{}.manifest", self.file))
    }

    pub(super) fn temporary_manifest_path(&self) -> String {
        self.temporary_path("manifest")
    }

    pub(super) fn new_base(&self) -> String {
        self.temporary_path("base")
    }

    /// Returns the path of the marker file that exists while the first base and incremental files have no manifest yet.
    pub(super) fn creation_marker(&self) -> String {
        self.temporary_path("begun")
    }

    fn temporary_path(&self, what: &str) -> String {
        self.path_in_folder(&format!("temp-{}.{what}", self.file))
    }

    /// Returns the sequence number in the name of an incremental file, or `None` for any other name.
    pub(super) fn increment_number(&self, name: &str) -> Option<u64> {
        name.strip_prefix(&self.file)?.strip_prefix('.')?.strip_suffix(".incr.aof")?.parse().ok()
    }

    pub(super) fn is_temporary(&self, name: &str) -> bool {
        let rest = name.strip_prefix("temp-").and_then(|rest| rest.strip_prefix(&self.file));
        rest.is_some_and(|rest| rest.starts_with('.'))
    }

    /// Whether `name` is a base or increment written by Basalt or Redis: `appendonly.aof.1.base.rdb`, or
    /// `appendonly.aof` for Redis 6.
    pub(super) fn is_part(&self, name: &str) -> bool {
        let Some(rest) = name.strip_prefix(&self.file) else { return false };
        let words: Vec<&str> = rest.split('.').collect();
        match words[..] {
            [""] => true,
            ["", number, "base", "rdb" | "aof"] | ["", number, "incr", "aof"] => {
                !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit())
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_part_names_are_recognised() {
        let names = Names::new("appendonlydir", "appendonly.aof");
        for name in
            ["appendonly.aof", "appendonly.aof.1.base.rdb", "appendonly.aof.12.base.aof", "appendonly.aof.3.incr.aof"]
        {
            assert!(names.is_part(name) && !names.is_temporary(name), "{name}");
        }
        for name in [
            "appendonly.aof.manifest",
            "appendonly.aof.1.base.rdb.bak",
            "appendonly.aof..base.rdb",
            "appendonly.aof.x.incr.aof",
            "appendonly.aof2",
            "dump.rdb",
        ] {
            assert!(!names.is_part(name) && !names.is_temporary(name), "{name}");
        }
        assert!(names.is_temporary("temp-appendonly.aof.manifest"));
        assert!(!names.is_temporary("temp-appendonly.aof2.manifest"));
    }
}
