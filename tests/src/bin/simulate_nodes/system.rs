//! Replaces the time, the randomness and the allocator of this process.
//!
//! The linker prefers the functions of a program to those of the C library. So `Instant`, `SystemTime`,
//! Tokio's timers, the keys of hash maps, UUIDs and the choices of `select!` all follow the simulation, in
//! every crate, and no code has to ask for that.
#![allow(unsafe_code, reason = "it defines an allocator, and two functions of the C library")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::ffi::{c_int, c_uint};
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use rustix::time::Timespec;

/// What all clocks show at the start: a day in January 2027.
const START: Duration = Duration::from_hours(500_000);
/// Smaller allocations are not counted.
const COUNTED_BYTES_MIN: usize = 64 << 10;

static ELAPSED_NANOS: AtomicU64 = AtomicU64::new(0);
static RANDOM_STATE: AtomicU64 = AtomicU64::new(0);
static HAS_OTHER_THREAD: AtomicBool = AtomicBool::new(false);
/// The account of new allocations; 0 for none.
static ACCOUNT: AtomicU8 = AtomicU8::new(0);
static KEPT_BYTES: [AtomicUsize; 256] = [const { AtomicUsize::new(0) }; 256];

#[global_allocator]
static ALLOCATOR: Counting = Counting;

thread_local! {
    static IS_SIMULATOR: Cell<bool> = const { Cell::new(false) };
}

/// Seeds the randomness, and makes this the only thread that may use it or a clock. Call it before the first
/// hash map is created. Errors: the standard library does not use the functions of this module.
pub(crate) fn start(seed: u64) -> Result<(), String> {
    IS_SIMULATOR.set(true);
    HAS_OTHER_THREAD.store(false, Ordering::Relaxed);
    RANDOM_STATE.store(seed, Ordering::Relaxed);
    let _keys = std::hash::RandomState::new();
    let before = Instant::now();
    advance_to(now() + Duration::from_secs(1));
    if RANDOM_STATE.load(Ordering::Relaxed) == seed || before.elapsed() != Duration::from_secs(1) {
        return Err("cannot replace getrandom and clock_gettime on this system".to_owned());
    }
    Ok(())
}

/// The simulated time since the start.
pub(crate) fn now() -> Duration {
    Duration::from_nanos(ELAPSED_NANOS.load(Ordering::Relaxed))
}

/// Sets the clocks forward; never back.
pub(crate) fn advance_to(time: Duration) {
    ELAPSED_NANOS.fetch_max(time.as_nanos() as u64, Ordering::Relaxed);
}

/// Whether a second thread has read a clock or random bytes, so that the history cannot be repeated.
pub(crate) fn has_other_thread() -> bool {
    HAS_OTHER_THREAD.load(Ordering::Relaxed)
}

/// Runs `work`, and counts its large allocations for `machine` until they are freed.
pub(crate) fn count_allocations<T>(machine: IpAddr, work: impl FnOnce() -> T) -> T {
    ACCOUNT.store(account(machine), Ordering::Relaxed);
    let result = work();
    ACCOUNT.store(0, Ordering::Relaxed);
    result
}

/// The bytes that were [counted](count_allocations) for `machine`, and are not freed yet.
pub(crate) fn kept_bytes(machine: IpAddr) -> usize {
    KEPT_BYTES[usize::from(account(machine))].load(Ordering::Relaxed)
}

fn account(machine: IpAddr) -> u8 {
    if let IpAddr::V4(ip) = machine { ip.octets()[3] } else { 0 }
}

/// The system's allocator. A large allocation has one more byte at its end, for its account.
struct Counting;

/// The layout with that byte; `None` if the allocation is not counted.
fn with_account(layout: Layout) -> Option<Layout> {
    if layout.size() < COUNTED_BYTES_MIN {
        return None;
    }
    Layout::from_size_align(layout.size() + 1, layout.align()).ok()
}

// SAFETY: each block comes from the system's allocator, and returns to it with the same layout.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let counted = with_account(layout);
        // SAFETY: the size is at least that of the caller's layout, which is not zero.
        let block = unsafe { System.alloc(counted.unwrap_or(layout)) };
        if counted.is_some() && !block.is_null() {
            let account = ACCOUNT.load(Ordering::Relaxed);
            KEPT_BYTES[usize::from(account)].fetch_add(layout.size(), Ordering::Relaxed);
            // SAFETY: this is the additional byte of the block.
            unsafe { block.add(layout.size()).write(account) };
        }
        block
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        let counted = with_account(layout);
        if counted.is_some() {
            // SAFETY: `alloc` has written this byte.
            let account = unsafe { block.add(layout.size()).read() };
            KEPT_BYTES[usize::from(account)].fetch_sub(layout.size(), Ordering::Relaxed);
        }
        // SAFETY: `alloc` has allocated the block with this layout.
        unsafe { System.dealloc(block, counted.unwrap_or(layout)) };
    }
}

fn note_thread() {
    if !IS_SIMULATOR.get() {
        HAS_OTHER_THREAD.store(true, Ordering::Relaxed);
    }
}

/// The generator splitmix64.
fn next_random() -> u64 {
    let state = RANDOM_STATE.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed);
    let mixed = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// # Safety
///
/// `buffer` must be writable for `length` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, _flags: c_uint) -> isize {
    note_thread();
    for at in 0..length {
        // SAFETY: the position is within the caller's buffer.
        unsafe { buffer.add(at).write(next_random() as u8) };
    }
    length as isize
}

/// # Safety
///
/// `time` must be writable.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(_clock: c_int, time: *mut Timespec) -> c_int {
    const { assert!(usize::BITS == 64, "only then is `Timespec` the type of the C library") };
    note_thread();
    let now = START + now();
    let now = Timespec { tv_sec: now.as_secs() as i64, tv_nsec: now.subsec_nanos().into() };
    // SAFETY: the caller passes a writable value of this type.
    unsafe { time.write(now) };
    0
}
