//! Supports roles whose sends and receives the compiler checks. [`protocol!`](crate::protocol) generates their states.
//!
//! A typed role sends the same messages as an untyped one, so its peers can be written in any way and in any language.

mod channel;
mod entry;
mod role;

#[doc(hidden)]
pub use self::channel::{Branch, Channel, Peer, Received};
pub use self::channel::{End, Patched};
pub use self::entry::{Entrance, NoCheckpoints, Savable};
#[doc(hidden)]
pub use self::entry::{Launch, Origin};
pub use self::role::TypedRoleFn;
