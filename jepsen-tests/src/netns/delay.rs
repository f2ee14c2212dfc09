//! Delays, reorders and duplicates packets, on a kernel without netem.
//!
//! Hosts get routes to each other through the harness. Their packets enter a TUN device, from which a thread reads them
//! and reinjects them later. This also affects established connections.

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
/// The routing table for packets from the hosts.
const TABLE: u32 = 77;
const MIN_DELAY: Duration = Duration::from_millis(2);
const MAX_DELAY: Duration = Duration::from_millis(50);
/// One packet in this many is duplicated.
const DUPLICATE_ONE_IN: usize = 20;
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Counts of delayed and reordered packets.
#[derive(Debug, Default)]
pub struct DelayStats {
    /// Packets forwarded.
    pub packets: u64,
    /// Packets forwarded after one that arrived later.
    pub overtaken: u64,
}

/// Delays the packets between these hosts for the duration `lasts`. Blocks; packets still held at the end are lost.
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
    // Delete the device along with its route; closing it is not enough.
    ip(Command::new("ip"), format!("link del {DEVICE}"))?;
    delayed
}

fn hold_up(device: &Tun, end: Instant, dice: &mut SeededRng) -> Result<DelayStats> {
    // Keyed by due time, then by arrival order.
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
