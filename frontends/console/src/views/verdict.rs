//! Collects the problems that the leader and other nodes report into a verdict, as JSON or text, on whether the cluster can run sessions.

use rekindle_proto::v1;
use serde::Serialize;

use crate::terminal::output::shown;

#[derive(Serialize)]
pub struct Verdict {
    /// Whether sessions can start and run.
    pub can_work: bool,
    /// Outages first.
    pub problems: Vec<Problem>,
}

#[derive(Serialize)]
pub struct Problem {
    pub code: String,
    pub outage: bool,
    pub text: String,
    pub hint: String,
}

impl Verdict {
    /// The verdict of the node that has answered, with the disks that the voters report. `None` from an earlier release.
    pub(super) fn of(status: &v1::Status, reports: &[&v1::Status]) -> Option<Self> {
        let is_leader = |report: &&v1::Status| report.node_id == status.leader_id && report.term >= status.term;
        // A stale answer may come from a follower, which knows less than its leader.
        let judge = if is_leader(&status) { status } else { reports.iter().copied().find(is_leader).unwrap_or(status) };
        let mut problems = judge.verdict.clone()?.problems;
        let others = reports.iter().filter(|report| report.node_id != judge.node_id);
        let reported = others.flat_map(|report| &report.verdict).flat_map(|verdict| &verdict.problems);
        problems.extend(reported.filter(|problem| problem.code == "disk").cloned());
        let voters = judge.nodes.iter().filter(|node| node.role() != v1::NodeRole::Learner).count();
        let unfit = problems.iter().filter(|it| it.code == "disk" || it.code == "node_absent").count();
        for problem in problems.iter_mut().filter(|problem| problem.code == "disk") {
            problem.outage |= 2 * voters.saturating_sub(unfit) <= voters;
        }
        let problem = |v1::ClusterProblem { code, outage, text, hint }| Problem { code, outage, text, hint };
        Some(Verdict::from(problems.into_iter().map(problem).collect::<Vec<_>>()))
    }

    /// The verdict when no leader has answered, for the reason `why`. It keeps the problems that a node has reported.
    pub fn without_leader(known: Option<Verdict>, why: &str) -> Self {
        let mut problems = known.map_or_default(|verdict| verdict.problems);
        if problems.iter().all(|problem| !problem.outage) {
            let hint = "check --endpoints, and start the nodes that are down".to_owned();
            problems.push(Problem { code: "no_quorum".to_owned(), outage: true, text: why.to_owned(), hint });
        }
        Verdict::from(problems)
    }

    pub fn text(&self) -> String {
        let head = match (self.can_work, self.problems.is_empty()) {
            (true, true) => "the cluster can work",
            (true, false) => "the cluster can work, but needs attention",
            (false, _) => "the cluster cannot work",
        };
        let lines = self.problems.iter().map(|Problem { outage, text, hint, .. }| {
            format!("  {}: {}\n    hint: {}", if *outage { "outage" } else { "warning" }, shown(text), shown(hint))
        });
        std::iter::once(head.to_owned()).chain(lines).collect::<Vec<_>>().join("\n")
    }
}

impl From<Vec<Problem>> for Verdict {
    fn from(mut problems: Vec<Problem>) -> Self {
        problems.sort_by_key(|problem| !problem.outage);
        Verdict { can_work: problems.iter().all(|problem| !problem.outage), problems }
    }
}
