//! Finds out how much memory this process may use, and how much it uses.

use std::path::Path;

use vltava_storage::disk::mapped::physical_memory_bytes;

/// The smallest of the machine's memory and the limits of the cgroups around this process, in bytes.
pub(super) fn memory_bytes() -> Option<usize> {
    smallest_limit(|path| std::fs::read_to_string(path).unwrap_or_default())
}

/// The resident memory of this process without mapped files, in bytes. `None` on a system without Linux's
/// `/proc`. It does not block.
pub fn anonymous_bytes() -> Option<usize> {
    if crate::host::is_simulated() {
        return None;
    }
    field_bytes(&std::fs::read_to_string("/proc/self/status").ok()?, "RssAnon:")
}

/// The value of a line such as `MemTotal: 8 kB`.
fn field_bytes(text: &str, name: &str) -> Option<usize> {
    let kib = text.lines().find_map(|line| line.strip_prefix(name)?.strip_suffix("kB"))?;
    Some(kib.trim().parse::<usize>().ok()? << 10)
}

/// `read` returns the content of a file, or an empty text if there is none.
fn smallest_limit(read: impl Fn(&Path) -> String) -> Option<usize> {
    // This file comes first, because some containers report their own limit in it. Only Linux has it.
    let machine = field_bytes(&read(Path::new("/proc/meminfo")), "MemTotal:");
    let mut limits = Vec::from_iter(machine.or_else(physical_memory_bytes));
    for line in read(Path::new("/proc/self/cgroup")).lines() {
        let fields: Vec<&str> = line.splitn(3, ':').collect();
        let (root, group, file) = match fields[..] {
            [_, "", group] => ("/sys/fs/cgroup", group, "memory.max"),
            [_, "memory", group] => ("/sys/fs/cgroup/memory", group, "memory.limit_in_bytes"),
            _ => continue,
        };
        // The limit of each ancestor applies, too. A container may see its own cgroup as the root.
        for ancestor in Path::new(group.trim_start_matches('/')).ancestors() {
            let limit = read(&Path::new(root).join(ancestor).join(file));
            limits.extend(limit.trim().parse::<usize>().ok());
        }
    }
    limits.into_iter().min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn smallest_limit_of_the_machine_and_the_cgroups_applies() {
        for (cgroups, expected) in [("0::/", 8192), ("0::/a/b", 5000), ("4:memory:/c\n0::/", 3000)]
        {
            let limit = smallest_limit(|path| {
                let content = match path.to_str().unwrap() {
                    "/proc/meminfo" => "MemTotal:    8 kB\nMemFree:    1 kB\n",
                    "/proc/self/cgroup" => cgroups,
                    "/sys/fs/cgroup/a/b/memory.max" => "max\n",
                    "/sys/fs/cgroup/a/memory.max" => "5000\n",
                    "/sys/fs/cgroup/memory/memory.limit_in_bytes" => "3000\n",
                    _ => "",
                };
                content.to_owned()
            });
            assert_eq!(limit, Some(expected), "{cgroups}");
        }
    }

    #[test]
    fn memory_is_known_without_proc() {
        let bytes = smallest_limit(|_| String::new()).unwrap();
        // A cgroup can only lower it.
        assert!((memory_bytes().unwrap()..1 << 48).contains(&bytes), "{bytes}");
    }
}
