//! Provides encryption at rest: the root keys, the cipher, and encrypted files.
//!
//! Each store has a random data key, and keeps it wrapped by a root key. A process has one source of root keys, so no store can be opened
//! without regard to it.
//!
//! Invariants
//! * the root keys are read once, when the first store is opened;
//! * a missing or wrong root key is a [`KeyError`], which is never reported as damage;
//! * no key appears in a log, an error or `Debug` output.

mod cipher;
mod files;
mod root_keys;

pub use self::cipher::{Cipher, FRAME_BYTES, Frames};
pub use self::files::{FileReader, FileWriter};
pub use self::root_keys::{
    DataKey, KeyError, KeySource, NO_KEY, configure, create_key_file, fingerprint, fingerprints, is_enabled, load,
    rotate_key_file, variable,
};
