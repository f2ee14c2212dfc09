//! Compares recovery lines with a search over all cuts.

use rand::RngExt;
use rand::rngs::StdRng;
use rekindle_model::recovery::trace::{Points, Trace};

/// A run with more cuts than this is not searched.
const MAX_CUTS: usize = 4_000;

/// Gives the roles of a run random checkpoints and failures. Returns whether the run was small enough to search, or an error if the lines
/// differ.
pub(super) fn compare(trace: &Trace<'_>, random: &mut StdRng) -> Result<bool, String> {
    let (mut points, mut allowed) = (Vec::new(), Vec::new());
    for (role, timeline) in trace.network.role_ids().zip(&trace.timelines) {
        let (base, end) = (timeline.base.position, timeline.end());
        let bound = random.random_bool(0.4).then(|| random.random_range(base..=end));
        let checkpoints: Option<Vec<u64>> =
            random.random_bool(0.5).then(|| (base..=end).filter(|_| random.random_bool(0.25)).collect());
        // A role that can replay gains nothing by stopping anywhere but before a receive.
        let receives =
            || trace.exchanges.iter().filter(|it| it.to == role).filter_map(|it| it.received).chain(bound).collect();
        let mut own: Vec<u64> = checkpoints.clone().unwrap_or_else(receives);
        own.extend([base].into_iter().chain(bound.is_none().then_some(end)));
        own.retain(|position| bound.is_none_or(|bound| *position <= bound));
        allowed.push(own);
        points.push(Points { bound, checkpoints });
    }
    let cuts: usize = allowed.iter().map(Vec::len).product();
    if cuts > MAX_CUTS {
        return Ok(false);
    }
    let mut greatest: Vec<u64> = trace.timelines.iter().map(|timeline| timeline.base.position).collect();
    for mut number in 0..cuts {
        let next = |own: &Vec<u64>| {
            let position = own[number % own.len()];
            number /= own.len();
            position
        };
        let cut: Vec<u64> = allowed.iter().map(next).collect();
        let has_orphan = trace.exchanges.iter().any(|it| {
            it.received.is_some_and(|at| at < cut[it.to.index()])
                && it.sent.is_some_and(|at| at >= cut[it.from.index()])
        });
        if !has_orphan {
            greatest.iter_mut().zip(cut).for_each(|(most, position)| *most = position.max(*most));
        }
    }
    let line = trace.line(&points);
    if line == greatest {
        Ok(true)
    } else {
        Err(format!("the line is {line:?} and not {greatest:?} for {points:?} in {trace:?}"))
    }
}
