//! Checks whether there is enough memory for a configuration: for blocks, and for what the parts of a node need in
//! addition.
//!
//! Without this check, too much memory would be noticed only when engines fill it: the kernel kills a process if the
//! host has less, or a control group allows less. If the node itself has less, it would be noticed when an engine
//! attaches.

use weft_attach::{Description, can_populate};
use weft_types::ByteSize;

use super::indexes::{self, Indexes};
use super::tiers::for_engines;
use super::{BindError, cgroup};
use crate::config::Config;
use crate::report::Openings;
use crate::{conversations, disk, object, resp, serve};

/// Memory that the node takes without any optional parts, in addition to host memory: some 30 MiB, and more when it
/// is busy.
const OWN_BYTES: u64 = 48 << 20;

/// The index of host memory takes one in so many of its bytes: 256 bytes for a block of 512 KiB.
const HOST_INDEX_SHARE: u64 = 2048;

/// Least memory that is counted for that index.
const HOST_INDEX_BYTES_MIN: u64 = 16 << 20;

/// Without huge pages, the kernel takes one in so many bytes of host memory: for each page of 4 KiB, 8 bytes in the node's
/// page tables, and 9 in the index of shared memory.
const PAGE_TABLES_SHARE: u64 = 240;

/// Regions have whole huge pages.
const HUGE_PAGE: u64 = 2 << 20;

/// Refuses a configuration that needs too much memory. Returns how much of it the indexes may take.
pub(super) fn check(config: &Config) -> Result<Indexes, BindError> {
    let total = crate::host_share::total();
    let asked = config.host_memory;
    let left = for_engines(config);
    let sizes = [("host_memory", asked), ("contract_memory", config.contract_memory.unwrap_or(asked))];
    if let Some((setting, asked)) = sizes.into_iter().find(|(_, size)| size.bytes() < HUGE_PAGE) {
        return Err(BindError::LittleMemory { setting, asked });
    }
    let set = [
        ("disk.index_memory", config.disk.as_ref().and_then(|disk| disk.index_memory)),
        ("object.index_memory", config.object.as_ref().and_then(|object| object.index_memory)),
    ];
    for (setting, asked) in set {
        if let Some(asked) = asked.filter(|asked| !(indexes::BYTES_MIN..=total.bytes()).contains(&asked.bytes())) {
            return Err(BindError::IndexMemory { setting, asked });
        }
    }
    if asked > total {
        return Err(BindError::HostMemory { asked, total });
    }
    let huge = reserved(config);
    let beside = beside(config, Indexes::least(config));
    let mut spare = u64::MAX;
    if let Some((limit, group)) = cgroup::tightest() {
        let all = asked.bytes() + sum(&beside);
        match fit(all, huge, limit.bytes(), can_populate()) {
            Fit::Yes => {
                let outside = if can_populate() { huge.min(asked.bytes()) } else { 0 };
                spare = limit.bytes().saturating_sub(all - outside);
            }
            Fit::No => return Err(BindError::GroupMemory { asked, beside, limit, group }),
            Fit::NeedsHugePages => {
                let kernel = rustix::system::uname().release().to_string_lossy().into_owned();
                return Err(BindError::OldKernel { asked, limit, group, kernel });
            }
        }
    }
    match config.contract_memory {
        Some(asked) if asked > left => Err(BindError::ContractMemory { asked, left }),
        _ => Ok(Indexes::within(config, spare)),
    }
}

/// Bytes of reserved huge pages that the node may use.
fn reserved(config: &Config) -> u64 {
    let left = for_engines(config);
    let region = config.contract_memory.unwrap_or(left).bytes();
    on_huge_pages(cgroup::huge_pages(), region, config.host_memory.bytes() - left.bytes())
}

/// Memory of page tables for so many bytes on small pages, and of the tables about prompts.
///
/// Most nodes take little of it, and earlier releases did not count it. So a limit without room for it neither keeps a
/// node from starting, nor shrinks the indexes of what it has stored.
fn tables(on_small_pages: u64) -> u64 {
    let about_prompts = (Description::MEMORY_MAX + conversations::MEMORY_MAX) as u64;
    (on_small_pages / PAGE_TABLES_SHARE).next_multiple_of(1 << 20) + about_prompts
}

/// Logs how much memory the node may take, and whether its limit leaves the indexes less than they could use.
pub(super) fn log_needs(config: &Config, indexes: Indexes) {
    let huge = if can_populate() { reserved(config).min(config.host_memory.bytes()) } else { 0 };
    let tables = tables(config.host_memory.bytes() - huge);
    let in_all = |indexes| ByteSize::from_bytes(config.host_memory.bytes() + tables + sum(&beside(config, indexes)));
    let mib = |bytes: u64| ByteSize::from_mib(bytes >> 20);
    let memory = in_all(indexes);
    tracing::info!(%memory, disk_index = %mib(indexes.disk), object_index = %mib(indexes.object),
        "the node takes at most this much memory");
    let wanted = Indexes::wanted(config);
    if let Some((limit, _)) = cgroup::tightest().filter(|(limit, _)| memory.bytes() - huge > limit.bytes()) {
        tracing::warn!(%limit, needed = %mib(in_all(wanted).bytes() - huge),
            "the memory limit leaves too little for page tables and the tables about prompts, so the kernel may kill the \
             node once it is full: raise the limit, or lower host_memory");
    }
    if indexes != wanted {
        tracing::info!(needed = %in_all(wanted),
            "the memory limit leaves the indexes less than their default: small blocks may not fill the tiers");
    }
}

/// Logs that reserved huge pages stay unused, for which the kernel is too old.
pub(super) fn log_unused_huge_pages() {
    let there = ByteSize::from_bytes(cgroup::huge_pages());
    if there.bytes() > 0 && !can_populate() {
        tracing::warn!(
            %there,
            kernel = %rustix::system::uname().release().to_string_lossy(),
            "reserved huge pages stay unused: the node uses them with Linux 5.14 or later. Upgrade the kernel, or release \
             them"
        );
    }
}

/// Whether a node's memory fits into its control group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fit {
    Yes,
    No,
    /// Only with reserved huge pages, which this kernel cannot give to a node.
    NeedsHugePages,
}

/// `all` is the memory that the node may take, of which `huge` bytes may be on reserved huge pages, beside the group's
/// `limit`. Those are only used if the kernel `can_populate` them: see [`can_populate`].
fn fit(all: u64, huge: u64, limit: u64, can_populate: bool) -> Fit {
    match (all <= limit, all.saturating_sub(huge) <= limit) {
        (true, _) => Fit::Yes,
        (false, true) if can_populate => Fit::Yes,
        (false, true) => Fit::NeedsHugePages,
        (false, false) => Fit::No,
    }
}

/// Memory that may be taken in addition to host memory, by the node itself and for each setting.
fn beside(config: &Config, indexes: Indexes) -> Vec<(&'static str, ByteSize)> {
    let for_peers = if config.identity.is_some() { serve::memory() } else { 0 };
    let parts = [
        ("itself", Some(OWN_BYTES + (config.host_memory.bytes() / HOST_INDEX_SHARE).max(HOST_INDEX_BYTES_MIN))),
        (
            "for disk",
            config.disk.as_ref().map(|disk| {
                disk::memory(disk) + Openings::memory(disk.size) + indexes.disk + indexes.conversations + for_peers
            }),
        ),
        ("for object", config.object.as_ref().map(|object| object::memory(object) + indexes.object)),
        ("for resp", config.resp.as_ref().map(resp::memory)),
    ];
    let mut set = Vec::new();
    for (part, bytes) in parts {
        if let Some(bytes) = bytes {
            set.push((part, ByteSize::from_mib(bytes.div_ceil(1 << 20))));
        }
    }
    set
}

pub(super) fn sum(parts: &[(&str, ByteSize)]) -> u64 {
    parts.iter().map(|(_, size)| size.bytes()).sum()
}

/// How much of the host memory may be on huge pages, of which `there` bytes exist. An engine's region uses them as a
/// whole or not at all; if not, at most the memory of the Redis port does.
fn on_huge_pages(there: u64, region: u64, of_resp: u64) -> u64 {
    if there < region / HUGE_PAGE * HUGE_PAGE { there.min(of_resp) } else { there }
}

#[cfg(test)]
mod tests {
    use weft_service::config::IdentityFiles;

    use super::*;
    use crate::{DiskConfig, Folders, ObjectConfig, RespConfig};

    #[test]
    fn a_region_that_does_not_fit_on_the_huge_pages_takes_none() {
        let mib = |mib: u64| mib << 20;
        assert_eq!(on_huge_pages(mib(64), mib(64) + 1, 0), mib(64), "regions have whole huge pages");
        assert_eq!(on_huge_pages(mib(64), mib(66), 0), 0);
        assert_eq!(on_huge_pages(mib(64), mib(66), mib(10)), mib(10));
    }

    #[test]
    fn a_kernel_that_cannot_populate_huge_pages_is_refused_only_if_they_are_needed() {
        for (all, huge, limit, expected) in [
            (10, 0, 10, [Fit::Yes, Fit::Yes]),
            (10, 8, 10, [Fit::Yes, Fit::Yes]),
            (10, 8, 2, [Fit::NeedsHugePages, Fit::Yes]),
            (10, 8, 1, [Fit::No, Fit::No]),
        ] {
            assert_eq!([false, true].map(|can| fit(all, huge, limit, can)), expected, "{all} {huge} {limit}");
        }
        let asked = ByteSize::from_mib(64);
        let limit = ByteSize::from_mib(8);
        let kernel = "5.10.0-28-amd64".to_owned();
        let message = BindError::OldKernel { asked, limit, group: "/pod".into(), kernel }.to_string();
        assert!(message.contains("5.10.0-28-amd64") && message.contains("5.14"), "{message}");
    }

    /// A node with every part, and tiers of these sizes.
    fn with_all(host_gib: u64, drives: usize, disk_gib: u64, object_gib: u64) -> Config {
        let mut config = Config::new("n1".parse().unwrap());
        let gib = |gib: u64| ByteSize::from_mib(gib << 10);
        let folders = Folders::new((0..drives).map(|drive| format!("/nowhere/{drive}").into()).collect());
        config.host_memory = gib(host_gib);
        config.identity = Some(IdentityFiles { cert: "cert".into(), key: "key".into(), ca: "ca".into() });
        config.disk = Some(DiskConfig::new(folders.unwrap(), gib(disk_gib)));
        config.object = Some(ObjectConfig::new("s3://bucket", gib(object_gib)));
        config.resp = Some(RespConfig::new("127.0.0.1:6379".parse().unwrap()));
        config
    }

    #[test]
    fn the_chart_asks_for_what_a_node_wants() {
        for (host, drives, disk, object) in
            [(32, 1, 16, 16), (32, 1, 2048, 10_240), (1024, 8, 28_672, 102_400), (2048, 24, 1024, 1024)]
        {
            // `weft.overhead` in charts/weft/templates/_helpers.tpl, in MiB.
            let chart = 1888 + host * 1024 / 208 + 64 * drives as u64 + disk * 5 / 16 + (object / 4).min(8192);
            let config = with_all(host, drives, disk, object);
            let beside = beside(&config, Indexes::wanted(&config));
            assert!(sum(&beside) + tables(host << 30) <= chart << 20, "{chart} MiB: {beside:?}");
        }
    }

    #[test]
    fn the_error_lists_what_takes_memory() {
        let alone = Config::new("n1".parse().unwrap());
        assert_eq!(beside(&alone, Indexes::least(&alone)), [("itself", ByteSize::from_mib(64))]);
        let config = with_all(32, 1, 2048, 10_240);
        let without_peers = Config { identity: None, ..config.clone() };
        let [beside, without_peers] = [&config, &without_peers].map(|config| beside(config, Indexes::least(config)));
        assert_eq!(sum(&beside) - sum(&without_peers), serve::memory(), "peers read from disk, too");
        assert!(sum(&beside) <= 2 << 30, "the charts of earlier releases give it 2 GiB: {beside:?}");
        let asked = config.host_memory;
        let limit = config.host_memory;
        let message = BindError::GroupMemory { asked, beside, limit, group: "/group".into() }.to_string();
        assert!(message.contains("need 64MiB itself, ") && message.contains("MiB for object, "), "{message}");
    }
}
