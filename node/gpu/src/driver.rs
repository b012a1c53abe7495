//! The driver calls that weft uses, wrapped to return results. Only this file deals with the driver's raw pointers.
//!
//! cudarc looks up each symbol when it is first called, and panics if it is missing. So [`missing`] checks for all of
//! them before anything else, and [`batches`] for [`BATCH`] before copies are batched.

use std::ffi::{CStr, c_int, c_void};
use std::ptr;

use cudarc::driver::sys::{self, CUresult};

pub(crate) use sys::{CUcontext, CUevent, CUstream};

use crate::error::Refused;

type Outcome<T> = Result<T, Refused>;

/// The calls that a driver must have.
const NEEDED: &[&str] = &[
    "cuInit",
    "cuDriverGetVersion",
    "cuDeviceGetCount",
    "cuDeviceGet",
    "cuDeviceGetName",
    "cuDeviceTotalMem_v2",
    "cuDevicePrimaryCtxRetain",
    "cuDevicePrimaryCtxRelease_v2",
    "cuCtxPushCurrent_v2",
    "cuCtxPopCurrent_v2",
    "cuGetErrorName",
    "cuStreamCreate",
    "cuStreamDestroy_v2",
    "cuStreamSynchronize",
    "cuStreamWaitEvent",
    "cuEventCreate",
    "cuEventDestroy_v2",
    "cuEventRecord",
    "cuEventSynchronize",
    "cuMemGetInfo_v2",
    "cuMemAlloc_v2",
    "cuMemFree_v2",
    "cuMemGetAddressRange_v2",
    "cuPointerGetAttribute",
    "cuMemHostAlloc",
    "cuMemFreeHost",
    "cuMemHostRegister_v2",
    "cuMemHostUnregister",
    "cuMemcpyHtoD_v2",
    "cuMemcpyDtoH_v2",
    "cuMemcpyHtoDAsync_v2",
    "cuMemcpyDtoHAsync_v2",
    "cuMemcpyDtoDAsync_v2",
    "cuMemsetD8Async",
];

/// The call for many copies at once, and the version of the driver that introduced it.
const BATCH: (&str, i32) = ("cuMemcpyBatchAsync", 12_080);

/// Calls a function of the driver.
macro_rules! call {
    ($name:ident($($argument:expr),*)) => {{
        // SAFETY: the symbol exists (see `missing`). Results are written to local variables. Handles and addresses come
        // from their owners (a stream, an event, a context, memory), and are valid while these exist. For a device
        // address that is invalid, the driver returns an error.
        let code = unsafe { sys::$name($($argument),*) };
        refused(stringify!($name), code)
    }};
}

fn refused(call: &'static str, code: CUresult) -> Outcome<()> {
    if code == CUresult::CUDA_SUCCESS {
        return Ok(());
    }
    let mut name = ptr::null();
    // SAFETY: the symbol exists; the name is a static string of the driver.
    let named = unsafe {
        let known = sys::cuGetErrorName(code, &raw mut name) == CUresult::CUDA_SUCCESS && !name.is_null();
        known.then(|| CStr::from_ptr(name).to_string_lossy().into_owned())
    };
    Err(Refused { call, code: code as u32, name: named.unwrap_or_else(|| "an unknown error".to_owned()) })
}

/// Whether there is a driver library to load.
pub(crate) fn is_present() -> bool {
    // SAFETY: loading the driver's library runs its initialisers, as the engine's own use of it does.
    unsafe { sys::is_culib_present() }
}

/// The first needed call that the driver does not have, because it is too old.
pub(crate) fn missing() -> Option<&'static str> {
    NEEDED.iter().copied().find(|name| !has(name))
}

/// Whether a driver of this version takes many copies in one call.
pub(crate) fn batches(version: i32) -> bool {
    version >= BATCH.1 && has(BATCH.0)
}

fn has(name: &str) -> bool {
    // SAFETY: the library exists; the symbol is looked up, but not called.
    unsafe { sys::culib().get::<unsafe extern "C" fn()>(name.as_bytes()).is_ok() }
}

pub(crate) fn init() -> Outcome<()> {
    call!(cuInit(0))
}

pub(crate) fn version() -> Outcome<i32> {
    let mut version = 0;
    call!(cuDriverGetVersion(&raw mut version)).map(|()| version)
}

pub(crate) fn device_count() -> Outcome<c_int> {
    let mut count = 0;
    call!(cuDeviceGetCount(&raw mut count)).map(|()| count)
}

pub(crate) fn device(ordinal: c_int) -> Outcome<c_int> {
    let mut device = 0;
    call!(cuDeviceGet(&raw mut device, ordinal)).map(|()| device)
}

pub(crate) fn device_name(device: c_int) -> Outcome<String> {
    let mut name = [0_u8; 256];
    let len = c_int::try_from(name.len() - 1).expect("256 is an int");
    call!(cuDeviceGetName(name.as_mut_ptr().cast(), len, device))?;
    Ok(CStr::from_bytes_until_nul(&name).map(|name| name.to_string_lossy().into_owned()).unwrap_or_default())
}

pub(crate) fn device_memory(device: c_int) -> Outcome<usize> {
    let mut bytes = 0;
    call!(cuDeviceTotalMem_v2(&raw mut bytes, device)).map(|()| bytes)
}

pub(crate) fn free_memory() -> Outcome<usize> {
    let mut free = 0;
    let mut total = 0;
    call!(cuMemGetInfo_v2(&raw mut free, &raw mut total)).map(|()| free)
}

pub(crate) fn retain(device: c_int) -> Outcome<CUcontext> {
    let mut context = ptr::null_mut();
    call!(cuDevicePrimaryCtxRetain(&raw mut context, device)).map(|()| context)
}

pub(crate) fn release(device: c_int) -> Outcome<()> {
    call!(cuDevicePrimaryCtxRelease_v2(device))
}

pub(crate) fn push(context: CUcontext) -> Outcome<()> {
    call!(cuCtxPushCurrent_v2(context))
}

pub(crate) fn pop() -> Outcome<()> {
    let mut context = ptr::null_mut();
    call!(cuCtxPopCurrent_v2(&raw mut context))
}

pub(crate) fn stream_create() -> Outcome<CUstream> {
    let mut stream = ptr::null_mut();
    let flags = sys::CUstream_flags::CU_STREAM_NON_BLOCKING as u32;
    call!(cuStreamCreate(&raw mut stream, flags)).map(|()| stream)
}

pub(crate) fn stream_destroy(stream: CUstream) -> Outcome<()> {
    call!(cuStreamDestroy_v2(stream))
}

pub(crate) fn stream_synchronize(stream: CUstream) -> Outcome<()> {
    call!(cuStreamSynchronize(stream))
}

pub(crate) fn stream_wait(stream: CUstream, event: CUevent) -> Outcome<()> {
    call!(cuStreamWaitEvent(stream, event, 0))
}

/// Creates an event without timing, which nobody reads. Who waits for it sleeps.
pub(crate) fn event_create() -> Outcome<CUevent> {
    let mut event = ptr::null_mut();
    let flags = sys::CUevent_flags::CU_EVENT_DISABLE_TIMING as u32 | sys::CUevent_flags::CU_EVENT_BLOCKING_SYNC as u32;
    call!(cuEventCreate(&raw mut event, flags)).map(|()| event)
}

pub(crate) fn event_destroy(event: CUevent) -> Outcome<()> {
    call!(cuEventDestroy_v2(event))
}

pub(crate) fn event_record(event: CUevent, stream: CUstream) -> Outcome<()> {
    call!(cuEventRecord(event, stream))
}

/// Waits for an event.
pub(crate) fn event_synchronize(event: CUevent) -> Outcome<()> {
    call!(cuEventSynchronize(event))
}

pub(crate) fn alloc(bytes: usize) -> Outcome<u64> {
    let mut address = 0;
    call!(cuMemAlloc_v2(&raw mut address, bytes)).map(|()| address)
}

pub(crate) fn free(address: u64) -> Outcome<()> {
    call!(cuMemFree_v2(address))
}

/// Start and length of the allocation that contains an address.
pub(crate) fn allocation_of(address: u64) -> Outcome<(u64, usize)> {
    let mut base = 0;
    let mut bytes = 0;
    call!(cuMemGetAddressRange_v2(&raw mut base, &raw mut bytes, address)).map(|()| (base, bytes))
}

/// Whether an address is the device's own memory.
pub(crate) fn is_device_memory(address: u64) -> Outcome<bool> {
    let mut kind = 0_u32;
    let attribute = sys::CUpointer_attribute::CU_POINTER_ATTRIBUTE_MEMORY_TYPE;
    call!(cuPointerGetAttribute((&raw mut kind).cast::<c_void>(), attribute, address))?;
    Ok(kind == sys::CUmemorytype::CU_MEMORYTYPE_DEVICE as u32)
}

/// Allocates host memory that devices read and write directly.
pub(crate) fn alloc_host(bytes: usize) -> Outcome<*mut c_void> {
    let mut base = ptr::null_mut();
    call!(cuMemHostAlloc(&raw mut base, bytes, sys::CU_MEMHOSTALLOC_PORTABLE)).map(|()| base)
}

pub(crate) fn free_host(base: *mut c_void) -> Outcome<()> {
    call!(cuMemFreeHost(base))
}

/// Registers host memory for all contexts of the process.
pub(crate) fn register(base: usize, bytes: usize) -> Outcome<()> {
    call!(cuMemHostRegister_v2(ptr::without_provenance_mut(base), bytes, sys::CU_MEMHOSTREGISTER_PORTABLE))
}

pub(crate) fn unregister(base: usize) -> Outcome<()> {
    call!(cuMemHostUnregister(ptr::without_provenance_mut(base)))
}

/// Direction of a copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Direction {
    ToDevice,
    ToHost,
}

/// Starts a copy.
///
/// # Safety
/// Until the stream has completed the copy, the host's bytes stay mapped, and nobody else writes them, or reads them if
/// the copy is to the host.
pub(crate) unsafe fn copy(
    direction: Direction,
    device: u64,
    host: usize,
    bytes: usize,
    stream: CUstream,
) -> Outcome<()> {
    match direction {
        Direction::ToDevice => call!(cuMemcpyHtoDAsync_v2(device, ptr::with_exposed_provenance(host), bytes, stream)),
        Direction::ToHost => call!(cuMemcpyDtoHAsync_v2(ptr::with_exposed_provenance_mut(host), device, bytes, stream)),
    }
}

/// Starts many copies, which run in any order. If one is refused, others may have started.
///
/// # Safety
/// As for [`copy`].
pub(crate) unsafe fn copy_batch(
    direction: Direction,
    to: &mut [u64],
    from: &mut [u64],
    bytes: &mut [usize],
    stream: CUstream,
) -> Outcome<()> {
    assert!(to.len() == from.len() && to.len() == bytes.len(), "an address on each side and a length for each copy");
    let nowhere = sys::CUmemLocation { type_: sys::CUmemLocationType::CU_MEM_LOCATION_TYPE_INVALID, id: 0 };
    let mut attributes = sys::CUmemcpyAttributes {
        srcAccessOrder: match direction {
            // A loaded block does not change, so it may be read before earlier work of the stream has ended.
            Direction::ToDevice => sys::CUmemcpySrcAccessOrder::CU_MEMCPY_SRC_ACCESS_ORDER_ANY,
            // The engine may still be computing what is to be stored.
            Direction::ToHost => sys::CUmemcpySrcAccessOrder::CU_MEMCPY_SRC_ACCESS_ORDER_STREAM,
        },
        srcLocHint: nowhere,
        dstLocHint: nowhere,
        flags: 0,
    };
    let mut of_all = 0;
    let mut failed = 0;
    call!(cuMemcpyBatchAsync(
        to.as_mut_ptr(),
        from.as_mut_ptr(),
        bytes.as_mut_ptr(),
        to.len(),
        &raw mut attributes,
        &raw mut of_all,
        1,
        &raw mut failed,
        stream
    ))
}

pub(crate) fn copy_on_device(to: u64, from: u64, bytes: usize, stream: CUstream) -> Outcome<()> {
    call!(cuMemcpyDtoDAsync_v2(to, from, bytes, stream))
}

pub(crate) fn fill(to: u64, value: u8, bytes: usize, stream: CUstream) -> Outcome<()> {
    call!(cuMemsetD8Async(to, value, bytes, stream))
}

/// Copies to the device, and returns when the host's bytes may change.
pub(crate) fn write(to: u64, from: &[u8]) -> Outcome<()> {
    call!(cuMemcpyHtoD_v2(to, from.as_ptr().cast(), from.len()))
}

/// Copies from the device, and returns when it is done.
pub(crate) fn read(to: &mut [u8], from: u64) -> Outcome<()> {
    call!(cuMemcpyDtoH_v2(to.as_mut_ptr().cast(), from, to.len()))
}
