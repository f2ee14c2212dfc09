//! One session's connections to other agents, opened when first needed.

use std::collections::HashMap;

use rekindle_deployment_core::{Route, RoutedMessage, Wire};

use crate::channel::carrier::CarrierHandle;
use crate::channel::handover::envelope;
use crate::channel::mac::MacKey;
use crate::session::host::Host;
use crate::worker::WorkerContext;

pub(super) struct SessionRoutes<'a> {
    pub(super) open: &'a mut HashMap<String, CarrierHandle>,
    pub(super) host: &'a Host,
    pub(super) ctx: &'a WorkerContext,
    pub(super) mac_key: MacKey,
}

impl Wire for SessionRoutes<'_> {
    fn route(&mut self, address: &str) -> Option<Route> {
        if address.is_empty() {
            return None;
        }
        if !self.open.contains_key(address) {
            let session = (self.ctx.session.clone(), self.ctx.generation);
            let handle = self.host.carriers.attach(address, &session, self.mac_key, self.ctx.inputs.clone());
            self.open.insert(address.to_owned(), handle);
        }
        self.open.get(address)?.route()
    }

    fn transmit(&mut self, address: &str, route: Route, parcel: RoutedMessage) -> bool {
        let session = (self.ctx.session.clone(), self.ctx.generation);
        let envelope = envelope(&session, parcel.from, parcel.to, &parcel.message);
        self.open.get(address).is_some_and(|handle| handle.transmit(route, envelope))
    }
}
