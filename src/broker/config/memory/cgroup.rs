//! Reads the memory limit of the process's control group, in both versions of cgroups(7).
//!
//! The limit of a group also holds for all groups below it. A container often sees only its own part of the tree: the
//! path in `/proc/self/cgroup` then begins with the root of the mount.

use std::path::{Component, Path, PathBuf};

/// Default mount points of the hierarchies, in the format of `/proc/self/mountinfo`. They are always searched, because
/// that file may be hidden.
const USUAL_MOUNTS: &str = "\
0 0 0:0 / /sys/fs/cgroup rw - cgroup2 none rw
0 0 0:0 / /sys/fs/cgroup/memory rw - cgroup none rw,memory";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Version {
    One,
    Two,
}

/// Mounted hierarchy that may have the memory controller.
#[derive(Debug)]
struct Mount {
    version: Version,
    /// Group that is visible at `point`.
    root: PathBuf,
    point: PathBuf,
}

/// Returns the lowest limit of the process's group and its parents, in bytes. `groups` and `mounts` are the texts of
/// `/proc/self/cgroup` and `/proc/self/mountinfo`.
pub(super) fn memory_limit(groups: &str, mounts: &str, read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let mut limits = Vec::new();
    for mount in mounts.lines().chain(USUAL_MOUNTS.lines()).filter_map(Mount::parse) {
        let process_group = mount.own_group(groups).unwrap_or(Path::new(""));
        for group in process_group.ancestors() {
            let file = |name| read(&mount.point.join(group).join(name));
            match mount.version {
                Version::Two => limits.push(file("memory.max").and_then(|text| parse_limit(&text))),
                Version::One => {
                    limits.push(file("memory.limit_in_bytes").and_then(|text| parse_limit(&text)));
                    limits.push(file("memory.stat").and_then(|text| inherited_limit(&text)));
                }
            }
        }
    }
    limits.into_iter().flatten().min()
}

/// Parses a limit. Returns `None` for "unlimited", which version 1 writes as a number near 2^63, and version 2 as
/// `max`.
fn parse_limit(text: &str) -> Option<u64> {
    const UNLIMITED_BYTES_MIN: u64 = 1 << 62;
    text.trim().parse().ok().filter(|bytes: &u64| *bytes < UNLIMITED_BYTES_MIN)
}

/// Returns the limit in `memory.stat` of version 1, which includes parents that the mount hides.
fn inherited_limit(stat: &str) -> Option<u64> {
    parse_limit(stat.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit "))?)
}

impl Mount {
    /// Parses a line of `mountinfo` (proc(5)). Returns `None` for other file systems and controllers.
    fn parse(line: &str) -> Option<Self> {
        let (place, system) = line.split_once(" - ")?;
        let version = match system.split(' ').collect::<Vec<_>>()[..] {
            ["cgroup2", ..] => Version::Two,
            ["cgroup", _, options] if has_memory_controller(options) => Version::One,
            _ => return None,
        };
        // The fourth and fifth fields are the root and the mount point. The kernel escapes spaces and backslashes in
        // octal.
        let mut paths = place.split(' ').skip(3).map(|path| path.replace("\\040", " ").replace("\\134", "\\"));
        Some(Self { version, root: paths.next()?.into(), point: paths.next()?.into() })
    }

    /// Returns the process's group relative to the mount, or `None` if it lies outside.
    fn own_group<'g>(&self, groups: &'g str) -> Option<&'g Path> {
        let path = groups.lines().find_map(|line| {
            let (_, rest) = line.split_once(':')?;
            let (controllers, path) = rest.split_once(':')?;
            let is_this_hierarchy = match self.version {
                Version::One => has_memory_controller(controllers),
                Version::Two => controllers.is_empty(),
            };
            if is_this_hierarchy { Some(path) } else { None }
        })?;
        let relative = Path::new(path).strip_prefix(&self.root).ok()?;
        if relative.components().any(|part| part == Component::ParentDir) { None } else { Some(relative) }
    }
}

fn has_memory_controller(list: &str) -> bool {
    list.split(',').any(|name| name == "memory")
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNLIMITED: &str = "9223372036854771712\n";

    fn limit(groups: &str, mounts: &str, files: &[(&str, &str)]) -> Option<u64> {
        let read =
            |path: &Path| files.iter().find(|(name, _)| Path::new(name) == path).map(|(_, text)| (*text).to_owned());
        memory_limit(groups, mounts, read)
    }

    #[test]
    fn the_lowest_limit_of_nested_groups_counts() {
        let files = [
            ("/sys/fs/cgroup/memory.max", "9\n"),
            ("/sys/fs/cgroup/slice/memory.max", "7\n"),
            ("/sys/fs/cgroup/slice/service/memory.max", "max\n"),
        ];
        let limits =
            ["0::/slice/service\n", "0::/other\n", "0::/../slice\n", ""].map(|groups| limit(groups, "", &files));
        assert_eq!(limits, [Some(7), Some(9), Some(9), Some(9)]);
    }

    #[test]
    fn version_one_is_read_on_a_host_with_both_versions() {
        let groups = "5:cpu:/other\n4:memory:/slice/service\n0::/slice/service\n";
        let mut files = vec![("/sys/fs/cgroup/memory/memory.limit_in_bytes", UNLIMITED)];
        assert_eq!(limit(groups, "", &files), None);
        files.push(("/sys/fs/cgroup/memory/other/memory.limit_in_bytes", "1\n"));
        files.push(("/sys/fs/cgroup/memory/slice/memory.limit_in_bytes", "8\n"));
        assert_eq!(limit(groups, "", &files), Some(8));
    }

    #[test]
    fn a_container_sees_its_own_group_at_the_mount_point() {
        let mounts = "30 25 0:26 /pod/box /my\\040groups ro master:9 - cgroup cgroup rw,cpu,memory\n";
        let groups = "3:cpu,memory:/pod/box/service\n";
        let mut files = vec![("/my groups/service/memory.limit_in_bytes", "6\n")];
        assert_eq!(limit(groups, mounts, &files), Some(6));
        files.push(("/my groups/memory.stat", "cache 1\nhierarchical_memory_limit 5\n"));
        assert_eq!(limit(groups, mounts, &files), Some(5), "the limit of the pod");
        let mounts = "30 25 0:26 /pod/box /sys/fs/cgroup rw - cgroup2 cgroup2 rw\n";
        assert_eq!(limit("0::/pod/box/service\n", mounts, &[("/sys/fs/cgroup/service/memory.max", "4\n")]), Some(4));
    }
}
