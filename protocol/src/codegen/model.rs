//! Builds the language-independent model from which a role's typed API is generated: its states and messages, with their generated names.

use std::collections::{BTreeMap, BTreeSet};

use super::names::{Names, pascal, short, snake, unreserved};
use super::shapes::{Shape, Types};
use crate::image::{Action, Direction, Edge, Image, Machine, RoleId, State, StateId};
use crate::recovery::policy::Mode;

/// Maximum number of messages in the name of a state.
const MAX_NAMED_MESSAGES: usize = 3;

/// Maximum length of the part of a state's name that lists messages.
const MAX_STATE_NAME_CHARS: usize = 36;

/// Maximum number of payload types that become separate elements. Rust tuples serialize as JSON lists only up to 16.
const MAX_FIELDS: usize = 12;

/// The one class shared by all final states.
pub(super) const END: &str = "End";

/// The model of one role's API.
pub(super) struct Model<'a> {
    pub(super) protocol: &'a str,
    pub(super) role: &'a str,
    pub(super) mode: Mode,
    /// The states with events: the start, then the others in the order of the machine.
    pub(super) places: Vec<StateModel<'a>>,
    /// Whether the role has a final state.
    pub(super) ends: bool,
    /// The messages that it may send or receive, each once.
    pub(super) messages: Vec<Message<'a>>,
}

/// A state with at least one event.
pub(super) struct StateModel<'a> {
    /// The state's name in the worker API, such as `1|3`.
    pub(super) name: &'a str,
    /// Its class.
    pub(super) class: String,
    /// The name of the union type, if more than one message can be received here.
    pub(super) union: Option<String>,
    /// The name of the handler method, if a process can start in this state.
    pub(super) handler: Option<String>,
    pub(super) events: Vec<Event>,
}

/// An event that is possible in a state.
pub(super) struct Event {
    /// An index into [`Model::messages`].
    pub(super) message: usize,
    /// The class of the state after it.
    pub(super) then: String,
}

/// A message with its sender and receiver, one of which is the role.
pub(super) struct Message<'a> {
    pub(super) direction: Direction,
    pub(super) peer: &'a str,
    pub(super) label: &'a str,
    /// `label(T, U)`
    pub(super) text: String,
    /// Its name as a class.
    pub(super) class: String,
    /// The method that sends or receives it.
    pub(super) method: String,
    pub(super) fields: Vec<Field>,
}

/// An element of a payload.
pub(super) struct Field {
    pub(super) name: String,
    pub(super) shape: Shape,
}

impl<'a> Model<'a> {
    pub(super) fn new(image: &'a Image, types: &Types, role: RoleId, mode: Mode) -> Option<Self> {
        let machine = image.machine(role)?;
        let mut taken = Names::default();
        let (messages, numbers) = messages(image, types, machine, &mut taken);
        let classes = classes(machine, &messages, &numbers, &mut taken);
        let begins = |id: StateId, state: &State| match mode {
            Mode::Restart => id == machine.initial,
            Mode::Checkpoint | Mode::Replay => id == machine.initial || state.border,
            Mode::Stateless => true,
        };
        let event = |edge: &Edge| Event { message: numbers[&edge.action], then: classes[edge.to.index()].clone() };
        let mut handlers = Names::default();
        let states = (0..).map(StateId).zip(&machine.states).zip(&classes);
        let place = |((id, state), class): ((StateId, &'a State), &String)| StateModel {
            name: &state.name,
            class: class.clone(),
            union: union(state, class).map(|name| taken.claim(name)),
            handler: begins(id, state).then(|| handlers.claim(&snake(class))),
            events: state.edges.iter().map(event).collect(),
        };
        let mut places: Vec<StateModel<'a>> = states.filter(|((_, state), _)| !state.is_final()).map(place).collect();
        if let Some(start) = places.iter().position(|place| place.class == classes[machine.initial.index()]) {
            places[..=start].rotate_right(1);
        }
        Some(Model {
            protocol: &image.name,
            role: image.role_name(role),
            mode,
            places,
            ends: machine.states.iter().any(State::is_final),
            messages,
        })
    }

    /// The events of a state in one direction, each as its message and the next state's class.
    pub(super) fn events<'m>(
        &'m self,
        place: &'m StateModel<'_>,
        direction: Direction,
    ) -> impl Iterator<Item = (&'m Message<'a>, &'m str)> {
        let events = place.events.iter().map(|event| (&self.messages[event.message], event.then.as_str()));
        events.filter(move |(message, _)| message.direction == direction)
    }

    /// The states in which a process may begin, each with its handler.
    pub(super) fn handlers(&self) -> impl Iterator<Item = (&StateModel<'a>, &str)> {
        self.places.iter().filter_map(|place| Some((place, place.handler.as_deref()?)))
    }

    /// The recovery mode, as spelled in a deployment file.
    pub(super) fn mode_name(&self) -> &'static str {
        match self.mode {
            Mode::Restart => "restart",
            Mode::Checkpoint => "checkpoint",
            Mode::Stateless => "stateless",
            Mode::Replay => "replay",
        }
    }

    /// Describes the events of a state, as in "sends `order(Item)` or `bye()` to B".
    pub(super) fn describe(&self, place: &StateModel<'_>) -> String {
        let ways = [(Direction::Send, "sends", "to"), (Direction::Receive, "receives", "from")];
        let ways = ways.map(|(direction, verb, preposition)| {
            let mut peers: Vec<(&str, Vec<String>)> = Vec::new();
            for (message, _) in self.events(place, direction) {
                let text = format!("`{}`", message.text);
                match peers.iter_mut().find(|(peer, _)| *peer == message.peer) {
                    Some((_, texts)) => texts.push(text),
                    None => peers.push((message.peer, vec![text])),
                }
            }
            let peers = peers.iter().map(|(peer, texts)| format!("{} {preposition} {peer}", some(texts)));
            let peers: Vec<String> = peers.collect();
            (!peers.is_empty()).then(|| format!("{verb} {}", peers.join(", or ")))
        });
        ways.into_iter().flatten().collect::<Vec<_>>().join(", or ")
    }
}

/// Lists the first few texts, followed by the number of omitted ones.
fn some(texts: &[String]) -> String {
    match texts.len() {
        count if count > MAX_NAMED_MESSAGES + 1 => {
            format!("{} or {} others", texts[..MAX_NAMED_MESSAGES].join(", "), count - MAX_NAMED_MESSAGES)
        }
        _ => texts.join(" or "),
    }
}

/// The messages of a machine in order of first occurrence, and the index of each.
///
/// A received message gets a class of its own; a sent one only gives its name to a method.
fn messages<'a>(
    image: &'a Image,
    types: &Types,
    machine: &'a Machine,
    taken: &mut Names,
) -> (Vec<Message<'a>>, BTreeMap<&'a Action, usize>) {
    let actions = || machine.states.iter().flat_map(|state| &state.edges).map(|edge| &edge.action);
    // The peers with which the role exchanges messages of each name.
    let mut peers: BTreeMap<(Direction, String), BTreeSet<RoleId>> = BTreeMap::new();
    for action in actions() {
        peers.entry((action.direction, pascal(short(&action.label)))).or_default().insert(action.peer);
    }
    let mut numbers = BTreeMap::new();
    let mut messages = Vec::new();
    let mut methods = Names::default();
    for action in actions() {
        if numbers.contains_key(action) {
            continue;
        }
        numbers.insert(action, messages.len());
        let (peer, label) = (image.role_name(action.peer), action.label.as_str());
        let mut class = pascal(short(label));
        if peers[&(action.direction, class.clone())].len() > 1 {
            let preposition = if action.direction == Direction::Send { "To" } else { "From" };
            class = format!("{class}{preposition}{}", pascal(short(peer)));
        }
        let method = match action.direction {
            Direction::Send => methods.claim(&format!("send_{}", snake(&class))),
            Direction::Receive => {
                class = taken.claim(&unreserved(&class, "Message"));
                "receive".to_owned()
            }
        };
        messages.push(Message {
            direction: action.direction,
            peer,
            label,
            text: format!("{label}({})", action.payload.join(", ")),
            method,
            class,
            fields: fields(types, &action.payload),
        });
    }
    (messages, numbers)
}

/// The elements of a payload, named like their types.
fn fields(types: &Types, payload: &[String]) -> Vec<Field> {
    if payload.len() > MAX_FIELDS {
        return vec![Field { name: "elements".to_owned(), shape: Shape::List(Box::new(Shape::Any)) }];
    }
    let mut names = Names::default();
    let field = |spelled: &String| {
        let simple = spelled.rsplit('.').next().unwrap_or(spelled);
        // These names say nothing about the value, and clash with built-in types.
        let plain = ["bool", "boolean", "double", "float", "int", "integer", "long", "str", "string", "unit"];
        let name =
            if plain.contains(&simple) { "value".to_owned() } else { unreserved(&snake(short(simple)), "value") };
        Field { name: names.claim(&name), shape: types.shape(spelled) }
    };
    payload.iter().map(field).collect()
}

/// The class name of each state, derived from its events.
fn classes(
    machine: &Machine,
    messages: &[Message<'_>],
    numbers: &BTreeMap<&Action, usize>,
    taken: &mut Names,
) -> Vec<String> {
    let wishes: Vec<String> = machine.states.iter().map(|state| class(state, messages, numbers)).collect();
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for wish in &wishes {
        *counts.entry(wish).or_default() += 1;
    }
    let class = |(state, wish): (&State, &String)| {
        if state.is_final() {
            return END.to_owned();
        }
        // States with the same name are distinguished by the number of their first interaction.
        let first = state.name.split('|').next().unwrap_or_default();
        let name = if counts[wish.as_str()] > 1 { format!("{wish}At{first}") } else { wish.clone() };
        taken.claim(&name)
    };
    machine.states.iter().zip(&wishes).map(class).collect()
}

/// `SendOrderOrBye`, `ReceivePrice`, `SendOrderOrReceivePrice`.
fn class(state: &State, messages: &[Message<'_>], numbers: &BTreeMap<&Action, usize>) -> String {
    let ways = [(Direction::Send, "Send"), (Direction::Receive, "Receive")].map(|(direction, verb)| {
        let events = state.edges.iter().filter(|edge| edge.action.direction == direction);
        let names: Vec<&str> = events.map(|edge| messages[numbers[&edge.action]].class.as_str()).collect();
        let all = names.join("Or");
        match names.first() {
            None => None,
            Some(_) if names.len() <= MAX_NAMED_MESSAGES && all.len() <= MAX_STATE_NAME_CHARS => {
                Some(format!("{verb}{all}"))
            }
            Some(first) => Some(format!("{verb}{first}OrOther")),
        }
    });
    ways.into_iter().flatten().collect::<Vec<_>>().join("Or")
}

/// `OrderOrBye` where the class is `ReceiveOrderOrBye`.
fn union<'c>(state: &State, class: &'c str) -> Option<&'c str> {
    let receives = state.edges.iter().filter(|edge| edge.action.direction == Direction::Receive).count();
    let named = class.strip_prefix("Receive").or_else(|| class.rsplit_once("OrReceive").map(|(_, named)| named));
    named.filter(|_| receives > 1)
}
