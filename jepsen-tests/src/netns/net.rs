//! The hosts of a run: one network namespace each, on a shared bridge, with packet filter rules for faults.

use std::io::Write;
use std::net::Ipv4Addr;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::process::{done, output};

pub(super) const BRIDGE: &str = "hub";
/// The harness's address on the bridge.
pub(super) const HUB: &str = "10.77.0.254";

/// The share of packets that [`lose`] drops.
pub const LOSS_PERCENT: u32 = 30;

/// A host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Host {
    /// Its name.
    pub name: String,
    /// Its address.
    pub address: Ipv4Addr,
    /// The command prefix that runs a program on this host.
    enter: Vec<String>,
}

/// Creates the bridge in the harness's own namespace, so that clients reach every host during any partition.
pub fn bridge() -> Result<()> {
    let ip = |arguments: &str| done(Command::new("ip").args(arguments.split(' ')));
    ip("link set lo up")?;
    ip(&format!("link add {BRIDGE} type bridge"))?;
    ip(&format!("addr add {HUB}/24 dev {BRIDGE}"))?;
    ip(&format!("link set {BRIDGE} up"))
}

/// Makes the first host of each pair drop packets from the second.
pub fn cut(hosts: &[Host], pairs: &[(usize, usize)]) -> Result<()> {
    // Attached workers and agents come first, so that a cut begins within the step that it aims at.
    hosts.iter().enumerate().rev().try_for_each(|(at, host)| {
        let from: Vec<_> = pairs.iter().filter(|(to, _)| *to == at).map(|(_, from)| hosts[*from].address).collect();
        host.add("cut", &from)
    })
}

/// Makes the hosts drop a share of each other's packets.
pub fn lose(hosts: &[Host]) -> Result<()> {
    let all: Vec<_> = hosts.iter().map(|host| host.address).collect();
    hosts.iter().try_for_each(|host| host.add("lossy", &all))
}

/// The total number of packets that the hosts have dropped.
pub fn dropped(hosts: &[Host]) -> Result<u64> {
    hosts.iter().map(Host::dropped).sum()
}

impl Host {
    /// Creates a host; `number` is the last byte of its address.
    pub fn new(name: &str, number: u8) -> Result<Self> {
        let enter = vec!["nsenter".to_owned(), format!("--net=/run/netns/{name}"), "--".to_owned()];
        let host = Host { name: name.to_owned(), address: Ipv4Addr::new(10, 77, 0, number), enter };
        let ip = |arguments: String| done(Command::new("ip").args(arguments.split(' ')));
        ip(format!("netns add {name}"))?;
        ip(format!("link add v-{name} type veth peer name eth0 netns {name}"))?;
        ip(format!("link set v-{name} master {BRIDGE} up"))?;
        for arguments in [
            "link set lo up".to_owned(),
            format!("addr add {}/24 dev eth0", host.address),
            "link set eth0 up".to_owned(),
        ] {
            done(host.command("ip").args(arguments.split(' ')))?;
        }
        host.with_rules()
    }

    /// A host for a running container that may change its own packet filter.
    pub fn of_container(name: &str, id: &str, address: Ipv4Addr) -> Result<Self> {
        let enter = ["docker", "exec", "-i", id].map(str::to_owned).to_vec();
        Host { name: name.to_owned(), address, enter }.with_rules()
    }

    fn with_rules(self) -> Result<Self> {
        self.rules(&format!(
            "table inet faults {{
                set cut {{
                    type ipv4_addr
                }}
                set lossy {{
                    type ipv4_addr
                }}
                counter dropped {{
                }}
                chain in {{
                    type filter hook input priority 0; policy accept;
                    ip saddr @cut counter name dropped drop
                    ip saddr @lossy numgen random mod 100 < {LOSS_PERCENT} counter name dropped drop
                }}
            }}\n"
        ))?;
        Ok(self)
    }

    /// A command that runs a program on this host.
    pub fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new(&self.enter[0]);
        command.args(&self.enter[1..]).arg(program);
        command
    }

    /// Drops the packets of these hosts for the whole run. That is no fault, so they are not counted.
    pub fn exclude(&self, from: &[Ipv4Addr]) -> Result<()> {
        let list: Vec<_> = from.iter().map(ToString::to_string).collect();
        self.rules(&format!("add rule inet faults in ip saddr {{ {} }} drop\n", list.join(", ")))
    }

    /// Drops the packets of the harness, and thus of its proxy, until [`Host::heal`].
    pub fn cut_from_hub(&self) -> Result<()> {
        self.add("cut", &[HUB.parse()?])
    }

    /// Stops dropping packets.
    pub fn heal(&self) -> Result<()> {
        self.rules("flush set inet faults cut\nflush set inet faults lossy\n")
    }

    /// Packets that were dropped here so far.
    fn dropped(&self) -> Result<u64> {
        let text = output(self.command("nft").args(["-j", "list", "counter", "inet", "faults", "dropped"]))?;
        let listed: Value = serde_json::from_str(&text)?;
        let entries = listed["nftables"].as_array().context("the output of nft lists no objects")?;
        entries.iter().find_map(|entry| entry["counter"]["packets"].as_u64()).context("nft lists no counter")
    }

    /// Whether this host can connect to another host's port within a short timeout.
    pub fn reaches(&self, address: Ipv4Addr, port: u16) -> bool {
        let script = format!("exec 3<>/dev/tcp/{address}/{port}");
        done(self.command("timeout").args(["0.5", "bash", "-c", &script])).is_ok()
    }

    fn add(&self, set: &str, from: &[Ipv4Addr]) -> Result<()> {
        if from.is_empty() {
            return Ok(());
        }
        let list: Vec<_> = from.iter().map(ToString::to_string).collect();
        self.rules(&format!("add element inet faults {set} {{ {} }}\n", list.join(", ")))
    }

    fn rules(&self, text: &str) -> Result<()> {
        let mut nft = self.command("nft").args(["-f", "-"]).stdin(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        nft.stdin.take().context("cannot open the standard input of nft")?.write_all(text.as_bytes())?;
        let output = nft.wait_with_output()?;
        ensure!(output.status.success(), "nft on {}: {}", self.name, String::from_utf8_lossy(&output.stderr).trim());
        Ok(())
    }
}
