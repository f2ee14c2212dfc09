//! Judges which sessions take a new patch. The patch moves a payment to any place of any role, and it must still be made once.
//!
//! A place is a number. Before a role's message `n` come an early payment at `4n`, its checkpoint at `4n + 1`, and a late payment at `4n + 2`.

use rekindle_protocol::fit::Past;

use super::sessions::Session;
use crate::recovery::random::Rng;

/// A role and a place in its code.
type Payment = (usize, usize);

#[derive(PartialEq)]
enum Deed {
    Message(usize),
    Payment,
}

fn deeds(role: usize, payment: Payment, places: std::ops::Range<usize>) -> Vec<Deed> {
    let deed = |place: usize| match place % 4 {
        3 => Some(Deed::Message(place / 4)),
        _ => ((role, place) == payment).then_some(Deed::Payment),
    };
    places.filter_map(deed).collect()
}

/// Returns whether the session takes the patch. It has this past, which does not show payments.
pub(super) fn takes_patch(rng: &mut Rng, session: &Session<'_>, mut past: Past) -> Result<bool, String> {
    let mut payment = || {
        let role = rng.below(session.roles.len());
        (role, 2 * rng.below(2 * session.roles[role].events.len() + 4))
    };
    let (old, new) = (payment(), payment());
    let reached: Vec<usize> = session.roles.iter().map(|role| 4 * role.events.len() + 2 + rng.below(2)).collect();
    let saved: Vec<usize> = session.roles.iter().map(|role| role.checkpoint.map_or(0, |at| 4 * at + 1)).collect();
    let hides = |role: usize| !deeds(role, old, 0..saved[role]).is_empty();
    for (role, checkpoint) in
        past.roles.iter_mut().enumerate().filter_map(|(at, it)| Some((at, it.checkpoint.as_mut()?)))
    {
        checkpoint.hides_events = hides(role);
    }
    let restarted = match past.without_checkpoints() {
        Ok(restarted) => restarted,
        Err(role) if hides(role.index()) => return Ok(false),
        Err(_) => return Err("a checkpoint that hides nothing turns a patch off".to_owned()),
    };
    let mut payments = usize::from(old.1 < reached[old.0]);
    for (role, own) in restarted.roles.iter().enumerate() {
        let start = if own.checkpoint.is_some() { saved[role] } else { 0 };
        let (journal, code) =
            (deeds(role, old, saved[role]..reached[role]), deeds(role, new, start..reached[role] + 8));
        // The trial of the new code.
        let Some(ahead) = code.strip_prefix(&journal[..]) else { return Ok(false) };
        payments += usize::from(ahead.contains(&Deed::Payment));
    }
    if payments == 1 { Ok(true) } else { Err(format!("it pays {payments} times if {old:?} moves to {new:?}")) }
}
