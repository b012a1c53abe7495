//! How much memory the control groups of this process allow. If it uses more, the kernel kills it without a message.

use std::fs::read_to_string;
use std::path::{Path, PathBuf};

use weft_types::ByteSize;

/// The group with the lowest limit, and that limit. `None` if no limit is visible.
pub(super) fn tightest() -> Option<(ByteSize, PathBuf)> {
    tightest_in("memory", ["memory.max", "memory.limit_in_bytes"])
}

/// Bytes of the host's reserved huge pages that this process may use. Regions use them where they fit, which does not
/// count towards the limits above. A pod that did not request any may not use them.
pub(super) fn huge_pages() -> u64 {
    // `/proc/meminfo` has only those of the default size, which is 512 MiB where pages have 64 KiB.
    let there =
        huge_pages_of(&read_to_string("/sys/kernel/mm/hugepages/hugepages-2048kB/nr_hugepages").unwrap_or_default());
    let allowed = tightest_in("hugetlb", ["hugetlb.2MB.max", "hugetlb.2MB.limit_in_bytes"]);
    allowed.map_or(there, |(allowed, _)| there.min(allowed.bytes()))
}

fn tightest_in(controller: &str, files: [&str; 2]) -> Option<(ByteSize, PathBuf)> {
    tightest_of(&read_to_string("/proc/self/cgroup").ok()?, Path::new("/sys/fs/cgroup"), controller, files)
}

fn huge_pages_of(count: &str) -> u64 {
    count.trim().parse::<u64>().unwrap_or(0).saturating_mul(2 << 20)
}

/// `ours` is `/proc/self/cgroup`, with a line for each hierarchy: `number:controllers:path`. That of version 2 names no
/// controllers. `files` are the names of the file with the limit, in version 2 and in version 1.
fn tightest_of(
    ours: &str,
    mounted: &Path,
    controller: &str,
    [file, file_of_v1]: [&str; 2],
) -> Option<(ByteSize, PathBuf)> {
    let mut limits = Vec::new();
    for line in ours.lines() {
        let mut parts = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(path)) = (parts.next(), parts.next()) else { continue };
        let (root, file) = match controllers {
            "" => (mounted.to_owned(), file),
            named if named == controller => (mounted.join(named), file_of_v1),
            _ => continue,
        };
        // The limits of all parent groups apply, too. In a container, the path may be that of the host: then only the
        // root exists here, and it is the container's own group.
        for group in Path::new(path.trim_start_matches('/')).ancestors() {
            let group = root.join(group);
            // Without a limit, the file contains "max".
            let limit = read_to_string(group.join(file)).ok().and_then(|limit| limit.trim().parse::<u64>().ok());
            limits.extend(limit.map(|bytes| (ByteSize::from_bytes(bytes), group)));
        }
    }
    limits.into_iter().min_by_key(|(limit, _)| limit.bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_all_parent_groups_counts_in_either_version() {
        let mounted = tempfile::tempdir().unwrap();
        let mounted = mounted.path();
        let limit = |file: &str, text: &str| {
            let file = mounted.join(file);
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(file, text).unwrap();
        };
        let files = ["memory.max", "memory.limit_in_bytes"];
        let found = |ours| tightest_of(ours, mounted, "memory", files).map(|(limit, group)| (limit.bytes(), group));
        limit("pod/memory.max", "4096\n");
        limit("pod/node/memory.max", "max\n");
        limit("memory/memory.limit_in_bytes", "8192\n");
        assert_eq!(found("0::/pod/node\n"), Some((4096, mounted.join("pod"))));
        assert_eq!(found("5:cpu:/pod\n4:memory:/docker/it\n0::/\n"), Some((8192, mounted.join("memory"))));
        assert_eq!(found("0::/\n"), None);
    }

    #[test]
    fn reserved_huge_pages_are_counted_in_bytes() {
        assert_eq!([huge_pages_of("16\n"), huge_pages_of("")], [32 << 20, 0]);
    }
}
