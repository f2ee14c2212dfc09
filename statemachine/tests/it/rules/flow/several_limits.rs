//! Steps with several limits, costs, and overrides of a limit's values.

use std::collections::BTreeMap;
use std::sync::Arc;

use rekindle_model::cluster::features::Feature;
use rekindle_model::command::{Action, Command};
use rekindle_model::directive::Notices;
use rekindle_model::interactions::permits::{Demand, Limit, LimitOverride, PermitChange, Rate, StepLimit};
use rekindle_model::reply::{Refusal, Reply};
use rekindle_model::report::{Record, Release};
use rekindle_model::revision::RevisionSpec;
use rekindle_protocol::image::RoleId;
use rekindle_testkit::seeds;

use super::cluster::{Cluster, Random, spec, start};

fn at_once(concurrent: u32) -> Limit {
    Limit { rate: None, concurrent: Some(concurrent) }
}

fn per_second(count: u32, burst: u32) -> Limit {
    Limit { rate: Some(Rate { count, period_ms: 1_000, burst: Some(burst) }), concurrent: None }
}

fn declaring(limits: &[(&str, Limit)]) -> RevisionSpec {
    let limits = limits.iter().map(|(name, limit)| ((*name).to_owned(), *limit)).collect();
    spec(None, RevisionSpec { limits, ..<_>::default() })
}

fn demand(name: &str, key: &str, cost: u32) -> Demand {
    Demand { name: name.to_owned(), key: key.to_owned(), cost }
}

fn overriding(name: &str, key: &str, values: Limit) -> Command {
    let limit = StepLimit { name: name.to_owned(), key: key.to_owned() };
    Command::OverrideLimit(Box::new(LimitOverride { app: "shop".to_owned(), limit, values }))
}

impl Cluster {
    fn change_permit(&mut self, id: &str, change: PermitChange) {
        self.report(id, Record::Permit { role: RoleId(0), change });
    }

    fn demand(&mut self, id: &str, demands: &[Demand]) {
        self.change_permit(id, PermitChange::RequestAll { attempt: "call/1".to_owned(), demands: demands.to_vec() });
    }

    /// Starts a session whose step asks for a permit.
    fn enter(&mut self, id: &str, demands: &[Demand]) {
        self.start(start(id, "", 0)).expect("started");
        self.schedule();
        self.demand(id, demands);
    }

    fn grant(&self, id: &str) -> Option<u64> {
        Notices::from(self.session(id)).grants.first().map(|grant| grant.number)
    }

    fn granted(&mut self) -> Vec<String> {
        self.schedule();
        self.running().into_iter().filter(|id| self.grant(id).is_some()).collect()
    }

    fn evict(&mut self, id: &str) {
        let seen = Notices::from(self.session(id)).version;
        self.report(id, Record::Release(Release::Evicted { seen }));
    }

    fn set_limit(&mut self, name: &str, key: &str, values: Limit) {
        assert_eq!(self.apply(overriding(name, key, values)), Ok(Reply::Done));
    }

    fn time_to_next_grant_ms(&self) -> Option<u64> {
        self.machine.index().next_due().map(|at| at.0.saturating_sub(self.now.0))
    }
}

#[test]
fn a_throttled_user_holds_nothing_of_the_organization_or_the_provider() {
    let mut cluster = Cluster::new(declaring(&[("a-provider", at_once(2)), ("org", at_once(3)), ("user", at_once(1))]));
    let of = |user| [demand("a-provider", "", 1), demand("org", "acme", 1), demand("user", user, 1)];
    for id in ["ada-1", "ada-2", "ada-3", "ada-4"] {
        cluster.enter(id, &of("ada"));
    }
    cluster.enter("bob", &of("bob"));
    assert_eq!(cluster.granted(), ["ada-1", "bob"]);
    assert_eq!(cluster.session("ada-2").flow.awaited_limit(), Some("user"));
}

#[test]
fn a_step_with_two_limits_is_not_starved_by_steps_with_one() {
    let mut cluster = Cluster::new(declaring(&[("a", at_once(1)), ("b", at_once(1))]));
    cluster.enter("a-1", &[demand("a", "", 1)]);
    cluster.enter("b-1", &[demand("b", "", 1)]);
    cluster.enter("both", &[demand("b", "", 1), demand("a", "", 1)]);
    cluster.enter("a-2", &[demand("a", "", 1)]);
    cluster.evict("both");
    cluster.finish("a-1");
    assert_eq!(cluster.granted(), ["b-1"]);
    assert_eq!(cluster.running(), ["b-1", "a-2"], "a partial reservation wakes no session");
    cluster.enter("b-2", &[demand("b", "", 1)]);
    cluster.restore();
    cluster.finish("b-1");
    assert_eq!(cluster.granted(), ["both"]);
}

#[test]
fn a_cost_above_the_burst_waits_for_a_full_bucket_and_leaves_a_debt() {
    let mut cluster = Cluster::new(declaring(&[("tokens", per_second(100, 100))]));
    for (id, cost) in [("small", 30), ("large", 250), ("next", 10)] {
        cluster.enter(id, &[demand("tokens", "", cost)]);
    }
    assert_eq!(cluster.granted(), ["small"], "the large one is not overtaken");
    cluster.finish("small");
    assert_eq!(cluster.time_to_next_grant_ms(), Some(300));
    cluster.now.0 += 300;
    assert_eq!(cluster.granted(), ["large"]);
    cluster.finish("large");
    assert_eq!(cluster.time_to_next_grant_ms(), Some(1_600));
}

#[test]
fn an_override_applies_to_its_key_outlasts_a_release_and_can_be_removed() {
    let mut cluster = Cluster::new(declaring(&[("tenant", at_once(1))]));
    cluster.set_limit("tenant", "ada", at_once(3));
    cluster.set_limit("tenant", "", at_once(2));
    cluster.set_limit("tenant", "bob", per_second(50, 50));
    let release = declaring(&[("tenant", at_once(1)), ("other", at_once(1))]);
    cluster.apply(Command::Deploy(Arc::new(release))).expect("deployed");
    cluster.restore();
    for tenant in ["ada", "bob"] {
        (1..=4).for_each(|number| cluster.enter(&format!("{tenant}-{number}"), &[demand("tenant", tenant, 1)]));
    }
    assert_eq!(cluster.granted(), ["ada-1", "ada-2", "ada-3", "bob-1", "bob-2"]);
    let allowance_ms = Notices::from(cluster.session("bob-1")).grants[0].start_allowance_ms;
    assert_eq!(allowance_ms, Some(500), "the agent has to report the start, although no rate is declared");
    cluster.set_limit("tenant", "ada", Limit::default());
    cluster.finish("ada-1");
    assert_eq!(cluster.granted(), ["ada-2", "ada-3", "bob-1", "bob-2"]);
}

#[test]
fn a_change_of_the_rate_grants_no_new_burst() {
    let mut cluster = Cluster::new(declaring(&[("tenant", per_second(1, 1))]));
    for id in ["first", "second"] {
        cluster.enter(id, &[demand("tenant", "ada", 1)]);
    }
    cluster.finish("first");
    for (count, wait_ms) in [(10, 100), (2, 500), (100, 10)] {
        cluster.set_limit("tenant", "ada", per_second(count, count));
        assert_eq!(cluster.time_to_next_grant_ms(), Some(wait_ms));
    }
    cluster.set_limit("tenant", "ada", Limit::default());
    assert_eq!(cluster.time_to_next_grant_ms(), Some(1_000));
}

#[test]
fn an_invalid_override_is_refused_and_those_of_a_deleted_app_are_dropped() {
    let release = || Arc::new(declaring(&[("tenant", at_once(1))]));
    let mut cluster = Cluster::new((*release()).clone());
    for (name, key, values, problem) in [
        ("tennant", "", at_once(1), "declares no limit `tennant`; its limits are: `tenant`"),
        ("tenant", "a\nb", at_once(1), "cannot be a key"),
        ("tenant", "", at_once(0), "above 0"),
        ("tenant", "", per_second(1, 0), "above 0"),
    ] {
        let reply = cluster.apply(overriding(name, key, values));
        assert!(matches!(&reply, Err(Refusal::Invalid(text)) if text.contains(problem)), "{reply:?}");
    }
    assert_eq!(overriding("tenant", "", at_once(2)).needs(), Feature::LimitOverrides);
    cluster.set_limit("tenant", "<ada>", at_once(2));
    cluster.apply(Command::DeleteApp { app: "shop".to_owned() }).expect("deleted");
    assert!(!String::from_utf8_lossy(&cluster.machine.state().snapshot()).contains("<ada>"));
}

const NAMES: [&str; 4] = ["org", "provider", "tokens", "user"];

type BucketKey = (String, String);

/// An attempt as the agent and the worker see it.
struct Attempt {
    demands: Vec<Demand>,
    /// The number of its grant, and how many changes of values preceded that.
    grant: Option<(u64, u64)>,
    is_running: bool,
}

/// Drives sessions through requests, faults and changes of values, and compares them with a token bucket that counts the true starts.
struct Simulation {
    cluster: Cluster,
    seed: u64,
    random: Random,
    declared: BTreeMap<&'static str, Limit>,
    overrides: BTreeMap<BucketKey, Limit>,
    changes: u64,
    attempts: BTreeMap<String, Attempt>,
    /// The thousandths of tokens in each bucket that has been used.
    tokens: BTreeMap<BucketKey, i64>,
    starts: u64,
}

impl Simulation {
    fn new(seed: u64) -> Self {
        let declared = [at_once(3), at_once(4), per_second(40, 8), Limit { concurrent: Some(2), ..per_second(10, 2) }];
        let declared: Vec<_> = NAMES.into_iter().zip(declared).collect();
        let mut cluster = Cluster::new(declaring(&declared));
        for number in 0..12 {
            cluster.start(start(&number.to_string(), ["a", "b", ""][number % 3], 0)).expect("started");
        }
        Simulation {
            cluster,
            seed,
            random: Random(seed),
            declared: declared.into_iter().collect(),
            overrides: BTreeMap::new(),
            changes: 0,
            attempts: BTreeMap::new(),
            tokens: BTreeMap::new(),
            starts: 0,
        }
    }

    fn draw(&mut self, bound: u64) -> u32 {
        u32::try_from(1 + self.random.below(bound)).expect("small")
    }

    fn draw_key(&mut self, name: &str) -> &'static str {
        let keys: &[&str] = if matches!(name, "org" | "user") { &["x", "x", "y", ""] } else { &[""] };
        self.random.choose(keys).expect("a key")
    }

    fn limit(&self, (name, key): &BucketKey) -> Limit {
        let set = |key: &str| self.overrides.get(&(name.clone(), key.to_owned())).copied().unwrap_or_default();
        let layers = [set(key), set(""), self.declared[name.as_str()]];
        Limit { rate: layers.iter().find_map(|it| it.rate), concurrent: layers.iter().find_map(|it| it.concurrent) }
    }

    fn capacity(&self, bucket: &BucketKey) -> Option<i64> {
        self.limit(bucket).rate.and_then(|rate| rate.burst).map(|burst| i64::from(burst) * 1_000)
    }

    fn pass(&mut self, ms: u32) {
        self.cluster.now.0 += u64::from(ms);
        for (bucket, tokens) in self.tokens.clone() {
            let refill = self.limit(&bucket).rate.map_or(0, |rate| i64::from(rate.count * ms));
            let capacity = self.capacity(&bucket);
            self.tokens.remove(&bucket);
            self.tokens.extend((Some(tokens + refill) < capacity).then_some((bucket, tokens + refill)));
        }
    }

    fn change_values(&mut self) {
        let name = self.random.choose(&NAMES).expect("a name");
        if self.random.below(4) == 0 {
            let concurrent = Some(self.draw(5));
            self.declared.entry(name).and_modify(|limit| limit.concurrent = concurrent);
            let declared: Vec<_> = self.declared.clone().into_iter().collect();
            self.cluster.apply(Command::Deploy(Arc::new(declaring(&declared)))).expect("deployed");
        } else {
            let key = self.draw_key(name);
            let choices = [Limit::default(), at_once(self.draw(5)), per_second(10 * self.draw(5), self.draw(9))];
            let values = self.random.choose(&choices).expect("values");
            self.cluster.set_limit(name, key, values);
            self.overrides.insert((name.to_owned(), key.to_owned()), values);
        }
        self.changes += 1;
        self.pass(0);
    }

    /// Takes the next step of a session's attempt. A new attempt is a retry, or the next call.
    fn advance(&mut self, id: &str, may_request: bool) {
        match self.attempts.get(id).map(|it| (it.grant, it.is_running, it.demands.clone())) {
            None if may_request => {
                let mut names = NAMES.to_vec();
                let mut demands = Vec::new();
                for _ in 0..self.draw(4) {
                    let name = self.random.choose(&names).expect("a name");
                    names.retain(|other| *other != name);
                    let cost = if name == "tokens" { self.draw(10) } else { 1 };
                    demands.push(demand(name, self.draw_key(name), cost));
                }
                self.cluster.demand(id, &demands);
                self.attempts.insert(id.to_owned(), Attempt { demands, grant: None, is_running: false });
            }
            None => {}
            // A replay repeats its request.
            Some((None, _, demands)) => self.cluster.demand(id, &demands),
            Some((Some((_, changes)), false, demands)) => {
                for demand in &demands {
                    self.spend(demand, changes < self.changes);
                }
                self.attempts.entry(id.to_owned()).and_modify(|attempt| attempt.is_running = true);
                self.starts += 1;
            }
            Some((Some((number, _)), true, _)) if self.random.below(3) == 0 => {
                self.cluster.change_permit(id, PermitChange::Start { number });
            }
            Some((Some((number, _)), true, _)) => {
                self.attempts.remove(id);
                self.cluster.change_permit(id, PermitChange::Release { number });
            }
        }
    }

    /// An attempt that was granted before a change may start under the old values.
    fn spend(&mut self, Demand { name, key, cost }: &Demand, precedes_change: bool) {
        let bucket = (name.clone(), key.clone());
        let Some(capacity) = self.capacity(&bucket) else { return };
        let tokens = self.tokens.entry(bucket).or_insert(capacity);
        let cost = i64::from(*cost) * 1_000;
        assert!(
            precedes_change || *tokens >= cost.min(capacity),
            "seed {}: the rate of {name}/{key} is exceeded",
            self.seed
        );
        *tokens -= cost;
    }

    /// Checks each new grant against the present values.
    fn observe_grants(&mut self) {
        let waiting = self.attempts.iter().filter(|(_, attempt)| attempt.grant.is_none());
        let new: Vec<_> = waiting.filter_map(|(id, _)| Some((id.clone(), self.cluster.grant(id)?))).collect();
        for (id, number) in new {
            self.attempts.entry(id.clone()).and_modify(|attempt| attempt.grant = Some((number, self.changes)));
            for Demand { name, key, .. } in &self.attempts[&id].demands {
                let granted = self.attempts.values().filter(|it| it.grant.is_some()).flat_map(|it| &it.demands);
                let count = granted.filter(|it| it.name == *name && it.key == *key).count();
                let allowed = self.limit(&(name.clone(), key.clone())).concurrent.unwrap_or(u32::MAX);
                assert!(
                    u32::try_from(count).is_ok_and(|count| count <= allowed),
                    "seed {}: {count} attempts have {name}/{key}",
                    self.seed
                );
            }
        }
    }

    fn step(&mut self) {
        let id = self.random.choose(&self.cluster.running());
        let is_waiting = |id: &String| self.attempts.get(id).is_some_and(|attempt| attempt.grant.is_none());
        match (self.random.below(100), id) {
            (0..60, Some(id)) => self.advance(&id, true),
            (60..64, Some(id)) if is_waiting(&id) => self.cluster.evict(&id),
            (64, Some(id)) => {
                self.attempts.remove(&id);
                self.cluster.control(&id, Action::Pause);
                self.cluster.report(&id, Record::Release(Release::Moved));
                self.cluster.control(&id, Action::Resume);
            }
            (65, _) => {
                for id in self.cluster.running() {
                    self.attempts.entry(id).and_modify(|it| {
                        it.grant = None;
                        it.is_running = false;
                    });
                }
                self.cluster.restart_agent();
            }
            (66, _) => self.cluster.restore(),
            (67..70, _) => self.change_values(),
            (70..88, _) => self.cluster.schedule(),
            _ => {
                let ms = self.draw(120);
                self.pass(ms);
            }
        }
        self.observe_grants();
    }

    /// Lets the present attempts end. One that is left is in a deadlock, or waits for a permit that has leaked.
    fn drain(&mut self) {
        for _ in 0..300 {
            self.pass(200);
            self.cluster.schedule();
            for id in self.cluster.running() {
                self.observe_grants();
                self.advance(&id, false);
            }
            if self.attempts.is_empty() {
                return;
            }
        }
        panic!("seed {}: the attempts of {:?} still wait", self.seed, self.attempts.keys());
    }
}

#[test]
fn several_limits_are_never_exceeded_and_never_deadlock() {
    for seed in seeds(8, 100) {
        let mut simulation = Simulation::new(seed);
        for _ in 0..3 {
            (0..300).for_each(|_| simulation.step());
            simulation.drain();
        }
        assert!(simulation.starts > 30, "seed {seed}: only {} attempts have run", simulation.starts);
        let usage = NAMES.map(|name| simulation.cluster.machine.index().permits("shop", name));
        assert_eq!(usage, [(0, 0); 4], "seed {seed}");
    }
}
