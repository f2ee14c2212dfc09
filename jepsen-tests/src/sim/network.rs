//! Streams between agents. Each preserves order and may break at any time.

use std::collections::{BTreeMap, VecDeque};

use rekindle_deployment_core::{Acknowledgement, Route, RoutedMessage, Wire};

/// Number of messages that a stream accepts before it reports that it is full.
const STREAM_CAPACITY: usize = 8;

/// The stream to one address.
#[derive(Debug, Default)]
pub(super) struct Stream {
    /// Set while it is connected.
    pub(super) route: Option<Route>,
    pub(super) parcels: VecDeque<RoutedMessage>,
    pub(super) answers: VecDeque<Acknowledgement>,
}

impl Stream {
    /// Breaks the connection, losing everything in flight. Returns whether it was connected.
    pub(super) fn cut(&mut self) -> bool {
        self.parcels.clear();
        self.answers.clear();
        self.route.take().is_some()
    }
}

/// All streams of an agent, by address.
#[derive(Debug, Default)]
pub(super) struct Streams(pub(super) BTreeMap<String, Stream>);

impl Wire for Streams {
    fn route(&mut self, address: &str) -> Option<Route> {
        if address.is_empty() {
            return None;
        }
        if !self.0.contains_key(address) {
            self.0.insert(address.to_owned(), Stream::default());
        }
        self.0.get(address)?.route
    }

    fn transmit(&mut self, address: &str, route: Route, parcel: RoutedMessage) -> bool {
        let Some(stream) = self.0.get_mut(address) else { return false };
        if stream.route != Some(route) || stream.parcels.len() >= STREAM_CAPACITY {
            return false;
        }
        stream.parcels.push_back(parcel);
        true
    }
}
