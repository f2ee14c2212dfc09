//! The ways of one session to other agents, opened when first needed.

use std::collections::HashMap;

use rekindle_session::{Parcel, Route, Wire};

use crate::channel::carrier::Way;
use crate::channel::handover::envelope;
use crate::channel::mac::Seals;
use crate::session::host::Host;
use crate::worker::Surroundings;

pub(super) struct Ways<'a> {
    pub(super) open: &'a mut HashMap<String, Way>,
    pub(super) host: &'a Host,
    pub(super) around: &'a Surroundings,
    pub(super) seals: Seals,
}

impl Wire for Ways<'_> {
    fn route(&mut self, address: &str) -> Option<Route> {
        if address.is_empty() {
            return None;
        }
        if !self.open.contains_key(address) {
            let session = (self.around.session.clone(), self.around.generation);
            let way = self.host.carriers.attach(address, &session, self.seals, self.around.inputs.clone());
            self.open.insert(address.to_owned(), way);
        }
        self.open.get(address)?.route()
    }

    fn transmit(&mut self, address: &str, route: Route, parcel: Parcel) -> bool {
        let session = (self.around.session.clone(), self.around.generation);
        let envelope = envelope(&session, parcel.from, parcel.to, &parcel.message);
        self.open.get(address).is_some_and(|way| way.transmit(route, envelope))
    }
}
