//! Moves a session's requests to run steps (*permits*) through the queues of their rate and concurrency limits, and grants those that have
//! reserved all their limits.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::cluster::features::Feature;
use rekindle_model::ids::Generation;
use rekindle_model::interactions::permits::{Demand, Permit, PermitChange, Stage};
use rekindle_model::reply::Refusal;
use rekindle_model::report::{Record, Report};
use rekindle_model::session::flow::BucketId;
use rekindle_state::tables::Apps;
use rekindle_state::tables::buckets::limit_of;

use crate::rules::context::ApplyContext;

/// The rank of each limit that a report requests together with others.
pub(crate) fn ranks<'a>(context: &ApplyContext<'_>, app: &str, report: &'a Report) -> BTreeMap<&'a str, u64> {
    let mut ranks = BTreeMap::new();
    for record in &report.records {
        let Record::Permit { change: PermitChange::RequestAll { demands, .. }, .. } = record else { continue };
        for Demand { name, cost, .. } in demands {
            ranks.entry(name.as_str()).or_insert_with(|| context.index.buckets.rank(context.state, app, name, *cost));
        }
    }
    ranks
}

/// Grants those of a session's permits that are next in their queues.
pub(crate) fn grant(context: &mut ApplyContext<'_>, generation: Generation) -> Result<(), Refusal> {
    while reserve(context, generation)? {}
    Ok(())
}

/// Reserves the awaited limit for each permit that is next in its queue. Returns whether one of them has joined a further queue.
fn reserve(context: &mut ApplyContext<'_>, generation: Generation) -> Result<bool, Refusal> {
    let Some(session) = context.state.session(generation).filter(|it| it.flow.awaited_limit().is_some()) else {
        return Ok(false);
    };
    let app = &context.state.spec_of(session).app;
    let lane = session.flow.lane();
    let entry = context.entry;
    let permits = session.flow.permits();
    let awaited: BTreeSet<_> = permits.iter().filter_map(Permit::awaited).map(|need| &need.limit).collect();
    let mut numbers = BTreeSet::new();
    let mut served = Vec::new();
    for id in awaited.into_iter().map(|limit| BucketId::new(app, limit)) {
        let next = context.index.buckets.grantable(&id, context.state, context.now, permits.len());
        let before = numbers.len();
        numbers.extend(next.iter().take_while(|it| it.session == generation).map(|it| it.number));
        served.extend((numbers.len() > before).then_some(id));
    }
    if numbers.is_empty() {
        return Ok(false);
    }
    let stores_allowances = context.level.has(Feature::LimitOverrides);
    let allowance = |permit| stores_allowances.then(|| start_allowance_ms(context.state, app, permit)).flatten();
    let next = permits.iter().filter(|permit| numbers.contains(&permit.number));
    let allowances: Vec<_> = next.map(|permit| (permit.number, allowance(permit))).collect();
    let has_moved = context.change_head(generation, |session, _, effects| {
        let mut granted = 0;
        for (number, allowance_ms) in allowances {
            let Some(permit) = session.flow.permit_mut(number) else { continue };
            permit.reserve(entry, allowance_ms);
            granted += usize::from(permit.stage == Stage::Granted);
        }
        // A partial reservation does not wake the session.
        if granted > 0 {
            session.notify(effects);
        }
        granted < numbers.len()
    })?;
    for id in served {
        if let Some(next) = context.index.buckets.successor(&id, &lane) {
            context.change_head(next.session, |session, _, _| {
                session.flow.permit_mut(next.number).map(|permit| permit.turn = entry)
            })?;
        }
    }
    Ok(has_moved)
}

/// The agent cannot derive this, because it knows no overrides.
fn start_allowance_ms(apps: &Apps, app: &str, permit: &Permit) -> Option<u64> {
    let rates =
        permit.needs.iter().filter_map(|it| Some((limit_of(&BucketId::new(app, &it.limit), apps).rate?, it.cost)));
    rates.map(|(rate, cost)| rate.start_allowance_ms(cost)).min()
}
