//! A port of an RDMA device, opened, with a protection domain of its own.

use std::ffi::{CStr, c_void};
use std::fmt;
use std::net::Ipv6Addr;
use std::ptr::null_mut;
use std::sync::Arc;

use crate::RdmaConfig;
use crate::sysfs::DeviceFolder;
use crate::verbs::values::{LINK_LAYER_ETHERNET, MTU_4096, PORT_ACTIVE};
use crate::verbs::{Context, PortAttributes, Verbs, created, done};

/// Most ports that are used: twice those of the largest hosts.
const PORTS_MAX: usize = 16;

/// An open port. `Display` describes it for operators.
#[derive(Debug)]
pub(crate) struct Port {
    pub(crate) domain: Domain,
    /// Device and number, such as `mlx5_0:1`.
    pub(crate) name: String,
    pub(crate) number: u8,
    pub(crate) is_roce: bool,
    pub(crate) gid_index: u8,
    pub(crate) gid: Ipv6Addr,
    pub(crate) lid: u16,
    /// As `enum ibv_mtu`.
    pub(crate) mtu: u32,
    pub(crate) traffic_class: u8,
    pub(crate) numa_node: Option<u32>,
}

/// An open device and a protection domain, which are closed when this is dropped.
#[derive(Debug)]
pub(crate) struct Domain {
    pub(crate) verbs: &'static Verbs,
    pub(crate) context: *mut Context,
    pub(crate) pd: *mut c_void,
}

// SAFETY: libibverbs allows all calls on a context and a protection domain from any thread, also at the same time.
unsafe impl Send for Domain {}
// SAFETY: as above.
unsafe impl Sync for Domain {}

impl Port {
    /// Opens the ports that a configuration names. Also returns what is wrong, each with its remedy.
    pub(crate) fn open_all(config: &RdmaConfig) -> (Vec<Arc<Self>>, Vec<String>) {
        let devices = match Verbs::get().and_then(DeviceList::get) {
            Ok(devices) => devices,
            Err(problem) => return (Vec::new(), vec![problem]),
        };
        let mut all = Vec::new();
        for (name, device) in devices.named() {
            all.extend(DeviceFolder::of(&name).ports().into_iter().map(|number| (name.clone(), number, device)));
        }
        all.sort();
        let mut problems = Vec::new();
        let mut chosen = if config.devices.is_empty() { all.clone() } else { Vec::new() };
        for wanted in config.devices.iter().map(|wanted| wanted.trim()) {
            let named = all.iter().filter(|(name, number, _)| wanted == name || wanted == format!("{name}:{number}"));
            if named.clone().next().is_none() {
                let names: Vec<_> = all.iter().map(|(name, number, _)| format!("{name}:{number}")).collect();
                problems.push(format!(
                    "there is no RDMA device {wanted}, only {}: correct `rdma.devices`",
                    names.join(", ")
                ));
            }
            let new: Vec<_> = named.filter(|port| !chosen.contains(port)).cloned().collect();
            chosen.extend(new);
        }
        let mut ports = Vec::new();
        let mut unusable = Vec::new();
        for (name, number, device) in chosen {
            match Self::open(&devices, device, &name, number, config) {
                Ok(port) => ports.push(Arc::new(port)),
                Err(why) => unusable.push(format!("the RDMA port {name}:{number} {why}")),
            }
        }
        // Hosts have ports that are not meant to be used.
        if !config.devices.is_empty() || ports.is_empty() {
            problems.extend(unusable);
        }
        if ports.len() > PORTS_MAX {
            problems.push(format!("{PORTS_MAX} of {} RDMA ports are used: name fewer in `rdma.devices`", ports.len()));
            ports.truncate(PORTS_MAX);
        }
        (ports, problems)
    }

    fn open(
        list: &DeviceList,
        device: *mut c_void,
        name: &str,
        number: u8,
        config: &RdmaConfig,
    ) -> Result<Self, String> {
        let verbs = list.verbs;
        let unopened = |why| format!("is of no use ({why}): give the node access to /dev/infiniband");
        // SAFETY: the device is one of the list, which is alive.
        let context = created("open it", unsafe { (verbs.open_device)(device) }).map_err(unopened)?;
        let mut domain = Domain { verbs, context, pd: null_mut() };
        // SAFETY: the context is open.
        domain.pd = created("allocate a protection domain", unsafe { (verbs.alloc_pd)(context) }).map_err(unopened)?;
        let mut attributes = PortAttributes::default();
        // SAFETY: the context is open, and the structure is at least as large as the library's.
        done("query it", unsafe { (verbs.query_port)(context, number, &raw mut attributes) }).map_err(unopened)?;
        if attributes.state != PORT_ACTIVE {
            return Err("is not active: check its cable and its interface, and restart the node".to_owned());
        }
        let folder = DeviceFolder::of(name);
        let is_roce = u32::from(attributes.link_layer) == LINK_LAYER_ETHERNET;
        let gid_index = config.gid_index.or_else(|| if is_roce { folder.best_roce_gid(number) } else { Some(0) });
        let gid_index =
            gid_index.ok_or("has no GID of RoCE v2: give its interface an address, in the node's network namespace")?;
        let gid = folder.gid(number, gid_index);
        Ok(Self {
            domain,
            name: format!("{name}:{number}"),
            number,
            is_roce,
            gid_index,
            gid: gid
                .ok_or_else(|| format!("has no GID at index {gid_index}: correct `rdma.gid_index`, or leave it out"))?,
            lid: attributes.lid,
            mtu: attributes.active_mtu.clamp(1, MTU_4096),
            traffic_class: config.traffic_class,
            numa_node: folder.numa_node(),
        })
    }

    /// Most payload of a packet, in bytes.
    pub(crate) fn mtu_bytes(&self) -> u32 {
        128 << self.mtu
    }
}

impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.is_roce { "RoCE" } else { "InfiniBand" };
        write!(
            f,
            "{} ({kind}, GID {} {}, MTU {})",
            self.name,
            self.gid_index,
            self.gid.to_canonical(),
            self.mtu_bytes()
        )
    }
}

impl Drop for Domain {
    fn drop(&mut self) {
        // SAFETY: all that was created in the domain keeps its port alive, so nothing of that is left.
        unsafe {
            if !self.pd.is_null() {
                (self.verbs.dealloc_pd)(self.pd);
            }
            (self.verbs.close_device)(self.context);
        }
    }
}

/// The host's devices: at least one.
struct DeviceList {
    verbs: &'static Verbs,
    devices: *mut *mut c_void,
    count: usize,
}

impl DeviceList {
    fn get(verbs: &'static Verbs) -> Result<Self, String> {
        const NONE: &str = "there is no RDMA device: load its driver, install ibverbs-providers, and give the node access \
                            to /dev/infiniband";
        let mut count = 0;
        // SAFETY: the count is written only during the call.
        let devices = created("list", unsafe { (verbs.get_device_list)(&raw mut count) }).map_err(|_| NONE)?;
        let list = Self { verbs, devices, count: usize::try_from(count).unwrap_or(0) };
        if list.count > 0 { Ok(list) } else { Err(NONE.to_owned()) }
    }

    fn named(&self) -> impl Iterator<Item = (String, *mut c_void)> {
        (0..self.count).map(|number| {
            // SAFETY: the list has so many devices, each with a name that ends with a zero.
            unsafe {
                let device = *self.devices.add(number);
                (CStr::from_ptr((self.verbs.get_device_name)(device)).to_string_lossy().into_owned(), device)
            }
        })
    }
}

impl Drop for DeviceList {
    fn drop(&mut self) {
        // SAFETY: the list is the library's. Devices that were opened stay valid.
        unsafe { (self.verbs.free_device_list)(self.devices) }
    }
}
