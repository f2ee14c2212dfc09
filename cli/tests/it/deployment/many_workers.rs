//! Many workers on one host.

use std::fs;
use std::process::Command;

use crate::harness::support::{REKINDLE, finish};

const ROLES: usize = 500;
/// Passes a token on to the role that its argument names.
const WORKER: &str = r#"
read start
receive() { echo '{"type":"receive"}'; read message || exit 1; }
[ $1 = R1 ] || receive
echo '{"type":"send","to":"'$1'","label":"m"}'
[ $1 != R1 ] || receive
"#;

#[test]
#[ignore = "it starves the tests beside it; `make test-slow` runs it after them"]
fn five_hundred_workers_start_on_one_core_and_only_the_one_that_is_killed_fails() {
    let each = |text: fn(usize, usize) -> String| (0..ROLES).map(|at| text(at, (at + 1) % ROLES)).collect::<Vec<_>>();
    let roles = each(|at, _| format!("role R{at}")).join(", ");
    let messages = each(|at, next| format!("m() from R{at} to R{next};\n")).concat();
    let workers =
        each(|at, next| format!("roles.R{at} = {{ recovery = 'replay', command = ['sh', 'w.sh', 'R{next}'] }}\n"));
    let folder = tempfile::tempdir().expect("a folder");
    for (name, text) in [
        ("ring.scr", format!("module ring;\nglobal protocol Ring({roles}) {{\n{messages}}}\n")),
        ("ring.toml", format!("protocol = 'ring.scr'\n{}", workers.concat())),
        ("w.sh", WORKER.to_owned()),
    ] {
        fs::write(folder.path().join(name), text).expect("written");
    }
    let run = ["-c", "0", REKINDLE, "run", "ring.toml", "--crash", "R250@1"];
    let output = finish(Command::new("taskset").args(run).current_dir(&folder));
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && !said.contains("keeper"), "{said}");
    assert!(said.matches("recovery: ").count() == 1 && said.contains("(restarted: R250; "), "{said}");
}
