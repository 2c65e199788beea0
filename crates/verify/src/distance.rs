//! Distance between nodes. Not every kernel has netem, so packets take a detour: a node sends them to the clients' end of
//! the bridge, which routes them into a TUN device; here they wait, and are handed back. Connections outlast the change, and
//! a packet keeps its sender, so cuts work as they do without it.
#![allow(unsafe_code)] // No safe call attaches a file to a TUN device.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::{Duration, Instant};

/// The device's name.
pub const DEVICE: &str = "detour";
/// Packets that wait, at most; more are lost, as in a router.
pub const MAX_WAITING: usize = 1 << 13;
/// More than the device's MTU.
const PACKET_BYTES: usize = 2048;
/// What TUN devices are made from.
const TUN: &str = "/dev/net/tun";

/// The device, and two threads that serve it as long as the process lives.
pub struct Detour {
    /// Microseconds that a packet waits.
    delay: Arc<AtomicU64>,
}

impl Detour {
    /// Whether this user may make one.
    pub fn is_possible() -> bool {
        open().is_ok()
    }

    /// Makes the device, in the process's network namespace.
    pub fn new() -> io::Result<Detour> {
        let mut device = open()?;
        attach(&device)?;
        let back = device.try_clone()?;
        let delay = Arc::new(AtomicU64::new(0));
        let micros = delay.clone();
        let (waiting, due) = sync_channel(MAX_WAITING);
        thread::spawn(move || {
            let mut packet = [0; PACKET_BYTES];
            while let Ok(length) = device.read(&mut packet) {
                let at = Instant::now() + Duration::from_micros(micros.load(Ordering::Relaxed));
                let _ = waiting.try_send((at, packet[..length].to_vec()));
            }
        });
        thread::spawn(move || hand_back(due, back));
        Ok(Detour { delay })
    }

    /// From now on, there and back takes so long.
    pub fn set_round_trip(&self, round_trip: Duration) {
        self.delay.store(round_trip.as_micros() as u64 / 2, Ordering::Relaxed);
    }
}

fn hand_back(packets: impl IntoIterator<Item = (Instant, Vec<u8>)>, mut device: impl Write) {
    for (at, packet) in packets {
        thread::sleep(at.saturating_duration_since(Instant::now()));
        // One that is refused is lost, and TCP sends it again.
        let _ = device.write_all(&packet);
    }
}

fn open() -> io::Result<File> {
    OpenOptions::new().read(true).write(true).open(TUN)
}

#[cfg(not(target_os = "linux"))]
fn attach(_file: &File) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(target_os = "linux")]
fn attach(file: &File) -> io::Result<()> {
    use std::os::fd::AsRawFd;

    use nix::libc;

    // A `struct ifreq`: the name, ended by a zero, and behind it the flags.
    let mut request = [0_u8; size_of::<libc::ifreq>()];
    request[..DEVICE.len()].copy_from_slice(DEVICE.as_bytes());
    let flags = ((libc::IFF_TUN | libc::IFF_NO_PI) as libc::c_short).to_ne_bytes();
    request[libc::IFNAMSIZ..][..flags.len()].copy_from_slice(&flags);
    // SAFETY: the descriptor is open, and TUNSETIFF copies one `ifreq` from and to the pointer, which has that many bytes.
    let result = unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETIFF, request.as_mut_ptr()) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_is_no_tun_device_is_refused() {
        assert!(attach(&File::open("/dev/null").unwrap()).is_err());
    }

    #[test]
    fn packets_come_back_in_order_and_not_before_their_time() {
        let (now, mut device) = (Instant::now(), Vec::new());
        let later = now + Duration::from_millis(20);
        hand_back([(later, vec![1]), (now, vec![2])], &mut device);
        assert!(Instant::now() >= later);
        assert_eq!(device, [1, 2]);
    }
}
