//! Replacements for the libc calls that the simulation must control: randomness, clocks and RocksDB's file I/O.
//!
//! This binary defines functions with libc's names, so all code in the process calls them, including C++ code. A crate
//! that looks up a symbol by name finds it only if `build.rs` exports it. Calls that don't concern the simulation are
//! passed to the kernel.
//!
//! * Randomness: after [`seed`], each thread has its own seeded stream, so the simulation thread's values don't depend
//!   on how often other threads draw. State that was initialized earlier keeps its real randomness, so the simulation
//!   runs on a thread that starts afterward.
//! * RocksDB's own randomness, which comes from `/proc`, the processor and addresses. Its database IDs decide which
//!   blocks the cache evicts, and a member handles a read differently if it misses the cache.
//! * Clocks: after the first [`set_clock`], every thread sees the time that was last set, because RocksDB's threads
//!   compare file ages with times that the simulation thread recorded. Time starts in 2100, so their timers never fire:
//!   a real wait for such a deadline doesn't end. CPU time is always real. Sleeps return at once, because RocksDB's
//!   threads sleep for a second after an error.
//! * C++'s `new`, for objects of the size of a RocksDB column family: RocksDB keeps these in a hash table keyed by
//!   address, and flushes them in table order. They get consecutive slots in an arena, so that the order doesn't depend
//!   on other allocations.
//! * Files: [`lab_simulation::disk::syncs`] decides whether a call fails, and records what is durable.
#![allow(unsafe_code, reason = "functions that C code calls, with C's pointers")]
#![allow(
    clippy::cast_possible_truncation,
    reason = "`syscall` returns a long for every call"
)]

use lab_simulation::disk::syncs;
use lab_simulation::env::EPOCH_S;
use libc::{
    c_char, c_int, c_long, c_uint, c_void, off_t, size_t, ssize_t, time_t, timespec, timeval,
};
use std::cell::Cell;
use std::ffi::{CStr, OsStr};
use std::mem::MaybeUninit;
use std::ops::RangeInclusive;
use std::os::unix::ffi::OsStrExt as _;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

/// The monotonic clocks' value at simulated time 0, in seconds. It exceeds any real machine's uptime.
const UPTIME_S: i64 = 1_000_000_000;
const SECOND_NS: u64 = 1_000_000_000;

/// The allocation sizes that are served from the arena. They include the 3088 bytes of RocksDB's object for a column
/// family.
const ARENA_SIZES: RangeInclusive<size_t> = 3 << 10..=SLOT_BYTES;
const SLOT_BYTES: usize = 4 << 10;
/// The arena's size, which is more than any run needs. Slots are never reused, and only touched pages use memory.
const ARENA_BYTES: usize = 4 << 30;

/// The arena's base address, or 0 until it is first needed.
static ARENA_BASE: AtomicUsize = AtomicUsize::new(0);

/// Simulated nanoseconds, or [`REAL`].
static NOW: AtomicU64 = AtomicU64::new(REAL);
/// Means that the kernel's clocks are used.
const REAL: u64 = u64::MAX;

static IS_SEEDED: AtomicBool = AtomicBool::new(false);
static SEED: AtomicU64 = AtomicU64::new(0);
/// The number of random words drawn for RocksDB's IDs, on any thread.
static DRAWN_FOR_IDS: AtomicU64 = AtomicU64::new(0);

thread_local! {
    /// The number of random words drawn on this thread.
    static DRAWN: Cell<u64> = const { Cell::new(0) };
    /// A `rocksdb::Random`, whose only field is its state. The state must not be 0.
    static ENGINE_RANDOM: Cell<u32> = const { Cell::new(1) };
    /// Whether this is the simulation thread.
    static IS_SIMULATION: Cell<bool> = const { Cell::new(false) };
    /// The arena bytes that this thread has allocated.
    static ARENA_USED: Cell<usize> = const { Cell::new(0) };
}

/// Makes all further kernel randomness in this process a function of `seed`.
pub(crate) fn seed(seed: u64) {
    SEED.store(seed, Ordering::Relaxed);
    IS_SEEDED.store(true, Ordering::Release);
}

/// Sets the simulated time, and marks the calling thread as the simulation thread.
pub(crate) fn set_clock(nanos: u64) {
    IS_SIMULATION.set(true);
    NOW.store(nanos, Ordering::Relaxed);
}

/// Switches back to the kernel's clocks.
pub(crate) fn clock_off() {
    NOW.store(REAL, Ordering::Relaxed);
}

/// The thread's next random word.
fn next() -> u64 {
    let drawn = DRAWN.get().wrapping_add(1);
    DRAWN.set(drawn);
    word(drawn)
}

/// The word at the position `drawn` in the seed's stream: splitmix64.
fn word(drawn: u64) -> u64 {
    let state = SEED.load(Ordering::Relaxed);
    let z = state.wrapping_add(drawn.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

fn is_simulated() -> bool {
    NOW.load(Ordering::Relaxed) != REAL
}

/// Simulated seconds and nanoseconds of the clock `id`, if it is simulated.
fn simulated(id: libc::clockid_t) -> Option<(i64, i64)> {
    let base = match id {
        libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE | libc::CLOCK_TAI => {
            EPOCH_S.cast_signed()
        }
        libc::CLOCK_PROCESS_CPUTIME_ID | libc::CLOCK_THREAD_CPUTIME_ID => return None,
        _ => UPTIME_S,
    };
    let now = Some(NOW.load(Ordering::Relaxed)).filter(|now| *now != REAL)?;
    let seconds = i64::try_from(now / SECOND_NS).unwrap_or(i64::MAX - base);
    let nanos = i64::try_from(now % SECOND_NS).unwrap_or(0);
    Some((base.saturating_add(seconds), nanos))
}

/// Sets `errno` and returns -1, as a failing libc call does.
fn fail(errno: c_int) -> c_int {
    // SAFETY: libc gives every thread a valid `errno` location.
    unsafe { libc::__errno_location().write(errno) };
    -1
}

/// # Safety
/// `buffer` must be valid for writes of `length` bytes.
#[unsafe(no_mangle)]
pub(crate) unsafe extern "C" fn getrandom(
    buffer: *mut c_void,
    length: size_t,
    flags: c_uint,
) -> ssize_t {
    if !IS_SEEDED.load(Ordering::Acquire) {
        // SAFETY: the system call has the same requirements as this function.
        return unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) as ssize_t };
    }
    let mut cursor = buffer.cast::<u8>();
    let mut left = length;
    while left > 0 {
        let word = next().to_le_bytes();
        let count = left.min(word.len());
        // SAFETY: at least `count` bytes of the caller's buffer remain at the cursor.
        unsafe {
            cursor.copy_from_nonoverlapping(word.as_ptr(), count);
            cursor = cursor.add(count);
        }
        left -= count;
    }
    ssize_t::try_from(length).unwrap_or(ssize_t::MAX)
}

/// # Safety
/// `buffer` must be valid for writes of `length` bytes.
#[unsafe(no_mangle)]
pub(crate) unsafe extern "C" fn getentropy(buffer: *mut c_void, length: size_t) -> c_int {
    if length > 256 {
        return fail(libc::EIO);
    }
    // SAFETY: the caller guarantees that the pointer is valid.
    let given = unsafe { getrandom(buffer, length, 0) };
    if usize::try_from(given) == Ok(length) {
        0
    } else {
        -1
    }
}

/// `rocksdb::GenerateRawUniqueId`, the source of session IDs.
#[unsafe(export_name = "_ZN7rocksdb19GenerateRawUniqueIdEPmS0_b")]
pub(crate) extern "C" fn engine_id(
    upper: &mut MaybeUninit<u64>,
    lower: &mut MaybeUninit<u64>,
    _: bool,
) {
    for half in [upper, lower] {
        half.write(word(DRAWN_FOR_IDS.fetch_add(1, Ordering::Relaxed)));
    }
}

/// `rocksdb::port::GenerateRfcUuid`. It always fails, so that RocksDB takes database IDs from [`engine_id`] too.
#[unsafe(export_name = "_ZN7rocksdb4port15GenerateRfcUuidEPNSt7__cxx1112basic_stringIcSt11char_traitsIcESaIcEEE")]
pub(crate) extern "C" fn engine_uuid(_: *mut c_void) -> bool {
    false
}

/// `rocksdb::Random::GetTLSInstance`, which RocksDB would seed with the thread's address. It picks the heights of the
/// nodes in a memtable's skip list, and so affects when the memtable is full.
#[unsafe(export_name = "_ZN7rocksdb6Random14GetTLSInstanceEv")]
pub(crate) extern "C" fn engine_random() -> *mut u32 {
    ENGINE_RANDOM.with(Cell::as_ptr)
}

/// # Safety
/// `at` must be valid for writes.
#[unsafe(no_mangle)]
pub(crate) unsafe extern "C" fn clock_gettime(id: libc::clockid_t, at: *mut timespec) -> c_int {
    match simulated(id) {
        Some((tv_sec, tv_nsec)) => {
            // SAFETY: the caller guarantees that the pointer is valid.
            unsafe { at.write(timespec { tv_sec, tv_nsec }) };
            0
        }
        // SAFETY: the system call has the same requirements as this function.
        None => unsafe { libc::syscall(libc::SYS_clock_gettime, id, at) as c_int },
    }
}

/// RocksDB reads the wall clock through this function.
///
/// # Safety
/// `at` and the obsolete `zone` must each be null or valid for writes.
#[unsafe(no_mangle)]
pub(crate) unsafe extern "C" fn gettimeofday(at: *mut timeval, zone: *mut c_void) -> c_int {
    match simulated(libc::CLOCK_REALTIME) {
        Some((tv_sec, nanos)) if !at.is_null() => {
            let tv_usec = nanos / 1000;
            // SAFETY: the caller guarantees that the pointer is valid.
            unsafe { at.write(timeval { tv_sec, tv_usec }) };
            0
        }
        // SAFETY: the system call has the same requirements as this function.
        _ => unsafe { libc::syscall(libc::SYS_gettimeofday, at, zone) as c_int },
    }
}

/// # Safety
/// `at` must be null or valid for writes.
#[unsafe(no_mangle)]
pub(crate) unsafe extern "C" fn time(at: *mut time_t) -> time_t {
    let mut now = timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: `now` is a local variable.
    unsafe { clock_gettime(libc::CLOCK_REALTIME, &raw mut now) };
    if !at.is_null() {
        // SAFETY: the caller guarantees that the pointer is valid.
        unsafe { at.write(now.tv_sec) };
    }
    now.tv_sec
}

/// The sleep call of the C++ and Rust standard libraries.
///
/// # Safety
/// `time` must be valid for reads. `left` must be null or valid for writes.
#[unsafe(no_mangle)]
pub(crate) unsafe extern "C" fn nanosleep(time: *const timespec, left: *mut timespec) -> c_int {
    if is_simulated() {
        return 0;
    }
    // SAFETY: the system call has the same requirements as this function.
    unsafe { libc::syscall(libc::SYS_nanosleep, time, left) as c_int }
}

/// # Safety
/// `time` must be valid for reads. `left` must be null or valid for writes.
#[unsafe(no_mangle)]
pub(crate) unsafe extern "C" fn clock_nanosleep(
    clock: libc::clockid_t,
    flags: c_int,
    time: *const timespec,
    left: *mut timespec,
) -> c_int {
    if is_simulated() {
        return 0;
    }
    // SAFETY: the system call has the same requirements as this function.
    unsafe { libc::syscall(libc::SYS_clock_nanosleep, clock, flags, time, left) as c_int }
}

#[unsafe(no_mangle)]
pub(crate) extern "C" fn usleep(micros: libc::useconds_t) -> c_int {
    let time = timespec {
        tv_sec: i64::from(micros / 1_000_000),
        tv_nsec: i64::from(micros % 1_000_000) * 1000,
    };
    // SAFETY: `time` outlives the call, and the pointer for the remaining time may be null.
    unsafe { nanosleep(&raw const time, std::ptr::null_mut()) }
}

/// Always fails, so that RocksDB can't learn the free space. The real file system always has space, so after a
/// simulated `ENOSPC`, RocksDB would otherwise resume writing on a background thread.
///
/// # Safety
/// Same as in libc: the path must be NUL-terminated, and the result pointer valid for writes.
#[unsafe(no_mangle)]
pub(crate) unsafe extern "C" fn statvfs(_: *const c_char, _: *mut libc::statvfs) -> c_int {
    fail(libc::ENOSYS)
}

/// Syncs `fd` with the system call `number`.
fn sync(number: c_long, fd: c_int) -> c_int {
    match syncs::sync(fd) {
        // SAFETY: the call takes no pointers.
        Ok(()) => unsafe { libc::syscall(number, fd) as c_int },
        Err(errno) => fail(errno),
    }
}

#[unsafe(no_mangle)]
pub(crate) extern "C" fn fsync(fd: c_int) -> c_int {
    sync(libc::SYS_fsync, fd)
}

#[unsafe(no_mangle)]
pub(crate) extern "C" fn fdatasync(fd: c_int) -> c_int {
    sync(libc::SYS_fdatasync, fd)
}

/// # Safety
/// `bytes` must be valid for reads of `length` bytes.
#[unsafe(no_mangle)]
pub(crate) unsafe extern "C" fn write(fd: c_int, bytes: *const c_void, length: size_t) -> ssize_t {
    match syncs::write(fd, length) {
        // SAFETY: the system call has the same requirements as this function.
        Ok(()) => unsafe { libc::syscall(libc::SYS_write, fd, bytes, length) as ssize_t },
        Err(errno) => fail(errno) as ssize_t,
    }
}

/// RocksDB creates its hard links with this call. The simulated disk creates its own links with `linkat`.
///
/// # Safety
/// Both paths must be NUL-terminated.
#[unsafe(no_mangle)]
pub(crate) unsafe extern "C" fn link(from: *const c_char, to: *const c_char) -> c_int {
    // SAFETY: the caller guarantees that the path is valid.
    let path = OsStr::from_bytes(unsafe { CStr::from_ptr(from) }.to_bytes());
    match syncs::link(path.as_ref()) {
        // SAFETY: the call has the same requirements as this function.
        Ok(()) => unsafe { libc::linkat(libc::AT_FDCWD, from, libc::AT_FDCWD, to, 0) },
        Err(errno) => fail(errno),
    }
}

/// Defines `pread` and `pwrite`. Each has two names, and C code uses either one, depending on how it was compiled.
macro_rules! positioned {
    ($($name:ident: $pointer:ty, $number:expr, $seen:expr;)*) => {$(
        /// # Safety
        /// The pointer must be valid for `length` bytes.
        #[unsafe(no_mangle)]
        pub(crate) unsafe extern "C" fn $name(
            fd: c_int,
            bytes: $pointer,
            length: size_t,
            offset: off_t,
        ) -> ssize_t {
            match $seen(fd, length, offset) {
                // SAFETY: the system call has the same requirements as this function.
                Ok(()) => unsafe { libc::syscall($number, fd, bytes, length, offset) as ssize_t },
                Err(errno) => fail(errno) as ssize_t,
            }
        }
    )*};
}

positioned! {
    pwrite: *const c_void, libc::SYS_pwrite64, |fd, bytes, _| syncs::write(fd, bytes);
    pwrite64: *const c_void, libc::SYS_pwrite64, |fd, bytes, _| syncs::write(fd, bytes);
    pread: *mut c_void, libc::SYS_pread64, |fd, _, offset| syncs::read(fd, offset);
    pread64: *mut c_void, libc::SYS_pread64, |fd, _, offset| syncs::read(fd, offset);
}

/// Allocates the next arena slot. Only the simulation thread calls this.
fn next_slot() -> Option<usize> {
    let given = ARENA_USED.get();
    if given + SLOT_BYTES > ARENA_BYTES {
        return None;
    }
    let mut base = ARENA_BASE.load(Ordering::Relaxed);
    if base == 0 {
        // SAFETY: this creates a new anonymous mapping at an address that the kernel chooses.
        let mapped = unsafe {
            libc::mmap(
                std::ptr::null_mut(),
                ARENA_BYTES,
                libc::PROT_READ | libc::PROT_WRITE,
                libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE,
                -1,
                0,
            )
        };
        if mapped == libc::MAP_FAILED {
            return None;
        }
        base = mapped as usize;
        ARENA_BASE.store(base, Ordering::Release);
    }
    ARENA_USED.set(given + SLOT_BYTES);
    Some(base + given)
}

/// `operator new(size_t)`.
#[unsafe(export_name = "_Znwm")]
pub(crate) extern "C" fn operator_new(size: size_t) -> *mut c_void {
    let in_arena = ARENA_SIZES.contains(&size) && IS_SIMULATION.get();
    if let Some(slot) = in_arena.then(next_slot).flatten() {
        return slot as *mut c_void;
    }
    // SAFETY: `malloc` accepts any size.
    let memory = unsafe { libc::malloc(size.max(1)) };
    if memory.is_null() {
        // C++ would throw here, which Rust cannot do. The simulator needs more memory.
        std::process::abort();
    }
    memory
}

/// # Safety
/// `memory` must be null or come from [`operator_new`].
#[unsafe(export_name = "_ZdlPv")]
pub(crate) unsafe extern "C" fn operator_delete(memory: *mut c_void) {
    let base = ARENA_BASE.load(Ordering::Acquire);
    let in_arena = base != 0 && (base..base + ARENA_BYTES).contains(&(memory as usize));
    if !in_arena {
        // SAFETY: a pointer outside the arena is null or came from `malloc`.
        unsafe { libc::free(memory) };
    }
}

/// # Safety
/// Same as [`operator_delete`].
#[unsafe(export_name = "_ZdlPvm")]
pub(crate) unsafe extern "C" fn operator_delete_sized(memory: *mut c_void, _: size_t) {
    // SAFETY: the caller guarantees that the pointer is valid.
    unsafe { operator_delete(memory) };
}
