//! The embedded mode needs nothing of Linux. `make check-macos` finds what does not compile; this test is quicker, and also finds paths.

use std::path::Path;

use super::dependencies::sources;

/// The sources of the binary and of the Rust SDK.
const SHIPPED: [&str; 7] = ["agent", "cli", "clients/rust-sdk", "connectors", "frontends", "foundation", "node"];

const LINUX_ONLY: [&str; 21] = [
    "\"/proc",
    "\"/sys/",
    "read_proc",
    "os::linux",
    "abstract_name",
    "prctl",
    "pidfd",
    "memfd",
    "eventfd",
    "signalfd",
    "timerfd",
    "epoll",
    "inotify",
    "posix_fallocate",
    "syncfs",
    "sendfile",
    "seals",
    "CMSG_CLOEXEC",
    "NOSIGNAL",
    "BOOTTIME",
    "process_tree",
];

/// Code that runs only for hosted workers, which other systems refuse.
const HOSTING: [&str; 5] = [
    "agent/keeper/",
    "agent/processes/src/launcher/orphans.rs",
    "agent/src/shell/code/container.rs",
    "agent/src/shell/workers/memory.rs",
    "cli/src/commands/project/embedded.rs",
];

/// Code that has a substitute for each facility, or only loses an optimisation without it.
const WITH_SUBSTITUTES: [&str; 5] = [
    "foundation/os/",
    "agent/src/shell/attached/neighbour.rs",
    "clients/rust-sdk/src/grants/lease.rs",
    "clients/rust-sdk/src/instance/matching/executable.rs",
    "clients/rust-sdk/src/serving/registration.rs",
];

fn is_below(path: &Path, roots: &[&str]) -> bool {
    roots.iter().any(|root| path.starts_with(root))
}

/// Each shipped file that names a facility of Linux outside its unit tests.
fn uses() -> Vec<(std::path::PathBuf, &'static str)> {
    let is_test = |path: &Path| path.iter().any(|part| part == "tests" || part == "tests.rs");
    let shipped = sources().into_iter().filter(|(path, _)| is_below(path, &SHIPPED) && !is_test(path));
    let first_use = |code: &str| {
        let code = code.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        LINUX_ONLY.into_iter().find(|name| code.contains(name))
    };
    shipped.filter_map(|(path, code)| Some((path, first_use(&code)?))).collect()
}

#[test]
fn the_embedded_mode_makes_no_linux_only_call() {
    let uses = uses();
    let places = [HOSTING.as_slice(), &WITH_SUBSTITUTES].concat();
    let others: Vec<_> = uses.iter().filter(|(path, _)| !is_below(path, &places)).collect();
    assert!(others.is_empty(), "use `rekindle_os::extensions` instead: {others:?}");
    for place in places {
        assert!(uses.iter().any(|(path, _)| path.starts_with(place)), "{place} no longer needs Linux");
    }
}
