//! Makes time and randomness deterministic by overriding `clock_gettime` and `getrandom`.
//!
//! tarpc's deadlines and the standard hash maps call these C functions without an injection point.
//! On a simulating thread the overrides use the simulated clock and seed. On other threads they
//! call the kernel.

#![expect(
    unsafe_code,
    reason = "the C library is replaced where nothing else can be"
)]

use std::{
    cell::{Cell, RefCell},
    net::IpAddr,
    time::Duration,
};
use tokio::runtime::{Handle, Id};

thread_local! {
    /// Time and random state of the simulation on this thread.
    static SIMULATED: Cell<Option<(Duration, u64)>> = const { Cell::new(None) };
    /// The latency bound of slowed disks, in milliseconds. 0 means normal speed.
    static DISK_MS: Cell<u64> = const { Cell::new(0) };
    /// The machine of each runtime. turmoil does not name the current host.
    static HOSTS: RefCell<Vec<(Id, IpAddr)>> = const { RefCell::new(Vec::new()) };
    /// The slow and paused disks.
    static DELAYS: RefCell<Vec<(IpAddr, Delay)>> = const { RefCell::new(Vec::new()) };
    /// The seed for `getrandom`.
    static SEED: Cell<Option<u64>> = const { Cell::new(None) };
}

/// The start time of every simulation, since the Unix epoch.
pub(crate) const EPOCH: Duration = Duration::from_secs(1_700_000_000);

/// Switches this thread to simulated time and randomness.
pub(crate) fn simulate(seed: u64) {
    SIMULATED.set(Some((Duration::ZERO, seed)));
    SEED.set(Some(seed));
}

/// Sets the clocks of a simulating thread.
pub(crate) fn set_elapsed(elapsed: Duration) {
    if let Some((_, random)) = SIMULATED.get() {
        SIMULATED.set(Some((elapsed, random)));
    }
}

/// Sets the latency bound of disk calls.
pub(crate) fn set_disks(slowest: Duration) {
    DISK_MS.set(u64::try_from(slowest.as_millis()).expect("not for years"));
}

/// The simulated time since the start.
pub(crate) fn elapsed() -> Duration {
    SIMULATED.get().expect("a thread that simulates").0
}

/// Assigns the current runtime to a host.
pub(crate) fn enter(host: &str) {
    HOSTS.with_borrow_mut(|hosts| hosts.push((Handle::current().id(), turmoil::lookup(host))));
}

/// The address of the current host, if faults can strike it.
pub(crate) fn here() -> Option<IpAddr> {
    let id = Handle::try_current().ok()?.id();
    HOSTS.with_borrow(|hosts| Some(hosts.iter().rfind(|host| host.0 == id)?.1))
}

/// The delay of one machine's disk.
#[derive(Clone, Copy)]
pub(crate) struct Delay {
    /// The latency bound of a call. A paused disk has none.
    pub(crate) slowest: Option<Duration>,
    /// The time at which the delay ends, and all calls return.
    pub(crate) until: Duration,
}

/// Slows or pauses the disk of a host.
pub(crate) fn delay_disk(host: IpAddr, delay: Delay) {
    DELAYS.with_borrow_mut(|delays| delays.push((host, delay)));
}

/// Draws the latency of one disk call.
pub(crate) fn disk_latency() -> Duration {
    let applies =
        |(host, delay): &(IpAddr, Delay)| elapsed() < delay.until && here() == Some(*host);
    if let Some((_, delay)) = DELAYS.with_borrow(|delays| delays.iter().copied().rfind(applies)) {
        let (left, share) = (delay.until - elapsed(), (roll() % 1000) as f64 / 1000.0);
        return delay
            .slowest
            .map_or(left, |slowest| slowest.mul_f64(share).min(left));
    }
    let slowest = DISK_MS.get();
    Duration::from_millis(match roll() % 100 {
        0 => roll() % 150,
        _ if slowest > 0 => roll() % slowest,
        1..=20 => roll() % 3,
        _ => 0,
    })
}

/// Returns this thread's next random number.
pub(crate) fn roll() -> u64 {
    let (elapsed, state) = SIMULATED.get().expect("a thread that simulates");
    let next = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    SIMULATED.set(Some((elapsed, next)));
    dfs_tests::pattern::mix(state)
}

/// Replaces the C library's clock.
///
/// # Safety
/// As for the C function: `into` points to a `timespec`.
// SAFETY: this overrides the C function of the same name and honours its contract.
#[unsafe(no_mangle)]
// SAFETY: callers of the C function meet the same preconditions.
unsafe extern "C" fn clock_gettime(
    clock: libc::clockid_t,
    into: *mut libc::timespec,
) -> libc::c_int {
    if let Some((elapsed, _)) = SIMULATED.get() {
        let now = EPOCH + elapsed;
        let seconds = libc::time_t::try_from(now.as_secs()).expect("near its beginning");
        // SAFETY: the caller guarantees that `into` points to a `timespec`.
        unsafe {
            *into = libc::timespec {
                tv_sec: seconds,
                tv_nsec: now.subsec_nanos().into(),
            };
        }
        return 0;
    }
    // SAFETY: the system call takes the same arguments as the C function.
    let failed = unsafe { libc::syscall(libc::SYS_clock_gettime, clock, into) };
    if failed == 0 { 0 } else { -1 }
}

/// Replaces the C library's random bytes.
///
/// # Safety
/// As for the C function: `into` points to `len` bytes.
// SAFETY: this overrides the C function of the same name and honours its contract.
#[unsafe(no_mangle)]
// SAFETY: callers of the C function meet the same preconditions.
unsafe extern "C" fn getrandom(into: *mut u8, len: usize, flags: libc::c_uint) -> isize {
    if let Some(seed) = SEED.get() {
        // SAFETY: the caller guarantees `len` writable bytes, which are initialized here.
        let bytes = unsafe {
            std::ptr::write_bytes(into, 0, len);
            std::slice::from_raw_parts_mut(into, len)
        };
        // Every call returns the same bytes. A caller that runs once per process rather than once
        // per run must not affect later callers.
        dfs_tests::pattern::fill(seed, 0, bytes);
        return isize::try_from(len).expect("no longer than memory");
    }
    // SAFETY: the system call takes the same arguments as the C function.
    let got = unsafe { libc::syscall(libc::SYS_getrandom, into, len, flags) };
    isize::try_from(got).unwrap_or(-1)
}

#[test]
#[expect(clippy::disallowed_methods, reason = "tests their overrides")]
fn a_simulating_thread_has_deterministic_time_and_randomness() {
    use std::{collections::HashSet, thread, time::Instant};
    let one_life = || {
        let life = thread::spawn(|| {
            simulate(7);
            let begun = Instant::now();
            set_elapsed(Duration::from_secs(3600));
            assert_eq!(begun.elapsed(), Duration::from_secs(3600));
            let order: Vec<u32> = (0..100).collect::<HashSet<_>>().into_iter().collect();
            (order, rand::random::<u64>())
        });
        life.join().expect("well")
    };
    assert_eq!(one_life(), one_life());
    let begun = Instant::now();
    while begun.elapsed() < Duration::from_millis(1) {}
}
