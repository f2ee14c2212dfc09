//! Identifies the app's executable, so that a replay knows whether the code has changed.

use std::fs::File;
use std::io::{self, Read};
use std::sync::LazyLock;

/// Linkers put the build id into the first page.
const HEAD_BYTES: u64 = 4096;
/// The type of the ELF note with that id. The owner's name follows it.
const NT_GNU_BUILD_ID: u32 = 3;
const MACH_O_MAGIC: u32 = 0xfeed_facf;
/// The type and the size of the Mach-O load command with that id.
const LC_UUID: [u32; 2] = [0x1b, 24];

/// Identifies the executable. If that cannot be read, each process counts as another build, so that places are not compared by position.
pub(crate) static BUILD: LazyLock<u64> = LazyLock::new(|| {
    // Only the first path still leads to the running build when its file has been replaced.
    let file = File::open("/proc/self/exe").or_else(|_| File::open(std::env::current_exe()?));
    file.and_then(|file| digest(file.metadata()?.len(), file))
        .unwrap_or_else(|_| crate::payload::digest(rand::random::<[u8; 32]>()))
});

/// A restarted role waits for this, so the whole file is read only if the linker has not digested it already.
fn digest(length: u64, mut file: impl Read) -> io::Result<u64> {
    let (mut head, mut hasher) = (Vec::new(), blake3::Hasher::new());
    file.by_ref().take(HEAD_BYTES).read_to_end(&mut head)?;
    hasher.update(&length.to_le_bytes()).update(&head);
    let note = if head.starts_with(&MACH_O_MAGIC.to_ne_bytes()) {
        LC_UUID.map(u32::to_ne_bytes).concat()
    } else {
        [NT_GNU_BUILD_ID.to_ne_bytes(), *b"GNU\0"].concat()
    };
    if !head.windows(note.len()).any(|bytes| bytes == note) {
        hasher.update_reader(file)?;
    }
    Ok(crate::payload::digest(hasher.finalize().as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The digest of a file with one note and two pages of code, and whether all of it was read.
    fn examine(note_type: u32, id: u8, last_byte: u8) -> (u64, bool) {
        let header = [4, 20, note_type].map(u32::to_ne_bytes).concat();
        let file = [header.as_slice(), b"GNU\0", &[id; 20], &[0; 8192], &[last_byte]].concat();
        let mut rest = file.as_slice();
        (digest(file.len() as u64, &mut rest).expect("a digest"), rest.is_empty())
    }

    #[test]
    fn a_build_id_saves_reading_the_code() {
        let (first, is_read_whole) = examine(NT_GNU_BUILD_ID, 1, 0);
        assert!(!is_read_whole);
        assert_ne!(first, examine(NT_GNU_BUILD_ID, 2, 0).0);
    }

    #[test]
    fn a_mach_o_file_is_identified_by_its_uuid() {
        let examine = |id: u8| {
            let header = [MACH_O_MAGIC, LC_UUID[0], LC_UUID[1]].map(u32::to_ne_bytes).concat();
            let file = [header.as_slice(), &[id; 16], &[0; 8192]].concat();
            let mut rest = file.as_slice();
            (digest(file.len() as u64, &mut rest).expect("a digest"), rest.is_empty())
        };
        assert!(!examine(1).1);
        assert_ne!(examine(1).0, examine(2).0);
    }

    #[test]
    fn without_a_build_id_every_byte_counts() {
        assert_ne!(examine(1, 1, 0).0, examine(1, 1, 1).0);
    }
}
