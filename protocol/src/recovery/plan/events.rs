//! Parses the events in the input of `protocol plan`, written as `peer!label` and `peer?label`, into a path of the role's machine.

use crate::history::{Base, History};
use crate::image::{Direction, Edge, Image, RoleId, State};
use crate::recovery::plan::PlanError;
use crate::recovery::plan::forgotten::beginning;

/// Reads the events of one role, which follow `forgotten` omitted ones. Each must be possible in the state that its predecessors reach.
pub(super) fn read_history(
    image: &Image,
    role: RoleId,
    forgotten: u64,
    events: &[String],
) -> Result<History, PlanError> {
    let Some(machine) = image.machine(role) else {
        return Err(PlanError::new("protocol", format!("role `{}` has no machine", image.role_name(role))));
    };
    let mut history = History::default();
    let mut at = machine.initial;
    if forgotten > 0 {
        at = beginning(image, machine, forgotten, events).ok_or_else(|| {
            let name = image.role_name(role);
            PlanError::new(
                format!("forgotten.{name}"),
                format!("role `{name}` cannot do as many as {forgotten} events"),
            )
        })?;
        history.base = Base { position: forgotten, state: Some(at), ..Base::default() };
    }
    for (position, text) in events.iter().enumerate() {
        let refuse = |problem: String| PlanError::new(place(image, role, position), problem);
        let Some(state) = machine.state(at) else {
            return Err(refuse("its machine has no such state".to_owned()));
        };
        let (direction, peer, label) = parts(text)
            .ok_or_else(|| refuse(format!("`{text}` is not an event; events read `peer!label` or `peer?label`")))?;
        let Some(peer) = image.role(peer) else {
            return Err(refuse(format!("`{text}` names `{peer}`, which is not a role of protocol `{}`", image.name)));
        };
        let Some((number, edge)) = edge(state, direction, peer, label) else {
            return Err(refuse(format!("`{text}` cannot happen here; {}", expected(image, state))));
        };
        let number = u16::try_from(number).map_err(|_| refuse(format!("`{text}` is one branch of too many")))?;
        history.steps.push(number);
        at = edge.to;
    }
    Ok(history)
}

/// The edge of an event, with its number.
pub(super) fn edge<'a>(state: &'a State, direction: Direction, peer: RoleId, label: &str) -> Option<(usize, &'a Edge)> {
    state.edges.iter().enumerate().find(|(_, edge)| {
        let action = &edge.action;
        action.direction == direction && action.peer == peer && action.label == label
    })
}

/// An event's location in the input. Events are counted from 1, as positions are.
pub(super) fn place(image: &Image, role: RoleId, position: usize) -> String {
    format!("histories.{}, event {}", image.role_name(role), position + 1)
}

/// Direction, peer and label of a written event.
pub(super) fn parts(text: &str) -> Option<(Direction, &str, &str)> {
    let sign = text.find(['!', '?'])?;
    let (peer, label) = (&text[..sign], &text[sign + 1..]);
    let direction = if text[sign..].starts_with('!') { Direction::Send } else { Direction::Receive };
    Some((direction, peer, label))
}

fn expected(image: &Image, state: &State) -> String {
    if state.is_final() {
        return "expected no further event, the role is at its end".to_owned();
    }
    let events: Vec<String> = state.edges.iter().map(|edge| format!("`{}`", image.event_text(&edge.action))).collect();
    format!("expected {} (state {})", events.join(" or "), state.name)
}
