//! Transfers large values between clients and the blob store. Only agents can access the store, so the leader relays values through one.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rand::seq::SliceRandom;
use rekindle_model::ids::SessionId;
use rekindle_model::limits::{BUNDLE_BYTES, VALUE_BYTES};
use rekindle_model::revision::{Code, RevisionSpec};
use rekindle_model::values::blobs::{Name, REFERENCE, Reference};
use rekindle_model::values::payload::{Payload, without_store};
use rekindle_proto::status::{NO_BLOB_STORE, RequestError, VALUE_UNAVAILABLE};
use rekindle_proto::v1;
use rekindle_proto::values::ToStore;
use tokio::time::timeout;

use crate::leader::handle::ClusterHandle;
use crate::state::blob_streams::StoreLink;

/// How long to wait for an agent with a blob store, because agents need a moment to connect to a new leader.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_500);
const TRANSFER_TIMEOUT: Duration = Duration::from_mins(5);

/// Calls `commit` with a client's value or, if that is too large for the log, with a reference to it. `what` names it in errors.
pub(crate) async fn commit_with<T, F: Future<Output = Result<T, RequestError>>>(
    cluster: &ClusterHandle,
    (id, what): (&SessionId, &str),
    mut value: Payload,
    commit: impl FnOnce(Payload) -> F,
) -> Result<T, RequestError> {
    value.check(what)?;
    if value.content_type == REFERENCE {
        return Err(RequestError::invalid(format!("the content type `{REFERENCE}` of {what} is reserved")));
    }
    if value.data.len() <= VALUE_BYTES {
        return commit(value).await;
    }
    let uploads = Uploads::store(cluster, (id, what), vec![&mut value]).await?;
    uploads.settle(cluster, commit(value).await)
}

/// Blobs that are protected from garbage collection until the entry that refers to them is applied or rejected.
#[derive(Default)]
pub(crate) struct Uploads(Vec<Name>);

impl Uploads {
    /// Moves values of the session `id` to the blob store, and leaves references in their place.
    pub(crate) async fn store(
        cluster: &ClusterHandle,
        (id, what): (&SessionId, &str),
        values: Vec<&mut Payload>,
    ) -> Result<Self, RequestError> {
        let save =
            |value: &Payload, request, name| ToStore::Save { request, name, content_type: value.content_type.clone() };
        Self::store_with(cluster, (id, what), values.into_iter().map(|value| (value, save)).collect()).await
    }

    /// Like [`Uploads::store`]. Each value comes with the message that makes an agent store it.
    pub(crate) async fn store_with(
        cluster: &ClusterHandle,
        (id, what): (&SessionId, &str),
        values: Vec<(&mut Payload, impl Fn(&Payload, u64, Name) -> ToStore)>,
    ) -> Result<Self, RequestError> {
        let (term, mut uploads) = (cluster.consensus.leading()?, Uploads::default());
        let links = match links(cluster).await {
            Err(_) if lacks_store(cluster) => {
                let message = without_store(what, values.iter().map(|(value, _)| value.data.len()).sum());
                return Err(RequestError::Unfit { reason: NO_BLOB_STORE, message });
            }
            links => links?,
        };
        for (value, message) in values {
            let name = Name::upload(id, rand::random());
            cluster.replica.notifications().stores.protect(name);
            uploads.0.push(name);
            *value = transfer(cluster, &links, |request| message(value, request, name), &value.data).await?;
        }
        // If the term changed, another leader may have garbage-collected the blobs, because only this node knows they are protected.
        if cluster.consensus.leading()? != term {
            return Err(cluster.consensus.not_leading());
        }
        Ok(uploads)
    }

    /// Ends the protection, unless the entry may still be applied.
    pub(crate) fn settle<T>(
        self,
        cluster: &ClusterHandle,
        outcome: Result<T, RequestError>,
    ) -> Result<T, RequestError> {
        if matches!(outcome, Ok(_) | Err(RequestError::Rejected(_))) {
            self.0.into_iter().for_each(|name| cluster.replica.notifications().stores.settle(name));
        }
        outcome
    }
}

/// Calls `commit` with a revision whose bundle, if that is too large for the log, is in the blob store.
pub(crate) async fn commit_revision<T, F: Future<Output = Result<T, RequestError>>>(
    cluster: &ClusterHandle,
    spec: RevisionSpec,
    commit: impl FnOnce(RevisionSpec) -> F,
) -> Result<T, RequestError> {
    let bundle = match &spec.code {
        Code::Bundle(data) if data.len() > BUNDLE_BYTES => {
            Payload { content_type: "application/gzip".to_owned(), data: data.clone() }
        }
        _ => return commit(spec).await,
    };
    let commit_stored = |stored: Payload| {
        // The state machine rejects a bundle that is still inline.
        let code = Reference::of(&stored).map_or_else(|| spec.code.clone(), Code::Stored);
        commit(RevisionSpec { code, ..spec })
    };
    // Upload under the empty session id, which no session has, so that only revisions keep the blob alive.
    commit_with(cluster, (&SessionId(String::new()), "the code bundle"), bundle, commit_stored).await
}

/// Replaces a reference by its value.
pub(crate) async fn resolve(cluster: &ClusterHandle, payload: Option<&mut v1::Payload>) -> Result<(), RequestError> {
    let Some(payload) = payload else { return Ok(()) };
    let Some(reference) = Reference::parse(&payload.content_type, &payload.data) else { return Ok(()) };
    *payload = load(cluster, &reference).await?.into();
    Ok(())
}

/// Stores a blob that needs no protection from garbage collection. If there are several agents, another one must be able to read it:
/// equal URLs do not prove that they share a store.
pub(super) async fn save_shared(
    cluster: &ClusterHandle,
    name: Name,
    value: &Payload,
) -> Result<Reference, RequestError> {
    let mut links = links(cluster).await?;
    links.shuffle(&mut rand::rng());
    let (writers, readers) = links.split_at(links.len().div_ceil(2));
    let save = |request| ToStore::Save { request, name, content_type: value.content_type.clone() };
    let reference = Reference::of(&transfer(cluster, writers, save, &value.data).await?).ok_or_else(|| {
        RequestError::Unfit { reason: VALUE_UNAVAILABLE, message: "an agent returned no reference".to_owned() }
    })?;
    if !readers.is_empty() {
        let load = |request| ToStore::Load { request, reference: reference.clone() };
        transfer(cluster, readers, load, &Bytes::new()).await?;
    }
    Ok(reference)
}

pub(crate) async fn load(cluster: &ClusterHandle, reference: &Reference) -> Result<Payload, RequestError> {
    let load = |request| ToStore::Load { request, reference: reference.clone() };
    transfer(cluster, &links(cluster).await?, load, &Bytes::new()).await
}

pub(crate) async fn links(cluster: &ClusterHandle) -> Result<Vec<Arc<StoreLink>>, RequestError> {
    let mut links = cluster.replica.notifications().stores.links.subscribe();
    let connected = async { links.wait_for(|links| !links.is_empty()).await.map(|links| links.clone()).ok() };
    timeout(CONNECT_TIMEOUT, connected).await.ok().flatten().ok_or_else(|| RequestError::Overloaded {
        what: "no agent with a blob store (`agent start --blobs URL`) is connected".into(),
    })
}

/// Whether agents are connected, and none of them has a store.
pub(crate) fn lacks_store(cluster: &ClusterHandle) -> bool {
    let hosts = cluster.replica.notifications().hosts();
    !hosts.is_empty()
        && hosts
            .into_iter()
            .map(|offer| offer.host)
            .all(|host| cluster.leases.blobs(&(host.agent, host.instance)).is_empty())
}

/// Tries one agent after the other, because an agent may have lost its access to the store.
pub(crate) async fn transfer(
    cluster: &ClusterHandle,
    links: &[Arc<StoreLink>],
    message: impl Fn(u64) -> ToStore,
    body: &Bytes,
) -> Result<Payload, RequestError> {
    let attempts = async {
        let _turn = cluster.replica.notifications().stores.transfers.acquire().await;
        let (mut failure, mut has_all_answers) = (None, true);
        for link in links {
            match link.call(&message, body.clone()).await {
                Some(Ok(payload)) => return Some(Ok(payload)),
                Some(Err(reason)) => failure = Some(reason),
                None => has_all_answers = false,
            }
        }
        failure
            .filter(|_| has_all_answers)
            .map(|message| Err(RequestError::Unfit { reason: VALUE_UNAVAILABLE, message }))
    };
    let unanswered = || Err(RequestError::Overloaded { what: "the agent with the blob store did not answer".into() });
    timeout(TRANSFER_TIMEOUT, attempts).await.ok().flatten().unwrap_or_else(unanswered)
}
