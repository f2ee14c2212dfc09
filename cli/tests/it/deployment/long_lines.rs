//! Sends a 60 MiB message from one worker through two agents to another worker.

use std::fs;

use nix::unistd::Pid;

use crate::harness::stream::Site;
use crate::harness::support::wait_for;

const MIB: u64 = 1 << 20;
const LINE_BYTES: u64 = 60 * MIB;
/// How many copies of the message an agent may hold at once.
const MAX_COPIES: u64 = 3;

const DEPLOYMENT: &str = "protocol = \"stream.scr\"\nmax_line = \"64MiB\"\n\
     roles.A = { command = [\"sh\", \"a.sh\"], agent = \"east\" }\n\
     roles.B = { command = [\"sh\", \"b.sh\"], agent = \"west\" }\n";
const A: &str = r#"
read start
printf '{"type":"send","to":"B","label":"item","payload":"'
head -c LENGTH /dev/zero | tr '\0' x
printf '"}\n{"type":"receive"}\n'
read answer || exit 1
echo '{"type":"send","to":"B","label":"done","payload":null}'
"#;
const B: &str = r#"
read start
echo '{"type":"receive"}'
head -n 1 | wc -c > seen
echo '{"type":"send","to":"A","label":"ok","payload":null}'
echo '{"type":"receive"}'
read message
"#;

/// A process's peak resident memory, in MiB.
fn peak(pid: Pid) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("it runs");
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("its peak");
    line.trim().trim_end_matches("kB").trim().parse::<u64>().expect("a number") * 1024 / MIB
}

#[test]
fn a_long_message_takes_little_more_memory_than_itself() {
    let site = Site::with(DEPLOYMENT, &A.replace("LENGTH", &LINE_BYTES.to_string()), B);
    let agents = [site.agent("east"), site.agent("west")];
    site.wait_for_agents();
    let before = agents.each_ref().map(|agent| peak(agent.pid()));
    site.run();
    wait_for("the end", || site.session().is_some_and(|session| session["phase"] == "completed"));
    let seen = fs::read_to_string(site.path("seen")).expect("B has counted");
    assert!(seen.trim().parse::<u64>().expect("a number") > LINE_BYTES, "{seen}");
    for ((agent, before), name) in agents.iter().zip(before).zip(["east", "west"]) {
        let grown = peak(agent.pid()) - before;
        println!("{name}: {grown} MiB more for a message of {} MiB", LINE_BYTES / MIB);
        assert!(grown < MAX_COPIES * LINE_BYTES / MIB + 16, "{name} took {grown} MiB more");
    }
}

#[test]
fn a_session_shows_when_its_lines_approach_the_limit() {
    let sends =
        r#"read start; printf '{"type":"send","to":"B","label":"item","payload":"%01000000d"}\n' 0; read never"#;
    let site = Site::with(&DEPLOYMENT.replace("64MiB", "1MiB"), sends, "read start; read never");
    let _agents = [site.agent("east"), site.agent("west")];
    site.run();
    let warning = || Some(site.session()?["roles"][0]["last_warning"].as_str()?.to_owned());
    wait_for("the warning", || warning().is_some_and(|warning| warning.contains("`max_line`")));
}
