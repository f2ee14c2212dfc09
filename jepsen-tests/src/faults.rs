//! The faults that can be injected.

use std::fmt;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// The nodes are partitioned into two groups; the larger one is a majority.
    Halves,
    /// Each node reaches a majority, but no two nodes reach the same majority.
    MajorityRing,
    /// Two groups that reach each other through one node only; the old leader reaches just that one.
    Bridge,
    /// The followers reach only the leader, and not each other.
    TwoLeaves,
    /// One node's outgoing packets are dropped, but it still receives packets.
    OneWay,
    /// The leader reaches no other node.
    IsolatedLeader,
    /// One agent reaches no node.
    AgentCut,
    /// Agents do not reach each other.
    AgentsApart,
    /// 30% of the packets between nodes are dropped.
    Loss,
    /// One node is paused.
    Pause,
    /// The leader is killed and started again at once.
    KillLeader,
    /// All nodes are killed and started again at once, the old leader first.
    KillAll,
    /// Some nodes are killed and started again at once.
    KillRandom,
    /// One agent is killed and started again.
    KillAgent,
    /// One worker is killed.
    KillWorker,
    /// The file system of one node is full.
    DiskFull,
    /// Writes to one node's file system block.
    DiskFreeze,
    /// One node loses power, and with it all unsynced data.
    PowerLoss,
    /// One agent loses power, and with it all unsynced data.
    AgentPower,
    /// The wall clock of one node jumps by years.
    ClockJump,
    /// One node restarts with an empty disk while a majority depends on it; later it gets its disk back.
    Wipe,
    /// Packets between all hosts are delayed by up to 50 ms, reordered, and sometimes duplicated.
    Delay,
    /// One agent is paused.
    PauseAgent,
    /// A bit is flipped in the files of a stopped node. The node is restarted, and later replaced.
    BitFlip,
    /// One node is removed, which may be the leader, and a new one joins.
    Membership,
    /// The leader is asked to transfer leadership.
    TransferLeader,
    /// One attached worker reaches no node and no agent.
    AttachedCut,
    /// One attached worker reaches no agent, so a node has to relay its connections.
    AttachedRelay,
    /// One attached worker is killed and started again.
    KillAttached,
    /// One attached worker is paused.
    PauseAttached,
    /// Large sessions start until the nodes' disks or memory are short, while nodes are killed. Then they are deleted.
    Exhaustion,
    /// One of an app's three services is killed and started again, while the latency of the sessions that do not need it is measured.
    ServiceOutage,
}

impl Fault {
    /// The faults of `all`, without the long [`Fault::Exhaustion`] and [`Fault::ServiceOutage`]. Their order decides a seed's schedule, and so
    /// which of them the minute of `make jepsen` has.
    pub const ALL: [Fault; 30] = [
        Fault::Halves,
        Fault::MajorityRing,
        Fault::Bridge,
        Fault::TwoLeaves,
        Fault::OneWay,
        Fault::IsolatedLeader,
        Fault::KillAttached,
        Fault::AttachedCut,
        Fault::AttachedRelay,
        Fault::PauseAttached,
        Fault::AgentCut,
        Fault::AgentsApart,
        Fault::Loss,
        Fault::Pause,
        Fault::KillLeader,
        Fault::KillAll,
        Fault::KillRandom,
        Fault::KillAgent,
        Fault::KillWorker,
        Fault::DiskFull,
        Fault::DiskFreeze,
        Fault::PowerLoss,
        Fault::AgentPower,
        Fault::ClockJump,
        Fault::Wipe,
        Fault::Delay,
        Fault::PauseAgent,
        Fault::BitFlip,
        Fault::Membership,
        Fault::TransferLeader,
    ];

    /// The fault with this name.
    pub fn named(name: &str) -> Option<Fault> {
        Fault::known().find(|fault| fault.name() == name)
    }

    fn known() -> impl Iterator<Item = Fault> {
        Fault::ALL.into_iter().chain([Fault::Exhaustion, Fault::ServiceOutage])
    }

    /// The fault's name in `--faults`.
    pub fn name(self) -> &'static str {
        match self {
            Fault::Halves => "halves",
            Fault::MajorityRing => "majority-ring",
            Fault::Bridge => "bridge",
            Fault::TwoLeaves => "two-leaves",
            Fault::OneWay => "one-way",
            Fault::IsolatedLeader => "isolated-leader",
            Fault::AgentCut => "agent-cut",
            Fault::AgentsApart => "agents-apart",
            Fault::Loss => "loss",
            Fault::Pause => "pause",
            Fault::KillLeader => "kill-leader",
            Fault::KillAll => "kill-all",
            Fault::KillRandom => "kill-random",
            Fault::KillAgent => "kill-agent",
            Fault::KillWorker => "kill-worker",
            Fault::DiskFull => "disk-full",
            Fault::DiskFreeze => "disk-freeze",
            Fault::PowerLoss => "power-loss",
            Fault::AgentPower => "agent-power",
            Fault::ClockJump => "clock-jump",
            Fault::Wipe => "wipe",
            Fault::Delay => "delay",
            Fault::PauseAgent => "pause-agent",
            Fault::BitFlip => "bit-flip",
            Fault::Membership => "membership",
            Fault::TransferLeader => "transfer-leader",
            Fault::AttachedCut => "attached-cut",
            Fault::AttachedRelay => "attached-relay",
            Fault::KillAttached => "kill-attached",
            Fault::PauseAttached => "pause-attached",
            Fault::Exhaustion => "exhaustion",
            Fault::ServiceOutage => "service-outage",
        }
    }

    /// The minimum number of nodes for this fault.
    pub fn nodes(self) -> usize {
        match self {
            Fault::MajorityRing | Fault::Bridge => 5,
            _ => 3,
        }
    }

    /// Whether its target is an attached worker.
    pub fn hits_attached(self) -> bool {
        matches!(self, Fault::AttachedCut | Fault::AttachedRelay | Fault::KillAttached | Fault::PauseAttached)
    }

    /// Whether the fault is instantaneous.
    pub fn is_instant(self) -> bool {
        matches!(
            self,
            Fault::KillLeader
                | Fault::KillAll
                | Fault::KillRandom
                | Fault::KillAgent
                | Fault::KillWorker
                | Fault::PowerLoss
                | Fault::AgentPower
                | Fault::TransferLeader
                | Fault::KillAttached
        )
    }

    /// Whether a majority of the nodes stays up and connected throughout, so that there must be progress.
    pub fn leaves_majority(self) -> bool {
        !matches!(self, Fault::Loss | Fault::KillAll | Fault::KillRandom | Fault::Wipe | Fault::Exhaustion)
    }

    /// The kind of disk that agents need for this fault.
    pub fn agent_disk(self) -> Disk {
        if self == Fault::AgentPower { Disk::Loop } else { Disk::Any }
    }

    /// The kind of disk that nodes need for this fault.
    pub fn disk(self) -> Disk {
        match self {
            Fault::DiskFull | Fault::Exhaustion => Disk::Small,
            Fault::DiskFreeze | Fault::PowerLoss => Disk::Loop,
            _ => Disk::Any,
        }
    }
}

/// The kind of file system under a node's or agent's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Disk {
    /// Any file system.
    Any,
    /// A separate in-memory file system, which can be filled.
    Small,
    /// A separate file system on a loop device, which can be frozen and shut down.
    Loop,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Reads a list of faults: names separated by commas, or `all`, or `none`.
pub fn parse(list: &str) -> Result<Vec<Fault>, String> {
    match list {
        "all" => return Ok(Fault::ALL.to_vec()),
        "none" => return Ok(Vec::new()),
        _ => {}
    }
    list.split(',')
        .map(|name| {
            Fault::named(name.trim()).ok_or_else(|| {
                let names: Vec<_> = Fault::known().map(Fault::name).collect();
                format!("unknown fault `{name}`; valid values: all, none, {}", names.join(", "))
            })
        })
        .collect()
}
