//! Lists the limits on an app's steps, such as rate limits, and turns a client's request to override one into a command.

use rekindle_files::parse_duration;
use rekindle_model::cluster::access::Access;
use rekindle_model::command::Command;
use rekindle_model::interactions::permits::{Limit, LimitOverride, Rate, StepLimit};
use rekindle_model::limits::NAME_BYTES;
use rekindle_model::printable::excerpt;
use rekindle_model::revision::unknown_app;
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_statemachine::StateMachine;

/// The overrides of each limit that a list of apps includes.
const SHOWN_OVERRIDES: usize = 20;
const PAGE_SIZE: usize = 1_000;

pub(crate) fn command(request: v1::SetLimitRequest) -> Result<Command, RequestError> {
    let v1::SetLimitRequest { app, name, key, rate, concurrent, burst } = request;
    // An empty variable in a script must not change the limit of every tenant.
    if key.as_deref() == Some("") {
        return Err(RequestError::invalid("the key of a limit is empty; omit it to set the values of all keys"));
    }
    if burst.is_some() && rate.is_none() {
        return Err(RequestError::invalid("`burst` needs `rate`"));
    }
    let invalid = |text: &str| {
        let text = excerpt(text, NAME_BYTES);
        RequestError::invalid(format!("`rate` must be like `10/s`, `600/m` or `100/15m`, but is `{text}`"))
    };
    let rate = rate.map(|text| parse_rate(&text, burst).ok_or_else(|| invalid(&text))).transpose()?;
    let limit = StepLimit { name, key: key.unwrap_or_default() };
    Ok(Command::OverrideLimit(Box::new(LimitOverride { app, limit, values: Limit { rate, concurrent } })))
}

fn parse_rate(text: &str, burst: Option<u32>) -> Option<Rate> {
    let (count, period) = text.split_once('/')?;
    let period = period.trim();
    let implied_number = if period.starts_with(char::is_alphabetic) { "1" } else { "" };
    let period_ms = u64::try_from(parse_duration(&format!("{implied_number}{period}")).ok()?.as_millis()).ok()?;
    let count = count.trim().parse().ok()?;
    (count > 0 && period_ms > 0).then_some(Rate { count, period_ms, burst })
}

/// The limits that the latest revision or another service declares.
pub(crate) fn of_app(machine: &StateMachine, app: &str) -> Vec<v1::AppLimit> {
    let apps = machine.state().apps();
    let Some((_, latest)) = apps.latest(app) else { return Vec::new() };
    let mut limits = apps.rollout(app).map_or_default(|rollout| rollout.limits.clone());
    limits.extend(latest.spec.limits.clone());
    let described = limits.into_iter().map(|(name, limit)| {
        let (held, waiting) = machine.index().permits(app, &name);
        let (rate, period_ms) = limit.rate.map(|rate| (rate.count, rate.period_ms)).unzip();
        let first = StepLimit { name, key: String::new() };
        let own = || apps.limit_overrides(app, &first).take_while(|(it, _)| it.name == first.name);
        let overrides = own().take(SHOWN_OVERRIDES).map(describe).collect();
        let override_count = own().count() as u64;
        let concurrent = limit.concurrent;
        v1::AppLimit { name: first.name, concurrent, rate, period_ms, held, waiting, overrides, override_count }
    });
    described.collect()
}

/// A page's token is the limit and the key of its first override.
pub(crate) fn overrides(
    machine: &StateMachine,
    access: &Access,
    v1::ListLimitOverridesRequest { app, page_token }: &v1::ListLimitOverridesRequest,
) -> Result<v1::ListLimitOverridesReply, RequestError> {
    machine.state().apps().app(app).filter(|_| access.manages(app)).ok_or_else(|| unknown_app(app))?;
    let (name, key) = page_token.split_once('/').unwrap_or_default();
    let mut remaining =
        machine.state().apps().limit_overrides(app, &StepLimit { name: name.to_owned(), key: key.to_owned() });
    let overrides = remaining.by_ref().take(PAGE_SIZE).map(describe).collect();
    let next_page_token = remaining.next().map_or_default(|(it, _)| format!("{}/{}", it.name, it.key));
    Ok(v1::ListLimitOverridesReply { overrides, next_page_token })
}

fn describe((limit, values): (&StepLimit, &Limit)) -> v1::LimitOverride {
    v1::LimitOverride {
        name: limit.name.clone(),
        key: Some(limit.key.clone()).filter(|key| !key.is_empty()),
        concurrent: values.concurrent,
        rate: values.rate.map(|rate| rate.count),
        period_ms: values.rate.map(|rate| rate.period_ms),
        burst: values.rate.and_then(|rate| rate.burst),
    }
}
