//! Networking that nodes, agents and clients share.
//!
//! * [`transport`]: connections, plain or over TLS.
//! * [`secret`]: the cluster secret and client tokens.
//! * [`encryption`]: root keys, and the encryption of stored data.
//! * [`pki`]: the built-in certificate authority, and join tokens.
//! * [`server`]: limits on connections and on partly received requests.
//! * [`relaying`]: request metadata for calls that a node forwards to the leader.
//! * [`attachment`]: how an attached worker's connection begins and ends.
//! * [`backoff`]: delays between retries.
//! * [`log_throttle`]: rate-limited logging of rejected requests.

pub mod attachment;
pub mod backoff;
pub mod encryption;
pub mod log_throttle;
pub mod owner;
pub mod pki;
pub mod relaying;
pub mod secret;
pub mod server;
pub mod transport;
