//! Admits the start of a session: checks the node's capacity, chooses the versions and an agent, and proposes the command.

pub(crate) mod batch;
pub(super) mod same_input;

use rekindle_model::command::{Command, Start};
use rekindle_model::ids::SessionId;
use rekindle_model::reply::Reply;
use rekindle_model::session::binding::Binding;
use rekindle_model::session::flow::{Debounce, Flow};
use rekindle_model::session::trace::TraceContext;
use rekindle_model::values::payload::Payload;
use rekindle_proto::convert::apps as convert;
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;

use super::signals;
use crate::access::authorization::Caller;
use crate::leader::blobs::values;
use crate::leader::erasure;
use crate::leader::revisions::sizes;
use crate::leader::rollouts::planning;
use crate::leader::scheduler::placement::Placement;
use crate::leader::workers::runs;
use crate::services::applications::AppsService;

pub(crate) async fn admit(
    service: &AppsService,
    caller: Caller,
    request: v1::AppStartRequest,
) -> Result<v1::AppStartReply, RequestError> {
    let cluster = &service.cluster;
    let (request_id, signal) = signals::for_start(&request, &caller)?;
    let (id, input) = (SessionId(request.id), convert::payload(request.input));
    cluster.check_capacity(&id.0)?;
    let run = Some(&request.run_registration).filter(|registration| !registration.is_empty());
    let pin = run.map(|run| runs::pin(cluster, &caller, run, &id)).transpose()?;
    let is_free = pin.is_none() && request.revision == 0;
    let choice = planning::choose(cluster, (&request.app, &id), request.versions, is_free).await?;
    let versions = choice.as_ref().map_or_default(|choice| choice.versions.clone());
    let binding = Binding { pin, versions, ..Binding::default() };
    let preferred = (binding.holder(), choice.as_deref());
    let network = sizes::for_start(cluster, (&request.app, request.revision), preferred, &request.sizes).await?;
    let host = {
        let outages = cluster.replica.notifications().outages();
        let (hosts, machine) = (cluster.replica.notifications().hosts(), cluster.replica.machine());
        machine
            .state()
            .apps()
            .resolve_for(&request.app, binding.holder(), choice.as_deref())
            .ok()
            .and_then(|(_, spec)| Placement::new(&machine, hosts).despite(outages).choose(&id, spec, &binding))
    };
    let trace = TraceContext::parse(&request.traceparent, &request.tracestate);
    let flow = Flow { key: request.key, priority: request.priority, ..Flow::default() };
    let debounce = match request.debounce_ms {
        0 => None,
        quiet_ms => Some(Debounce { quiet_ms, scope: caller.access()?.sessions }),
    };
    let start = Start {
        app: request.app,
        id: id.clone(),
        input: Payload::default(),
        timeout_ms: Some(request.timeout_ms).filter(|ms| *ms > 0),
        delay_ms: request.delay_ms,
        labels: request.labels.into_iter().collect(),
        seed: rand::random(),
        host,
        network,
        signal,
        reuses_finished: request.reuse_finished,
        trace,
        flow,
        debounce,
        apps: caller.access()?.apps,
        pin: binding.pin,
        scheduled_at: None,
        choice,
        sessions: caller.access()?.sessions,
    };
    if let Some(reply) = erasure::intercept_upload(cluster, &start, &input).await? {
        return Ok(started(reply));
    }
    let compares_input = !request.reuse_existing && start.signal.is_none();
    signals::check_start(service, &caller, (&start, &input, request_id), request.reuse_existing).await?;
    let commit = |input| service.commit(&caller, request_id, Command::Start(Box::new(Start { input, ..start })));
    let reply = values::commit_with(cluster, (&id, "the input"), input.clone(), commit).await?;
    if compares_input && reply == (Reply::Started { created: false }) {
        same_input::check(cluster, &caller, &id, &input).await?;
    }
    if let Reply::Late { session, signal } = reply {
        signals::confirm(service, caller, (id, session), signal).await?;
    }
    Ok(started(reply))
}

pub(crate) fn started(reply: Reply) -> v1::AppStartReply {
    match reply {
        Reply::Debounced { id } => v1::AppStartReply { created: false, debounced_id: id.0 },
        reply => v1::AppStartReply { created: reply == Reply::Started { created: true }, ..<_>::default() },
    }
}
