//! Packets that are late, overtake each other, and come twice, on a kernel without netem.
//!
//! Hosts are given routes to each other by way of the harness. What they send there goes into a TUN device, from which a thread takes
//! it, and puts it back later. So it happens to the connections that stand, too.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use tappers::{Interface, Tun};

use super::net::{BRIDGE, HUB, Host};
use super::process::done;
use crate::schedule::SeededRng;

const DEVICE: &str = "slow";
/// Of the routes for what comes from hosts.
const TABLE: u32 = 77;
const MIN_DELAY: Duration = Duration::from_millis(2);
const MAX_DELAY: Duration = Duration::from_millis(50);
/// One packet in this many is duplicated.
const DUPLICATE_ONE_IN: usize = 20;
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Counts of what was done to packets.
#[derive(Debug, Default)]
pub struct DelayStats {
    /// Passed on.
    pub packets: u64,
    /// Of those, after one that had come later.
    pub overtaken: u64,
}

/// Holds up what these hosts send to each other, for so long. Blocks; what is under way at the end is lost.
pub fn delay(hosts: &[Host], lasts: Duration, dice: &mut SeededRng) -> Result<DelayStats> {
    let mut device = Tun::new_named(Interface::new(DEVICE)?).context("cannot create a TUN device")?;
    device.set_nonblocking(true)?;
    for link in ["all", BRIDGE, DEVICE] {
        for (setting, value) in [("forwarding", "1"), ("rp_filter", "0"), ("send_redirects", "0")] {
            std::fs::write(format!("/proc/sys/net/ipv4/conf/{link}/{setting}"), value)?;
        }
    }
    let ip = |mut ip: Command, arguments: String| done(ip.args(arguments.split(' ')));
    ip(Command::new("ip"), format!("link set {DEVICE} up"))?;
    ip(Command::new("ip"), format!("route add default dev {DEVICE} table {TABLE}"))?;
    let detour = |verb: &str| {
        ip(Command::new("ip"), format!("rule {verb} iif {BRIDGE} table {TABLE}"))?;
        // Hosts have the lower half of the addresses.
        hosts.iter().try_for_each(|host| ip(host.command("ip"), format!("route {verb} 10.77.0.0/25 via {HUB}")))
    };
    detour("add")?;
    let delayed = hold_up(&device, Instant::now() + lasts, dice);
    detour("del")?;
    // With its route. To close it is not enough.
    ip(Command::new("ip"), format!("link del {DEVICE}"))?;
    delayed
}

fn hold_up(device: &Tun, end: Instant, dice: &mut SeededRng) -> Result<DelayStats> {
    // By when they are due, then by when they came.
    let mut held: BTreeMap<(Instant, u64), Vec<u8>> = BTreeMap::new();
    let (mut delayed, mut came, mut newest) = (DelayStats::default(), 0, 0);
    let mut packet = vec![0; usize::from(u16::MAX)];
    while Instant::now() < end {
        match device.recv(&mut packet) {
            Ok(length) => {
                for _ in 0..=usize::from(dice.below(DUPLICATE_ONE_IN) == 0) {
                    came += 1;
                    held.insert((Instant::now() + dice.between(MIN_DELAY, MAX_DELAY), came), packet[..length].to_vec());
                }
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => std::thread::sleep(POLL_INTERVAL),
            Err(error) => return Err(error).context("cannot read the TUN device"),
        }
        while let Some(due) = held.first_entry().filter(|first| first.key().0 <= Instant::now()) {
            let ((_, number), packet) = due.remove_entry();
            device.send(&packet).context("cannot write to the TUN device")?;
            delayed.packets += 1;
            delayed.overtaken += u64::from(number < newest);
            newest = newest.max(number);
        }
    }
    Ok(delayed)
}
