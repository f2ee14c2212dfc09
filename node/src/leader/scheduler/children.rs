//! Starts child sessions that specify their own family sizes, for which the leader has to compile the protocol first.

use std::collections::HashMap;
use std::sync::Arc;

use rekindle_model::command::{Command, StartChild};
use rekindle_model::ids::{Generation, SessionId};
use rekindle_model::revision::roles::check_size;
use rekindle_model::revision::{RevisionId, RevisionSpec};
use rekindle_model::shared::Shared;
use rekindle_model::values::payload::truncated;
use rekindle_proto::status::RequestError;
use rekindle_protocol::network::Network;
use rekindle_statemachine::StateMachine;

use crate::leader::handle::ClusterHandle;
use crate::leader::revisions::sizes::{self, Sizes};

/// Maximum number of children that are started together.
const BATCH: usize = 64;

/// A requested child, with the latest revision of its app.
pub(crate) struct SizedChild {
    parent: Generation,
    id: SessionId,
    revision: Result<(RevisionId, Arc<RevisionSpec>), RequestError>,
    sizes: HashMap<String, u32>,
}

impl SizedChild {
    /// The oldest children that are waiting to start, at most [`BATCH`].
    pub(crate) fn pending(machine: &StateMachine) -> Vec<Self> {
        let apps = machine.state().apps();
        let parents = machine.index().sizing().filter_map(|parent| apps.session(parent));
        let children = parents.flat_map(|parent| {
            parent.children.sized().map(|request| {
                let revision = apps
                    .resolve_for(&request.app, parent.binding.pin.as_deref(), apps.choice_for_child(parent).as_deref())
                    .map(|(id, spec)| (id, Arc::clone(spec)))
                    .map_err(Into::into);
                let sizes = request.sizes.clone().into_iter().collect();
                SizedChild { parent: parent.generation, id: request.id.clone(), revision, sizes }
            })
        });
        children.take(BATCH).collect()
    }

    /// The command that starts the child, or that fails it. `None` if the node is stopping or busy.
    pub(crate) async fn compile(self, cluster: &ClusterHandle) -> Option<Command> {
        let network = async {
            let (revision, spec, sizes) = self.checked()?;
            Ok((revision, sizes::network(cluster, &spec, &[sizes]).await?))
        };
        match network.await {
            Err(error @ (RequestError::Invalid { .. } | RequestError::Rejected(_))) => {
                Some(self.command(Err(error.to_string())))
            }
            network => Some(self.command(Ok(network.ok()?))),
        }
    }

    fn compile_here(self) -> Command {
        let network = self.checked().map_err(|error| error.to_string()).and_then(|(revision, spec, sizes)| {
            let (name, sizes) = (spec.source.global_protocol.as_deref(), sizes::complete(&spec, &[sizes]));
            let compiled = spec
                .source
                .load()
                .and_then(|program| sizes::compile(&program.with_external(spec.external_roles()), name, &sizes));
            Ok((revision, compiled.map_err(|report| report.to_string())?.network))
        });
        self.command(network)
    }

    fn checked(&self) -> Result<(RevisionId, Arc<RevisionSpec>, Sizes), RequestError> {
        let (revision, spec) = self.revision.clone()?;
        let sizes = sizes::start_sizes(&spec, &self.sizes)?;
        Ok((revision, spec, sizes))
    }

    fn command(self, network: Result<(RevisionId, Shared<Network>), String>) -> Command {
        let SizedChild { parent, id, .. } = self;
        // Fail the child if its protocol is too large. Otherwise the entry would be rejected, and the parent would wait forever.
        let network = network.and_then(|it| check_size(&it.1).map(|()| it).map_err(|refusal| refusal.to_string()));
        Command::StartChild(Box::new(StartChild { parent, id, network: network.map_err(truncated) }))
    }
}

/// A `StartChild` command for each of the oldest children that are waiting to start. Compiles on the caller's thread.
pub fn child_starts(machine: &StateMachine) -> Vec<Command> {
    SizedChild::pending(machine).into_iter().map(SizedChild::compile_here).collect()
}
