//! A session that never runs, so its buffer shows every signal that other sessions have sent to it.

use rekindle_model::directive::Notices;
use rekindle_model::ids::Generation;
use rekindle_model::values::payload::JSON;
use rekindle_wire::frames::PostInfo;

use crate::world::{self, Cluster};

const SESSION: &str = "receiver";

pub(crate) struct Receiver {
    generation: Generation,
    seen: usize,
}

impl Receiver {
    pub(crate) fn start(cluster: &mut Cluster) -> Self {
        cluster.start(world::start(SESSION)).expect("started");
        Receiver { generation: Generation(cluster.entries), seen: 0 }
    }

    /// Its address in a `step` frame, whose body has to be a number.
    pub(crate) fn address() -> PostInfo {
        let (name, role) = (Some("mail".to_owned()), Some("a".to_owned()));
        PostInfo { session: SESSION.to_owned(), name, role, content_type: JSON.to_owned() }
    }

    /// The numbers and the payloads of the signals that have arrived since the last call.
    pub(crate) fn arrivals(&mut self, cluster: &Cluster) -> Vec<(u64, usize)> {
        let buffered =
            Notices::from(cluster.machine.state().apps().loaded(self.generation).expect("it never runs")).signals;
        let new = &buffered[std::mem::replace(&mut self.seen, buffered.len())..];
        new.iter().map(|it| (it.number, serde_json::from_slice(&it.payload.data).expect("a number"))).collect()
    }
}
