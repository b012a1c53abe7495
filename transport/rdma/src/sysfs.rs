//! What Linux tells about an RDMA device in `/sys/class/infiniband` (`Documentation/ABI/stable/sysfs-class-infiniband`).

use std::fs;
use std::net::Ipv6Addr;
use std::path::{Path, PathBuf};

/// The folder of one device.
pub(crate) struct DeviceFolder(PathBuf);

impl DeviceFolder {
    pub(crate) fn of(device: &str) -> Self {
        Self(Path::new("/sys/class/infiniband").join(device))
    }

    /// The numbers of its ports.
    pub(crate) fn ports(&self) -> Vec<u8> {
        numbered(&self.0.join("ports"))
    }

    /// The NUMA node that it is attached to; `None` if the host has only one, or does not tell.
    pub(crate) fn numa_node(&self) -> Option<u32> {
        self.read("device/numa_node")?.parse().ok()
    }

    /// The GID at an index of a port's table; `None` if that entry is empty, or of another network namespace.
    pub(crate) fn gid(&self, port: u8, index: u8) -> Option<Ipv6Addr> {
        let gid: Ipv6Addr = self.read(&format!("ports/{port}/gids/{index}"))?.parse().ok()?;
        // An empty entry of InfiniBand has the prefix of the subnet.
        Some(gid).filter(|gid| gid.segments()[4..] != [0; 4])
    }

    /// Index of the GID with which a port of RoCE reaches furthest: of version 2, which is routed, and with an IPv4 address,
    /// or else one that is not link-local.
    pub(crate) fn best_roce_gid(&self, port: u8) -> Option<u8> {
        let is_routed =
            |index: &u8| self.read(&format!("ports/{port}/gid_attrs/types/{index}")).is_some_and(|it| it == "RoCE v2");
        let indices = numbered(&self.0.join(format!("ports/{port}/gids"))).into_iter().filter(is_routed);
        let gids = indices.filter_map(|index| Some((index, self.gid(port, index)?)));
        let best = gids.min_by_key(|(_, gid)| (gid.to_ipv4_mapped().is_none(), gid.is_unicast_link_local()));
        best.map(|(index, _)| index)
    }

    fn read(&self, file: &str) -> Option<String> {
        fs::read_to_string(self.0.join(file)).ok().map(|text| text.trim().to_owned())
    }
}

/// The entries of a folder whose names are numbers, in ascending order.
fn numbered(folder: &Path) -> Vec<u8> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let mut numbers: Vec<u8> = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    numbers.sort_unstable();
    numbers
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The table of a ConnectX card with one IPv4 address, as seen in a pod: the host's own entries are empty there.
    #[test]
    fn roce_takes_the_routed_gid_with_an_ipv4_address() {
        let folder = tempfile::tempdir().unwrap();
        let best_with = |entries: &[(u8, &str, &str)]| {
            for (index, kind, gid) in entries {
                for (within, text) in [("gids", gid), ("gid_attrs/types", kind)] {
                    let within = folder.path().join("ports/1").join(within);
                    fs::create_dir_all(&within).unwrap();
                    fs::write(within.join(index.to_string()), format!("{text}\n")).unwrap();
                }
            }
            DeviceFolder(folder.path().to_owned()).best_roce_gid(1)
        };
        let link_local = "fe80:0000:0000:0000:0202:c9ff:feb6:7c70";
        let ipv4 = "0000:0000:0000:0000:0000:ffff:0a01:0005";
        assert_eq!(
            best_with(&[(1, "RoCE v2", "0000:0000:0000:0000:0000:0000:0000:0000"), (4, "IB/RoCE v1", link_local)]),
            None
        );
        assert_eq!(best_with(&[(5, "RoCE v2", link_local)]), Some(5));
        assert_eq!(best_with(&[(10, "IB/RoCE v1", ipv4), (11, "RoCE v2", ipv4)]), Some(11));
    }
}
