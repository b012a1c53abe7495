//! The part of libibverbs that is used, as in `infiniband/verbs.h` of rdma-core 44. Its layouts are those of the stable ABI
//! `IBVERBS_1.1`; a test compares them with the header. Structures that the library allocates end with their last field
//! that is read.

use std::ffi::{c_char, c_int, c_uint, c_void};
use std::sync::OnceLock;

use libloading::Library;

/// Values of the header's enums.
pub(crate) mod values {
    macro_rules! values {
        ($($name:ident = $value:expr,)+) => {
            $(pub(crate) const $name: u32 = $value;)+
            #[cfg(test)]
            pub(super) const ALL: &[(&str, u32)] = &[$((stringify!($name), $name)),+];
        };
    }

    values! {
        ACCESS_LOCAL_WRITE = 1,
        ACCESS_REMOTE_READ = 1 << 2,
        ACCESS_RELAXED_ORDERING = 1 << 20,
        LINK_LAYER_ETHERNET = 2,
        MTU_4096 = 5,
        PORT_ACTIVE = 4,
        QPS_INIT = 1,
        QPS_RTR = 2,
        QPS_RTS = 3,
        QPS_ERR = 6,
        QPT_RC = 2,
        QP_STATE = 1,
        QP_ACCESS_FLAGS = 1 << 3,
        QP_PKEY_INDEX = 1 << 4,
        QP_PORT = 1 << 5,
        QP_AV = 1 << 7,
        QP_PATH_MTU = 1 << 8,
        QP_TIMEOUT = 1 << 9,
        QP_RETRY_CNT = 1 << 10,
        QP_RNR_RETRY = 1 << 11,
        QP_RQ_PSN = 1 << 12,
        QP_MAX_QP_RD_ATOMIC = 1 << 13,
        QP_MIN_RNR_TIMER = 1 << 15,
        QP_SQ_PSN = 1 << 16,
        QP_MAX_DEST_RD_ATOMIC = 1 << 17,
        QP_DEST_QPN = 1 << 20,
        WC_SUCCESS = 0,
        WR_RDMA_READ = 4,
    }
}

/// `ibv_context`, with the functions that the header calls inline.
#[repr(C)]
pub(crate) struct Context {
    _device_and_11_functions: [usize; 12],
    pub(crate) poll_cq: unsafe extern "C" fn(*mut c_void, c_int, *mut Completion) -> c_int,
    pub(crate) req_notify_cq: unsafe extern "C" fn(*mut c_void, c_int) -> c_int,
    _12_functions: [usize; 12],
    pub(crate) post_send: unsafe extern "C" fn(*mut Qp, *mut SendRequest, *mut *mut SendRequest) -> c_int,
}

/// `ibv_port_attr`, with room for the fields of later releases.
#[repr(C)]
#[derive(Default)]
pub(crate) struct PortAttributes {
    pub(crate) state: u32,
    _max_mtu: u32,
    pub(crate) active_mtu: u32,
    _table_flags_and_counters: [u16; 11],
    pub(crate) lid: u16,
    _subnet_and_speed: [u8; 10],
    pub(crate) link_layer: u8,
    _later: [u32; 16],
}

/// `ibv_mr`.
#[repr(C)]
pub(crate) struct Mr {
    _context_pd_and_range: [usize; 4],
    _handle: u32,
    pub(crate) lkey: u32,
    pub(crate) rkey: u32,
}

/// `ibv_comp_channel`.
#[repr(C)]
pub(crate) struct Channel {
    _context: usize,
    pub(crate) fd: c_int,
}

/// `ibv_qp`.
#[repr(C)]
pub(crate) struct Qp {
    _context_pd_and_queues: [usize; 6],
    _handle: u32,
    pub(crate) qp_num: u32,
}

/// `ibv_qp_init_attr`.
#[repr(C)]
pub(crate) struct QpInit {
    pub(crate) qp_context: usize,
    pub(crate) send_cq: *mut c_void,
    pub(crate) recv_cq: *mut c_void,
    pub(crate) srq: usize,
    /// Most requests to send and to receive, most segments of each, and most inline bytes.
    pub(crate) cap: [u32; 5],
    pub(crate) qp_type: u32,
    pub(crate) sq_sig_all: c_int,
}

/// `ibv_ah_attr`, with its `ibv_global_route`.
#[repr(C, align(8))]
#[derive(Default)]
pub(crate) struct AddressVector {
    pub(crate) dgid: [u8; 16],
    pub(crate) flow_label: u32,
    pub(crate) sgid_index: u8,
    pub(crate) hop_limit: u8,
    pub(crate) traffic_class: u8,
    pub(crate) dlid: u16,
    pub(crate) level_path_and_rate: [u8; 3],
    pub(crate) is_global: u8,
    pub(crate) port_num: u8,
}

/// `ibv_qp_attr`.
#[repr(C)]
#[derive(Default)]
pub(crate) struct QpAttributes {
    pub(crate) qp_state: u32,
    pub(crate) cur_qp_state: u32,
    pub(crate) path_mtu: u32,
    pub(crate) migration_and_qkey: [u32; 2],
    pub(crate) rq_psn: u32,
    pub(crate) sq_psn: u32,
    pub(crate) dest_qp_num: u32,
    pub(crate) qp_access_flags: u32,
    pub(crate) cap: [u32; 5],
    pub(crate) ah_attr: AddressVector,
    pub(crate) alt_ah_attr: AddressVector,
    pub(crate) pkeys_and_draining: [u16; 3],
    pub(crate) max_rd_atomic: u8,
    pub(crate) max_dest_rd_atomic: u8,
    pub(crate) min_rnr_timer: u8,
    pub(crate) port_num: u8,
    pub(crate) timeout: u8,
    pub(crate) retry_cnt: u8,
    pub(crate) rnr_retry: u8,
    pub(crate) alt_port_and_timeout: [u8; 2],
    pub(crate) rate_limit: u32,
}

/// `ibv_sge`.
#[repr(C)]
pub(crate) struct Segment {
    pub(crate) addr: u64,
    pub(crate) length: u32,
    pub(crate) lkey: u32,
}

/// `ibv_send_wr`, for RDMA.
#[repr(C)]
pub(crate) struct SendRequest {
    pub(crate) wr_id: u64,
    pub(crate) next: usize,
    pub(crate) sg_list: *mut Segment,
    pub(crate) num_sge: c_int,
    pub(crate) opcode: u32,
    pub(crate) flags_and_immediate: [u32; 2],
    pub(crate) remote_addr: u64,
    pub(crate) rkey: u32,
    pub(crate) other_operations: [u32; 19],
}

/// `ibv_wc`.
#[repr(C)]
#[derive(Clone, Copy, Default)]
pub(crate) struct Completion {
    _wr_id: u64,
    pub(crate) status: u32,
    _details: [u32; 9],
}

macro_rules! functions {
    ($($name:ident($($argument:ty),*) $(-> $result:ty)?;)+) => {
        /// The functions of the library, which stays loaded.
        #[derive(Debug)]
        pub(crate) struct Verbs {
            $(pub(crate) $name: unsafe extern "C" fn($($argument),*) $(-> $result)?,)+
            _library: Library,
        }

        impl Verbs {
            fn of(library: Library) -> Result<Self, libloading::Error> {
                // SAFETY: the types are those of the header, and the library outlives the pointers.
                unsafe { Ok(Self { $($name: *library.get(concat!("ibv_", stringify!($name)))?,)+ _library: library }) }
            }
        }
    };
}

functions! {
    get_device_list(*mut c_int) -> *mut *mut c_void;
    free_device_list(*mut *mut c_void);
    get_device_name(*mut c_void) -> *const c_char;
    open_device(*mut c_void) -> *mut Context;
    close_device(*mut Context) -> c_int;
    query_port(*mut Context, u8, *mut PortAttributes) -> c_int;
    alloc_pd(*mut Context) -> *mut c_void;
    dealloc_pd(*mut c_void) -> c_int;
    reg_mr_iova2(*mut c_void, *mut c_void, usize, u64, c_uint) -> *mut Mr;
    dereg_mr(*mut Mr) -> c_int;
    create_comp_channel(*mut Context) -> *mut Channel;
    destroy_comp_channel(*mut Channel) -> c_int;
    create_cq(*mut Context, c_int, *mut c_void, *mut Channel, c_int) -> *mut c_void;
    destroy_cq(*mut c_void) -> c_int;
    get_cq_event(*mut Channel, *mut *mut c_void, *mut *mut c_void) -> c_int;
    ack_cq_events(*mut c_void, c_uint);
    create_qp(*mut c_void, *mut QpInit) -> *mut Qp;
    modify_qp(*mut Qp, *mut QpAttributes, c_uint) -> c_int;
    destroy_qp(*mut Qp) -> c_int;
    wc_status_str(u32) -> *const c_char;
}

impl Verbs {
    /// Loads the library, once.
    pub(crate) fn get() -> Result<&'static Self, String> {
        static VERBS: OnceLock<Result<Verbs, String>> = OnceLock::new();
        let load = || {
            // SAFETY: the library's initialisers have no preconditions.
            let library = unsafe { Library::new("libibverbs.so.1") };
            library.and_then(Self::of).map_err(|error| {
                let cause = std::error::Error::source(&error).map_or_else(|| error.to_string(), ToString::to_string);
                format!("cannot load libibverbs ({cause}): install libibverbs1 and ibverbs-providers, of rdma-core 28 or later")
            })
        };
        VERBS.get_or_init(load).as_ref().map_err(String::clone)
    }
}

/// A pointer that a function has returned, or its error.
pub(crate) fn created<T>(what: &str, pointer: *mut T) -> Result<*mut T, String> {
    if pointer.is_null() { Err(format!("cannot {what}: {}", std::io::Error::last_os_error())) } else { Ok(pointer) }
}

/// The outcome of a function that returns an error number.
pub(crate) fn done(what: &str, errno: c_int) -> Result<(), String> {
    if errno == 0 { Ok(()) } else { Err(format!("cannot {what}: {}", std::io::Error::from_raw_os_error(errno.abs()))) }
}

#[cfg(test)]
mod tests;
