//! Tests real daemons against malformed, stalled and idle connections.
//!
//! The daemons must survive, bound their memory, and continue to serve other clients.

use dfs_host::limits;
use dfs_hostile::{Random, mutated};
use dfs_proto::{
    checksum::Crc32c,
    wire::{Greeting, PROTOCOL_VERSION, ServiceKind, dial},
};
use dfs_tests::{
    cluster::{Cluster, Shape},
    long,
    process::Daemon,
    stall::Meter,
    wait,
};
use std::{
    fs,
    io::{self, ErrorKind, Read, Write},
    net::{Shutdown, TcpStream},
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

/// Timeout for a daemon to close a connection after the peer has. Covers its 5 s handshake timeout
/// and other load.
const PATIENCE: Duration = Duration::from_secs(60);
/// The number of connections that stall mid-frame.
const HELD: usize = 100;
/// The number of connections that never read replies. It is small because the master must serve
/// other clients too.
const DEAF: usize = 4;
/// The memory allowed for these connections, plus slack that a daemon may retain for reuse.
const HELD_BYTES_MAX: u64 = HELD as u64 * (128 << 10) + DEAF as u64 * (8 << 20) + (32 << 20);

const MASTER: u8 = 0;
const MINION: u8 = 2;
/// An unsupported protocol version.
const OLD: u16 = 0;

/// Encodes a handshake record as specified in dfs-proto/src/wire/handshake.rs.
fn greeting(version: u16, service: u8) -> Vec<u8> {
    let body = [service, 0];
    let mut record = vec![0xd5, b'd', b'f', b's'];
    record.extend(version.to_le_bytes());
    record.extend([1, 0, 2, 0, 0, 0]);
    let sum = Crc32c::of_parts([&record[..], &body]);
    record.extend(sum.0.to_le_bytes());
    record.extend(body);
    record
}

/// Frames arbitrary bytes, announcing `more` additional message bytes.
fn frame(message: &[u8], more: u32) -> Vec<u8> {
    let len = u32::try_from(message.len()).expect("short") + more;
    let mut frame = vec![0xd5, b'F', 1, 1];
    frame.extend(len.to_le_bytes());
    frame.extend([0; 4]);
    frame.extend(Crc32c::of(message).0.to_le_bytes());
    let sum = Crc32c::of(&frame);
    frame.extend(sum.0.to_le_bytes());
    frame.extend(message);
    frame
}

/// Returns valid requests for a service, such as a minion's identity or the master's root
/// directory.
fn valid_requests(service: u8) -> Vec<Vec<u8>> {
    // The request id, a 600 s deadline, the method and its arguments.
    let request = |method: &[u8]| [&[0, 5, 0xc0, 0xcf, 0x24], method].concat();
    let methods: &[&[u8]] = match service {
        MINION => &[&[4], &[3, 0, 7], &[2, 0, 7, 0, 9]],
        _ => &[&[5, 0, 1], &[5, 1, 1], &[10, 0, 1]],
    };
    methods.iter().map(|m| frame(&request(m), 0)).collect()
}

/// Generates the bytes of one malformed connection, and their frame count.
fn malformed_stream(random: &mut Random, service: u8) -> (Vec<u8>, usize) {
    let hello = greeting(PROTOCOL_VERSION, service);
    let frames = valid_requests(service);
    let any = |random: &mut Random| frames[random.below(frames.len())].clone();
    let mut bytes = match random.below(12) {
        0 => return (random.bytes(400), 1),
        1 => return (hello[..random.below(hello.len())].to_vec(), 1),
        2 => return (mutated(random, std::slice::from_ref(&hello)), 1),
        3 => return (greeting(OLD, service), 1),
        // Replays the whole stream, including the greeting, where frames are expected.
        4 => [&hello[..], &hello, &any(random)].concat(),
        _ => hello,
    };
    let before = random.below(16);
    for _ in 0..before {
        bytes.extend(any(random));
    }
    let mut last = any(random);
    match random.below(6) {
        // A valid header before a different message.
        0 => last[20..].fill(7),
        1 => last = frame(&random.bytes(60), 0),
        2 => last.truncate(random.below(last.len())),
        3 => last = frame(&[], u32::MAX >> random.below(32)),
        4 => last = frame(&mutated(random, &[last[20..].to_vec()]), 0),
        _ => last = mutated(random, &frames),
    }
    bytes.extend(last);
    (bytes, before + 1)
}

/// Connects, retrying while many recent connections exhaust the ephemeral ports.
fn connect(address: &str) -> TcpStream {
    let there = wait::poll(PATIENCE, || match TcpStream::connect(address) {
        Ok(there) => Some(there),
        Err(error) if error.kind() == ErrorKind::AddrNotAvailable => None,
        Err(error) => panic!("{address} does not listen: {error}"),
    });
    let there = there.expect("addresses are free again");
    there.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    there
}

/// Sends the bytes, half-closes and drains the replies. The daemon must then close too.
fn send(address: &str, bytes: &[u8]) {
    let mut link = connect(address);
    // The daemon may disconnect before all bytes are sent.
    let _ = link.write_all(bytes);
    let _ = link.shutdown(Shutdown::Write);
    match io::copy(&mut link, &mut io::sink()) {
        Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
            panic!(
                "{address} did not close after {:02x?}",
                &bytes[..bytes.len().min(300)]
            )
        }
        _ => {}
    }
}

/// Runs concurrent malformed connections until `frames` frames are sent.
fn storm(address: &str, service: u8, frames: usize) {
    let sent_frames = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        for seed in 0..4 {
            let sent_frames = &sent_frames;
            scope.spawn(move || {
                let mut random = Random(seed);
                while sent_frames.load(Ordering::Relaxed) < frames {
                    let (bytes, count) = malformed_stream(&mut random, service);
                    send(address, &bytes);
                    sent_frames.fetch_add(count, Ordering::Relaxed);
                }
            });
        }
    });
}

/// Opens connections that stall mid-frame in various ways, or never read their replies.
fn held(address: &str, service: u8) -> Vec<TcpStream> {
    let hello = greeting(PROTOCOL_VERSION, service);
    let request = &valid_requests(service)[0];
    let mut links = Vec::new();
    for number in 0..HELD {
        let mut link = connect(address);
        link.write_all(&hello).expect("takes a greeting");
        // Announces up to the maximum message size, but sends little or none of it.
        let (some, more) = [(0, 2 << 20), (30_000, 1 << 20), (0, 9)][number % 3];
        let half = frame(&vec![0; some], more);
        link.write_all(&half[..20 + some]).expect("takes a half");
        links.push(link);
    }
    for _ in 0..DEAF {
        let mut deaf = connect(address);
        deaf.write_all(&hello).expect("takes a greeting");
        deaf.set_nonblocking(true).expect("is a socket");
        // Sends until unread replies make the daemon stop reading, up to a limit.
        for _ in 0..20_000 {
            if deaf.write(request).is_err() {
                break;
            }
        }
        links.push(deaf);
    }
    links
}

/// Asserts that a new connection completes the handshake and gets a reply.
fn serves(address: &str, service: u8) {
    let mut link = connect(address);
    link.write_all(&greeting(PROTOCOL_VERSION, service))
        .expect("a greeting");
    link.write_all(&valid_requests(service)[0])
        .expect("a request");
    let mut welcome = [0; 16];
    link.read_exact(&mut welcome).expect("an answer");
    assert_eq!(welcome[6], 2, "no welcome: {welcome:02x?}");
    let body = usize::from(welcome[8]);
    let mut rest = vec![0; body + 20];
    link.read_exact(&mut rest).expect("an answer");
    assert_eq!(&rest[body..body + 2], &[0xd5, b'F']);
}

fn address_of(cluster: &Cluster, service: u8) -> String {
    let data = match service {
        MINION => cluster.minion_data(0),
        _ => cluster.master_data(),
    };
    let text = fs::read_to_string(data.join("address")).expect("it serves");
    text.lines().next().expect("an address").to_owned()
}

fn daemon(cluster: &mut Cluster, service: u8) -> &mut Daemon {
    match service {
        MINION => &mut cluster.minions[0],
        _ => &mut cluster.master,
    }
}

fn strangers(service: u8) {
    let (minions, copies) = (1, 1);
    let mut cluster = Cluster::of(Shape {
        minions,
        copies,
        ..Shape::default()
    });
    cluster.announce(&["connection refused", "connection closed"]);
    let address = address_of(&cluster, service);
    serves(&address, service);
    let pid = daemon(&mut cluster, service).pid();
    let before = daemon(&mut cluster, service).memory();
    let meter = Meter::start(cluster.path());

    storm(&address, service, if long() { 5_000_000 } else { 50_000 });
    let after = daemon(&mut cluster, service).memory();
    let links = held(&address, service);
    serves(&address, service);
    let most = daemon(&mut cluster, service).memory();
    println!("memory {before} bytes, after a storm {after}, with links that wait {most}");
    assert!(after < before + (64 << 20), "{before} became {after}");
    assert!(most < after + HELD_BYTES_MAX, "{after} became {most}");
    drop(links);

    let stalls = meter.end();
    println!(
        "the longest wait: {:?} for a {}",
        stalls.longest, stalls.what
    );
    assert!(stalls.errors.is_empty(), "{:?}", stalls.errors);
    assert!(stalls.rounds > 3, "{} rounds", stalls.rounds);
    assert!(stalls.longest < Duration::from_secs(30), "{stalls:?}");
    let daemon = daemon(&mut cluster, service);
    assert!(daemon.runs() && daemon.pid() == pid, "it died");
    serves(&address, service);
    cluster.end();
}

/// The memory allowed per idle connection. A debug build uses 41 KiB, mostly for reply buffers.
const IDLE_BYTES_MAX: u64 = 64 << 10;

/// Opens connections that complete the handshake and stay idle.
fn idle(address: &str, service: u8, count: usize) -> Vec<TcpStream> {
    let hello = greeting(PROTOCOL_VERSION, service);
    let link = |_| {
        let mut link = connect(address);
        link.write_all(&hello).expect("takes a greeting");
        let mut welcome = [0; 16];
        link.read_exact(&mut welcome).expect("an answer");
        assert_eq!(welcome[6], 2, "no welcome: {welcome:02x?}");
        link
    };
    (0..count).map(link).collect()
}

#[test]
fn thousands_of_idle_connections_do_not_block_clients() {
    limits::open_files();
    let (minions, copies) = (1, 1);
    let mut cluster = Cluster::of(Shape {
        minions,
        copies,
        ..Shape::default()
    });
    let count = if long() { 10_000 } else { 2_000 };
    let meter = Meter::start(cluster.path());
    for service in [MASTER, MINION] {
        let address = address_of(&cluster, service);
        let before = daemon(&mut cluster, service).memory();
        let links = idle(&address, service, count);
        serves(&address, service);
        let after = daemon(&mut cluster, service).memory();
        println!("{count} links: memory of {before} bytes became {after}");
        let most = before + count as u64 * IDLE_BYTES_MAX + (16 << 20);
        assert!(after < most, "{before} became {after}");
        drop(links);
    }
    let stalls = meter.end();
    assert!(stalls.errors.is_empty(), "{:?}", stalls.errors);
    assert!(stalls.rounds > 3, "{} rounds", stalls.rounds);
    assert!(stalls.longest < Duration::from_secs(10), "{stalls:?}");
    cluster.end();
}

#[test]
fn a_master_survives_malformed_and_stalled_connections() {
    strangers(MASTER);
}

#[test]
fn a_minion_survives_malformed_and_stalled_connections() {
    strangers(MINION);
}

#[test]
fn a_dialer_that_leaves_before_the_welcome_causes_no_warning() {
    let cluster = Cluster::with_mounts(0);
    let address = format!("unix:{}/socket", cluster.minion_data(0).display())
        .parse()
        .unwrap();
    let greeting = Greeting {
        service: ServiceKind::Minion,
        filesystem: None,
    };
    let runtime = tokio::runtime::Runtime::new().unwrap();
    cluster.minions[0].freeze();
    assert!(
        runtime
            .block_on(dial(&address, &greeting, Duration::from_millis(200)))
            .is_err()
    );
    cluster.minions[0].thaw();
    assert!(
        runtime
            .block_on(dial(&address, &greeting, wait::PATIENCE))
            .is_ok()
    );
    cluster.end();
}
