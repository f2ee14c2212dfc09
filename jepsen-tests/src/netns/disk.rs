//! The file system under one node.

use std::fs::File;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use super::process::{done, output};
use crate::faults::Disk;
use crate::schedule::SeededRng;

/// The size of a node's disk. It is allocated lazily, so unused space costs nothing.
const SIZE: &str = "256m";
/// How long killed processes may still use a disk.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);
/// `EXT4_IOC_SHUTDOWN` without flushing the journal, which simulates a power loss.
const POWER_LOSS: &str = "import fcntl, os, struct, sys
fcntl.ioctl(os.open(sys.argv[1], os.O_RDONLY), 0x8004587D, struct.pack('I', 2))";

/// The disk of a node.
#[derive(Clone, Debug)]
pub struct NodeDisk {
    /// The mount point, which is the parent of the data directory.
    pub folder: PathBuf,
    image: PathBuf,
}

impl NodeDisk {
    /// Makes and mounts a disk.
    pub fn new(kind: Disk, mounts: &Path, name: &str) -> Result<Self> {
        let disk = NodeDisk { folder: mounts.join(name), image: mounts.join(format!("{name}.img")) };
        std::fs::create_dir_all(&disk.folder)?;
        match kind {
            Disk::Any => {}
            Disk::Small => {
                let size = format!("size={SIZE}");
                done(Command::new("mount").args(["-t", "tmpfs", "-o", &size, "rekindle-jepsen"]).arg(&disk.folder))?;
            }
            Disk::Loop => {
                done(Command::new("truncate").args(["-s", SIZE]).arg(&disk.image))?;
                done(Command::new("mkfs.ext4").args(["-q", "-F"]).arg(&disk.image))?;
                disk.mount()?;
            }
        }
        Ok(disk)
    }

    fn mount(&self) -> Result<()> {
        // The loop device goes away with the mount, and the mount with the namespace.
        done(Command::new("mount").args(["-o", "loop"]).arg(&self.image).arg(&self.folder))
    }

    fn filler(&self) -> PathBuf {
        self.folder.join("filler")
    }

    /// Fills the disk completely. Returns the number of bytes written.
    pub fn fill(&self) -> Result<u64> {
        let mut file = File::create(self.filler())?;
        let mut written = 0;
        for size in [1 << 20, 1 << 12, 1] {
            let block = vec![b'.'; size];
            loop {
                match file.write(&block) {
                    Ok(0) => bail!("a write to the disk returned 0 bytes without an error"),
                    Ok(bytes) => written += bytes as u64,
                    Err(error) if error.kind() == ErrorKind::StorageFull => break,
                    Err(error) => return Err(error).context("cannot fill the disk"),
                }
            }
        }
        Ok(written)
    }

    /// Frees the space that [`fill`](Self::fill) used.
    pub fn unfill(&self) -> Result<()> {
        Ok(std::fs::remove_file(self.filler())?)
    }

    /// Blocks all writes.
    pub fn freeze(&self) -> Result<()> {
        done(Command::new("fsfreeze").arg("-f").arg(&self.folder))
    }

    /// Unblocks writes.
    pub fn thaw(&self) -> Result<()> {
        done(Command::new("fsfreeze").arg("-u").arg(&self.folder))
    }

    /// Simulates a power loss: all I/O fails, and unsynced data is lost.
    pub fn cut_power(&self) -> Result<()> {
        done(Command::new("python3").args(["-c", POWER_LOSS]).arg(&self.folder))
    }

    /// Remounts the disk after a power loss. It must be unused; a process that is being killed gets a moment to release
    /// it.
    pub fn restore_power(&self) -> Result<()> {
        let end = Instant::now() + RELEASE_TIMEOUT;
        while let Err(error) = done(Command::new("umount").arg(&self.folder)) {
            if Instant::now() > end {
                return Err(error);
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        self.mount()
    }

    /// The node's data directory.
    pub fn data(&self) -> PathBuf {
        self.folder.join("data")
    }

    fn away(&self) -> PathBuf {
        self.folder.join("data.away")
    }

    /// Moves the data directory away. The node must be stopped.
    pub fn lose_data(&self) -> Result<()> {
        std::fs::rename(self.data(), self.away()).context("the node has no data to lose")
    }

    /// Restores the original data directory, replacing any new one.
    pub fn find_data(&self) -> Result<()> {
        if self.data().exists() {
            std::fs::remove_dir_all(self.data())?;
        }
        Ok(std::fs::rename(self.away(), self.data())?)
    }

    /// Flips one bit in the database's log, a table or its manifest, and describes where. The node must be stopped.
    pub fn flip_bit(&self, dice: &mut SeededRng) -> Result<String> {
        let kinds = ["(", "-name", "*.log", "-o", "-name", "*.sst", "-o", "-name", "MANIFEST-*", ")", "-size", "+0"];
        let found = output(Command::new("find").arg(self.data()).args(kinds))?;
        let mut files: Vec<&Path> = found.lines().map(Path::new).collect();
        ensure!(!files.is_empty(), "the node has no database");
        files.sort();
        let path = files[dice.below(files.len())];
        let file = File::options().read(true).write(true).open(path)?;
        let (at, mut byte) = (dice.roll() % file.metadata()?.len(), [0]);
        file.read_exact_at(&mut byte, at)?;
        file.write_all_at(&[byte[0] ^ (1 << dice.below(8))], at)?;
        Ok(format!("byte {at} of {}", path.file_name().unwrap_or_default().display()))
    }

    /// Whether a new file can be written.
    pub fn takes_writes(&self) -> bool {
        let probe = self.folder.join("probe");
        std::fs::write(&probe, "x").is_ok() && std::fs::remove_file(&probe).is_ok()
    }
}
