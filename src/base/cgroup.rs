//! The memory limit of the process's control group, which a container engine or systemd's `MemoryMax` sets.
//!
//! Invariants
//! - The limit is the lowest one of the group and its ancestors, in cgroup v1 and v2.
//! - A limit on [`address_space`] counts like one more ancestor.
//! - A reading that fails halfway, for example for lack of descriptors, leaves the last one in effect.
//!
//! Only the first call, [`refresh`] and [`kernel_bytes`] read files, so an executor can ask for the limit at any time.

use std::path::{Component, Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{LazyLock, OnceLock};
use std::time::Duration;
use std::{fs, io};

use super::{address_space, memory, sys};

/// The time between two readings. It bounds how long a node keeps its size after `docker update`.
pub(crate) const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
const UNLIMITED: u64 = u64::MAX;

static LIMIT_BYTES: LazyLock<AtomicU64> = LazyLock::new(|| {
    let bytes = read_own_limit().unwrap_or(UNLIMITED);
    memory::set_limit(bytes);
    AtomicU64::new(bytes)
});
static MACHINE_BYTES: LazyLock<u64> = LazyLock::new(sys::total_system_bytes);
static HAS_CHANGED: AtomicBool = AtomicBool::new(false);

/// Returns the control group's memory limit, or `None` if it has none below the machine's memory.
pub(crate) fn memory_limit() -> Option<u64> {
    Some(LIMIT_BYTES.load(Ordering::Relaxed)).filter(|bytes| *bytes != UNLIMITED)
}

/// Returns the memory that the process may use: the control group's limit, or else the machine's memory.
pub(crate) fn available_bytes() -> u64 {
    memory_limit().unwrap_or_else(|| *MACHINE_BYTES)
}

/// Returns what imposes [`available_bytes`], for messages.
pub(crate) fn limit_source() -> &'static str {
    match memory_limit() {
        None => "machine",
        limit if limit == address_space::usable_bytes() => "process (ulimit -v or -d)",
        Some(_) => "container (cgroup)",
    }
}

/// Reads the limit again.
pub(crate) fn refresh() {
    if let Ok(bytes) = read_own_limit()
        && LIMIT_BYTES.swap(bytes, Ordering::Relaxed) != bytes
    {
        memory::set_limit(bytes);
        HAS_CHANGED.store(true, Ordering::Release);
    }
}

/// Returns whether [`refresh`] has found another limit since the last call.
pub(crate) fn take_change() -> bool {
    HAS_CHANGED.swap(false, Ordering::Acquire)
}

/// Reads the kernel's own memory in the process's group, such as sockets and their buffers. It is 0 if no file states it.
pub(super) fn kernel_bytes() -> io::Result<u64> {
    static FOLDERS: OnceLock<Vec<(Version, PathBuf)>> = OnceLock::new();
    if FOLDERS.get().is_none() {
        _ = FOLDERS.set(folders(&read_text)?);
    }
    for (version, folder) in FOLDERS.get().into_iter().flatten() {
        if let Some(bytes) = version.read_kernel_bytes(&read_text, folder)? {
            return Ok(bytes);
        }
    }
    Ok(0)
}

fn read_text(path: &Path) -> io::Result<String> {
    fs::read(path).map(|text| String::from_utf8_lossy(&text).into_owned())
}

fn read_own_limit() -> io::Result<u64> {
    let bytes = read_limit(&read_text)?;
    let bytes = bytes.min(address_space::usable_bytes().unwrap_or(UNLIMITED));
    // Version 1 reports the absence of a limit as a huge number.
    Ok(if bytes < sys::total_system_bytes() { bytes } else { UNLIMITED })
}

/// A function that returns the text of a file.
type ReadFile<'a> = &'a dyn Fn(&Path) -> io::Result<String>;

fn read_limit(read: ReadFile<'_>) -> io::Result<u64> {
    folders(read)?
        .iter()
        .try_fold(UNLIMITED, |lowest, (version, folder)| Ok(lowest.min(version.read_limit(read, folder)?)))
}

/// Returns the folders that may describe the process's group, each followed by its ancestors.
fn folders(read: ReadFile<'_>) -> io::Result<Vec<(Version, PathBuf)>> {
    let groups = read_or_empty(read, Path::new("/proc/self/cgroup"))?;
    let mounts = read_or_empty(read, Path::new("/proc/self/mountinfo"))?;
    let mut folders = Vec::new();
    for version in [Version::One, Version::Two] {
        let group = version.own_group(&groups).unwrap_or(Path::new("/"));
        // A later mount hides an earlier one, so look from the end.
        let mounted = mounts.lines().rev().filter_map(|line| version.mount(line)).find_map(|mount| mount.find(group));
        // Some sandboxes put the files in the usual place, whatever mounts they list.
        let usual = (version.usual_mount_point().into(), below(group, Path::new("/")).unwrap_or_default());
        for (mount_point, folder) in mounted.iter().filter(|mounted| **mounted != usual).chain([&usual]) {
            folders.extend(folder.ancestors().map(|ancestor| (version, mount_point.join(ancestor))));
        }
    }
    Ok(folders)
}

/// Reads a file, and treats a missing or forbidden one as empty.
fn read_or_empty(read: ReadFile<'_>, path: &Path) -> io::Result<String> {
    use io::ErrorKind::{NotADirectory, NotFound, PermissionDenied};
    read(path).or_else(|error| match error.kind() {
        NotFound | NotADirectory | PermissionDenied => Ok(String::new()),
        _ => Err(error),
    })
}

#[derive(Clone, Copy)]
enum Version {
    One,
    Two,
}

impl Version {
    /// Finds the process's group in the text of `/proc/self/cgroup`, whose lines are `ID:CONTROLLERS:PATH`.
    fn own_group(self, groups: &str) -> Option<&Path> {
        groups.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            let is_own = match self {
                Version::One => lists_memory(controllers),
                Version::Two => controllers.is_empty(),
            };
            is_own.then(|| Path::new(path))
        })
    }

    /// Parses a line of `/proc/self/mountinfo`, if it mounts this version's hierarchy for memory.
    fn mount(self, line: &str) -> Option<Mount> {
        let (place, file_system) = line.split_once(" - ")?;
        let mut file_system = file_system.split(' ');
        let (kind, options) = (file_system.next()?, file_system.nth(1)?);
        let is_own = match self {
            Version::One => kind == "cgroup" && lists_memory(options),
            Version::Two => kind == "cgroup2",
        };
        let mut paths = place.split(' ').skip(3).map(unescape);
        if is_own { Some(Mount { root: paths.next()?, point: paths.next()? }) } else { None }
    }

    fn usual_mount_point(self) -> &'static str {
        match self {
            Version::One => "/sys/fs/cgroup/memory",
            Version::Two => "/sys/fs/cgroup",
        }
    }

    fn read_kernel_bytes(self, read: ReadFile<'_>, folder: &Path) -> io::Result<Option<u64>> {
        let file = |name: &str| read_or_empty(read, &folder.join(name));
        match self {
            // The buffers of TCP sockets do not count towards this version's limit.
            Version::One => Ok(file("memory.kmem.usage_in_bytes")?.trim().parse().ok()),
            Version::Two => {
                let stat = file("memory.stat")?;
                let field = |name| stat.lines().find_map(|line| line.strip_prefix(name)?.parse::<u64>().ok());
                // Before Linux 5.18, only the parts of `kernel` are listed.
                Ok(field("sock ").map(|buffers| buffers + field("kernel ").or(field("slab ")).unwrap_or(0)))
            }
        }
    }

    /// Returns the limit that the files in one group's folder state.
    fn read_limit(self, read: ReadFile<'_>, folder: &Path) -> io::Result<u64> {
        let file = |name: &str| read_or_empty(read, &folder.join(name));
        // Version 2 writes "max" for no limit.
        let bytes = |text: &str| text.trim().parse().ok().filter(|bytes| *bytes > 0).unwrap_or(UNLIMITED);
        match self {
            Version::One => {
                // This line includes the ancestors that a container cannot see.
                let stat = file("memory.stat")?;
                let inherited = stat.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit "));
                Ok(bytes(&file("memory.limit_in_bytes")?).min(inherited.map_or(UNLIMITED, bytes)))
            }
            Version::Two => Ok(bytes(&file("memory.max")?)),
        }
    }
}

/// A mount that shows the group `root` and its descendants at `point`.
struct Mount {
    root: PathBuf,
    point: PathBuf,
}

impl Mount {
    /// Returns the mount point and the group's folder relative to it, if the mount contains the group.
    fn find(self, group: &Path) -> Option<(PathBuf, PathBuf)> {
        Some((self.point, below(group, &self.root)?))
    }
}

/// Returns `group` relative to `root`. A group outside the process's cgroup namespace has `..` in its path.
fn below(group: &Path, root: &Path) -> Option<PathBuf> {
    let relative = group.strip_prefix(root).ok()?;
    relative.components().all(|part| matches!(part, Component::Normal(_))).then(|| relative.to_owned())
}

fn lists_memory(names: &str) -> bool {
    names.split(',').any(|name| name == "memory")
}

/// Decodes the four characters that `/proc/self/mountinfo` escapes in a path.
fn unescape(path: &str) -> PathBuf {
    path.replace("\\040", " ").replace("\\011", "\t").replace("\\012", "\n").replace("\\134", "\\").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    const V2_MOUNT: &str = "30 24 0:26 / /sys/fs/cgroup rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate\n";

    fn limit(groups: &str, mounts: &str, files: &[(&str, &str)]) -> u64 {
        let all = [&[("/proc/self/cgroup", groups), ("/proc/self/mountinfo", mounts)], files].concat();
        let read = |path: &Path| {
            let found = all.iter().find(|(name, _)| Path::new(name) == path);
            found.map(|(_, text)| (*text).to_owned()).ok_or_else(|| io::ErrorKind::NotFound.into())
        };
        read_limit(&read).unwrap()
    }

    #[test]
    fn version_2_takes_the_lowest_limit_of_a_service_and_its_slices() {
        let group = "0::/system.slice/cache.slice/basalt.service\n";
        let files = |slice, service| {
            [
                ("/sys/fs/cgroup/system.slice/memory.max", slice),
                ("/sys/fs/cgroup/system.slice/cache.slice/memory.max", "max\n"),
                ("/sys/fs/cgroup/system.slice/cache.slice/basalt.service/memory.max", service),
                ("/sys/fs/cgroup/system.slice/other.service/memory.max", "5\n"),
            ]
        };
        assert_eq!(limit(group, V2_MOUNT, &files("900\n", "700\n")), 700);
        assert_eq!(limit(group, V2_MOUNT, &files("600\n", "700\n")), 600);
        assert_eq!(limit(group, V2_MOUNT, &files("max\n", "max\n")), UNLIMITED);
    }

    #[test]
    fn a_namespace_shows_the_container_at_the_mount_point() {
        let files = [("/sys/fs/cgroup/memory.max", "512\n")];
        assert_eq!(limit("0::/\n", V2_MOUNT, &files), 512);
        assert_eq!(limit("0::/init.scope\n", V2_MOUNT, &files), 512);
        assert_eq!(limit("0::/../moved\n", V2_MOUNT, &files), 512);
        assert_eq!(limit("", "", &files), 512, "without /proc");
    }

    #[test]
    fn version_1_without_a_namespace_mounts_only_the_container() {
        let groups = "5:cpu,cpuacct:/other\n4:hugetlb,memory:/docker/a b:c/inner\n0::/\n";
        let mounts = "37 36 0:33 /other /cg/cpu ro - cgroup cgroup rw,cpu,cpuacct\n\
                      40 36 0:36 /docker/a\\040b:c /cg/memory ro master:9 - cgroup cgroup rw,hugetlb,memory\n\
                      41 36 0:36 /docker/a /elsewhere ro - cgroup cgroup rw,hugetlb,memory\n";
        let own = ("/cg/memory/memory.limit_in_bytes", "512\n");
        assert_eq!(limit(groups, mounts, &[own, ("/elsewhere/memory.limit_in_bytes", "1\n")]), 512);
        assert_eq!(limit(groups, mounts, &[own, ("/cg/memory/inner/memory.limit_in_bytes", "256\n")]), 256);
        let pod = ("/cg/memory/memory.stat", "cache 0\nhierarchical_memory_limit 128\nhierarchical_memsw_limit 9\n");
        assert_eq!(limit(groups, mounts, &[own, pod]), 128);
    }

    #[test]
    fn a_failed_reading_is_not_the_absence_of_a_limit() {
        assert!(read_limit(&|_| Err(io::Error::from_raw_os_error(libc::EMFILE))).is_err());
        assert_eq!(read_limit(&|_| Err(io::ErrorKind::PermissionDenied.into())).unwrap(), UNLIMITED);
    }
}
