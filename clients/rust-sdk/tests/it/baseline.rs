//! The public items of releases 9339f13e, be91d4be, fe7b329e, acd68799, 4e215796, cad44a49 and 5705ef55. A change that stops
//! this file from compiling breaks programs.
//!
//! Add the items of a new release; never change or remove one. Struct patterns are exhaustive where a program's may be.

use std::collections::BTreeMap;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::ops::Deref;
use std::path::PathBuf;
use std::process::{ExitCode, ExitStatus};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures::Stream;
use futures::stream::BoxStream;
use rand::Rng;
use rekindle_sdk::client::{
    AffectedStep, ClientBuilder, Cut, Filter, Handle, Items, LogLine, Question, Recovery, Rewind, Rollback,
    SessionInfo, StartOptions, Status, StepInfo, StreamEvent,
};
use rekindle_sdk::testing::{ReplayedSession, Report, Test, Verdict, replay, replay_verdicts};
use rekindle_sdk::typed::{End, Entrance, NoCheckpoints, Savable, TypedRoleFn};
use rekindle_sdk::{
    App, BoxError, Callback, CallbackRequest, Cancellation, Child, ChildCall, Client, CommandFailed, Context, Decode,
    Encode, Error, ErrorKind, Family, Limit, Message, OnChange, OnOrphan, Payload, Request, Restart, Retry, RoleFn,
    RoleSettings, Schedule, ServeOptions, Serving, Signal, SkipReplays, Step, Web, Workflow, WorkflowHandle, attempt,
    cancellation, idempotency_key, is_replaying,
};

type Res<T> = Result<T, Error>;
type Done<T> = std::future::Ready<rekindle_sdk::Result<T>>;
type Act = fn() -> Done<u8>;
type Undo = fn(u8) -> Done<()>;
type WithDuration = fn(Step<u8>, Duration) -> Step<u8>;
type Plain = fn(Context) -> Done<u8>;
type WithInput = fn(Context, String) -> Done<()>;
type Predicate = fn(&(dyn std::error::Error + 'static)) -> bool;
type Settings = RoleSettings;

/// Asserts that each expression has its type.
macro_rules! types {
    ($($item:expr => $type:ty;)*) => { $(let _: $type = $item;)* };
}

/// Asserts that each expression is a future with this output, which a task can hold.
macro_rules! futures {
    ($($call:expr => $type:ty;)*) => { $(drop(future::<$type>($call));)* };
}

/// Asserts that each type implements the traits.
macro_rules! implements {
    ($($type:ty: [$($bounds:tt)*];)*) => { $({ fn check<T: $($bounds)* + Send>() {} check::<$type>(); })* };
}

fn future<T>(call: impl Future<Output = T> + Send) -> impl Future<Output = T> {
    call
}

/// A program may implement these traits, so they gain no required method.
struct Own;

impl Encode for Own {
    fn encode(&self) -> Res<Payload> {
        Ok(Payload { content_type: String::new(), data: Bytes::new() })
    }
}

impl Decode for Own {
    fn decode(_: &Payload) -> Res<Self> {
        Ok(Own)
    }
}

const _: fn(App) = |app| {
    types! {
        App::new => fn(&str, PathBuf) -> App;
        App::new => fn(&str, &'static str) -> App;
        App::role => fn(App, &str, Plain) -> App;
        App::role_with => fn(App, &str, WithInput, Settings) -> App;
        [App::external, App::global_protocol, App::spread] => [fn(App, &str) -> App; 3];
        App::external_family => fn(App, &str, u32) -> App;
        App::compensation => fn(App, &str, Undo) -> App;
        App::schedule => fn(App, Schedule) -> App;
        [App::timeout, App::keep, App::evict_after, App::abort_timeout] => [fn(App, Duration) -> App; 4];
        [App::max_concurrent, App::max_queued, App::max_restarts] => [fn(App, u32) -> App; 3];
        App::durable_messages => fn(App) -> App;
        App::environment => fn(App, &str, &str) -> App;
        [Settings::count, Settings::processes, Settings::max_concurrent] => [fn(Settings, u32) -> Settings; 3];
        Settings::own_process => fn(Settings) -> Settings;
        [Settings::standby, Settings::replicas] => [fn(Settings, u16) -> Settings; 2];
        [Settings::restart_every, Settings::checkpoint_interval] => [fn(Settings, Duration) -> Settings; 2];
        [Settings::restart_every_sessions, Settings::restart_above] => [fn(Settings, u64) -> Settings; 2];
        Settings::checkpoint_every => fn(Settings, u64) -> Settings;
        [Settings::relies_on, Settings::labels] => [fn(Settings, &[&str]) -> Settings; 2];
        Settings::resource => fn(Settings, &str, u32) -> Settings;
        Schedule::new => fn(&str) -> Schedule;
        [Schedule::name, Schedule::timezone] => [fn(Schedule, &str) -> Schedule; 2];
        Schedule::input => fn(Schedule, &u8) -> Schedule;
        Schedule::allow_overlap => fn(Schedule) -> Schedule;
    }
    futures! { app.run() => ExitCode; }
    implements! {
        Plain: [RoleFn<()>];
        WithInput: [RoleFn<(String,)>];
        Settings: [Clone + Debug + Default];
        Schedule: [Clone + Debug];
    }
};

const _: fn(&Context, Family<'_>, Step<u8>) = |ctx, family, step| {
    types! {
        [Context::session, Context::role] => [fn(&Context) -> &str; 2];
        Context::incarnation => fn(&Context) -> u64;
        Context::recovery => fn(&Context) -> Option<&Restart>;
        [Context::replica, Context::index] => [fn(&Context) -> Option<usize>; 2];
        Context::joined => fn(&Context) -> bool;
        Context::family => for<'a> fn(&'a Context, &str) -> Res<Family<'a>>;
        Context::child::<str> => fn(&Context, &str, &str) -> ChildCall;
        Context::step => fn(&Context, &str, Act) -> Step<u8>;
        Context::now => fn(&Context) -> SystemTime;
        Context::random => fn(&Context) -> f64;
        Context::uuid => fn(&Context) -> String;
        Context::log => fn(&Context, &str, u8);
        Context::restored => fn(&Context) -> Res<Option<Own>>;
        Box::new(ctx.rng()) => Box<dyn Rng + Send + '_>;
        family.size() => usize;
        family.member(1_usize) => String;
        family.pool("") => Family<'_>;
        Box::new(family.messages()) => Box<dyn Stream<Item = Res<Message>> + Send + Unpin + '_>;
        Step::retry => fn(Step<u8>, Retry) -> Step<u8>;
        [Step::timeout, Step::cancel_grace] => [WithDuration; 2];
        Step::idempotent => fn(Step<u8>) -> Step<u8>;
        Step::unknown => fn(Step<u8>, Act) -> Step<u8>;
        Step::compensate => fn(Step<u8>, Undo) -> Step<u8>;
        idempotency_key => fn() -> Res<String>;
        attempt => fn() -> Res<u32>;
        Retry::on => fn(Retry, Predicate) -> Retry;
        Retry::attempts => fn(Retry, u32) -> Retry;
        [Retry::initial, Retry::max] => [fn(Retry, Duration) -> Retry; 2];
        Retry::factor => fn(Retry, f64) -> Retry;
    }
    futures! {
        ctx.send("", "", "unsized") => Res<()>;
        ctx.receive("") => Res<Message>;
        ctx.receive_any() => Res<Message>;
        ctx.sleep(Duration::ZERO) => Res<()>;
        ctx.sleep_until(SystemTime::UNIX_EPOCH) => Res<()>;
        ctx.timeout(Duration::ZERO, step) => Res<u8>;
        ctx.output("unsized") => Res<()>;
        ctx.stream("unsized") => Res<()>;
        ctx.checkpoint("unsized") => Res<()>;
        family.send("", "unsized") => Res<()>;
        family.gather() => Res<Vec<Message>>;
        family.dispatch([Own]) => Res<Vec<Message>>;
        family.dispatch_with([Own], &Own) => Res<Vec<Message>>;
    }
    implements! {
        Context: [Clone + Debug + Sync];
        Family<'static>: [Copy + Debug];
        Step<u8>: [IntoFuture<Output = Res<u8>>];
        Retry: [Clone + Debug + Default];
    }
};

const _: fn([ChildCall; 3], Child) = |[first, second, third], child| {
    types! {
        ChildCall::key => fn(ChildCall, &str) -> ChildCall;
        ChildCall::timeout => fn(ChildCall, Duration) -> ChildCall;
        ChildCall::size => fn(ChildCall, &str, u32) -> ChildCall;
        Child::id => fn(&Child) -> &str;
    }
    futures! {
        first.call::<u8>() => Res<u8>;
        second.start() => Res<Child>;
        third.detach() => Res<String>;
        child.result::<u8>() => Res<u8>;
    }
};

const _: fn(Message, Restart, rekindle_sdk::Result) = |message, restart, result| {
    types! {
        Message::decode => fn(&Message) -> Res<u8>;
        Message::index => fn(&Message) -> Option<usize>;
        (message.sender, message.label, message.payload) => (String, String, Payload);
        (restart.reason, restart.cause, restart.replay) => (String, String, usize);
        Payload::bytes => fn(Vec<u8>) -> Payload;
        Payload::decode => fn(&Payload) -> Res<u8>;
        result => Result<(), Box<dyn std::error::Error + Send + Sync>>;
        Err(Error::terminal("")) => rekindle_sdk::Result<u8, Error>;
        Error::terminal(1).into() => BoxError;
        Error::kind => fn(&Error) -> ErrorKind;
        Error::code => fn(&Error) -> &str;
        Error::retry_after => fn(&Error) -> Option<Duration>;
    }
    implements! {
        Message: [Clone + Debug + Eq];
        Restart: [Clone + Debug + Eq + serde::de::DeserializeOwned];
        Payload: [Clone + Debug + Default + Eq + Encode + Decode];
        Error: [Clone + Display + Eq + std::error::Error + Sync];
        ErrorKind: [Copy + Debug + Eq + Hash];
    }
};

const _: [ErrorKind; 32] = [
    ErrorKind::InvalidApp,
    ErrorKind::Usage,
    ErrorKind::Payload,
    ErrorKind::Limit,
    ErrorKind::Terminal,
    ErrorKind::Step,
    ErrorKind::StepTimeout,
    ErrorKind::OutcomeUnknown,
    ErrorKind::Timeout,
    ErrorKind::Cancelled,
    ErrorKind::Failed,
    ErrorKind::TimedOut,
    ErrorKind::Terminated,
    ErrorKind::Paused,
    ErrorKind::Unavailable,
    ErrorKind::Overloaded,
    ErrorKind::RateLimited,
    ErrorKind::DiskFull,
    ErrorKind::UnknownApp,
    ErrorKind::UnknownSession,
    ErrorKind::SessionExists,
    ErrorKind::SessionEnded,
    ErrorKind::SessionLives,
    ErrorKind::NotPaused,
    ErrorKind::StaleQuestion,
    ErrorKind::QueueFull,
    ErrorKind::HistoryFull,
    ErrorKind::Invalid,
    ErrorKind::Protocol,
    ErrorKind::Unauthenticated,
    ErrorKind::Forbidden,
    ErrorKind::Other,
];

const _: fn(&Client, &Handle, &Question) = |client, handle, question| {
    types! {
        Client::from_env => fn() -> Res<Client>;
        Client::builder => fn() -> ClientBuilder;
        Client::session => fn(&Client, &str) -> Handle;
        Client::list => fn(&Client, Filter) -> BoxStream<'static, Res<SessionInfo>>;
        [ClientBuilder::endpoints, ClientBuilder::token] => [fn(ClientBuilder, &str) -> ClientBuilder; 2];
        ClientBuilder::timeout => fn(ClientBuilder, Duration) -> ClientBuilder;
        [ClientBuilder::token_file, ClientBuilder::secret_file] => [fn(ClientBuilder, PathBuf) -> ClientBuilder; 2];
        ClientBuilder::tls_dir => fn(ClientBuilder, &'static str) -> ClientBuilder;
        ClientBuilder::build => fn(ClientBuilder) -> Res<Client>;
        StartOptions::id => fn(StartOptions, &str) -> StartOptions;
        [StartOptions::timeout, StartOptions::delay] => [fn(StartOptions, Duration) -> StartOptions; 2];
        StartOptions::size => fn(StartOptions, &str, u32) -> StartOptions;
        StartOptions::label => fn(StartOptions, &str, &str) -> StartOptions;
        Filter::app => fn(Filter, &str) -> Filter;
        Filter::status => fn(Filter, Status) -> Filter;
        Filter::label => fn(Filter, &str, &str) -> Filter;
        Filter::since => fn(Filter, SystemTime) -> Filter;
        Filter::page_size => fn(Filter, u32) -> Filter;
        Handle::id => fn(&Handle) -> &str;
        Handle::created => fn(&Handle) -> bool;
        Handle::outputs => fn(&Handle, Option<&str>) -> Items<u8>;
        Handle::outputs_after => fn(&Handle, Option<&str>, u64, bool) -> Items<u8>;
        Handle::stream => fn(&Handle, Option<&str>) -> Items<StreamEvent<u8>>;
        Handle::logs => fn(&Handle, bool) -> Items<LogLine>;
    }
    futures! {
        client.start("", "unsized") => Res<Handle>;
        client.start_with("", "unsized", StartOptions::default()) => Res<Handle>;
        handle.result::<u8>() => Res<u8>;
        handle.result_or_paused::<u8>() => Res<u8>;
        handle.status() => Res<SessionInfo>;
        handle.signal("", "", "unsized") => Res<()>;
        handle.answer(question, "", "unsized") => Res<()>;
        handle.cancel("") => Res<()>;
        handle.terminate("") => Res<()>;
        handle.pause("") => Res<()>;
        handle.resume() => Res<()>;
        handle.resize("", 1_u32) => Res<()>;
        handle.upgrade() => Res<()>;
        handle.delete() => Res<()>;
    }
    implements! {
        Client: [Clone + Sync];
        Handle: [Clone + Debug + Sync];
        ClientBuilder: [Clone + Default];
        StartOptions: [Clone + Debug + Default];
        Filter: [Clone + Debug + Default];
    }
};

const _: fn(SessionInfo, StepInfo, Recovery, Question) = |info, step, recovery, question| {
    types! {
        [info.id, info.app, info.reason, step.role, step.name, recovery.cause] => [String; 6];
        [question.role, question.sender, question.label] => [String; 3];
        [step.errors, recovery.restarted, recovery.unaffected, question.answers] => [Vec<String>; 4];
        [info.input, info.result, question.payload] => [Payload; 3];
        [info.started, step.time, recovery.time] => [SystemTime; 3];
        [info.revision, question.number] => [u64; 2];
        (info.status, info.finished, info.agent) => (Status, Option<SystemTime>, Option<String>);
        info.labels => BTreeMap<String, String>;
        (info.steps, info.recoveries, info.questions) => (Vec<StepInfo>, Vec<Recovery>, Vec<Question>);
        (step.attempts, step.succeeded, step.running) => (u32, bool, bool);
    }
};

const _: fn(StreamEvent<u8>, LogLine) = |event, line| {
    types! {
        (event.value, event.role, event.scope, event.index) => (Option<u8>, String, String, u64);
        (line.time, line.role, line.level, line.text) => (SystemTime, String, String, String);
        [Status::Delayed, Status::Queued, Status::Running, Status::Waiting, Status::Paused] => [Status; 5];
        [Status::Completed, Status::Failed, Status::Cancelled, Status::TimedOut, Status::Terminated] => [Status; 5];
    }
    implements! {
        Status: [Copy + Debug + Eq + Hash];
        (SessionInfo, StepInfo, Recovery, Question, StreamEvent<u8>, LogLine): [Clone + Debug + Eq];
    }
};

// The items that be91d4be added.

const _: fn(App) = |app| {
    types! {
        App::without_protocol => fn(&str) -> App;
        App::workflow => fn(App, &str, WithInput) -> App;
        App::add_workflow => fn(App, App) -> App;
        App::max_concurrent_per_key => fn(App, u32) -> App;
        App::limit => fn(App, &str, Limit) -> App;
        App::stall_timeout => fn(App, Duration) -> App;
        App::record_arguments => fn(App, bool) -> App;
        Limit::rate => fn(Limit, u32, Duration) -> Limit;
        [Limit::burst, Limit::concurrent] => [fn(Limit, u32) -> Limit; 2];
        [Settings::memory, Settings::cpu_thousandths] => [fn(Settings, u64) -> Settings; 2];
        [Settings::max_processes, Settings::open_files] => [fn(Settings, u64) -> Settings; 2];
        [Settings::secret_from_env, Settings::secret_from_file] => [fn(Settings, &str, &str) -> Settings; 2];
        [Settings::nondeterministic, Settings::roll_back_on_divergence] => [fn(Settings) -> Settings; 2];
    }
    futures! { app.work() => ExitCode; }
    implements! { Limit: [Copy + Debug + Default]; }
};

const _: fn(&Context, Request<u8>, [Callback<u8>; 2]) = |ctx, request, [first, second]| {
    types! {
        ctx.trace_context() => Option<(&str, &str)>;
        ctx.signal("").about("unsized") => Signal<'_>;
        Context::callback => fn(&Context) -> Res<Callback<u8>>;
        Context::label => fn(&Context, &str, &str) -> Res<()>;
        request.payload => u8;
        [request.reply("unsized"), request.reject("")] => [Res<()>; 2];
        first.url() => Res<String>;
        Step::arguments => fn(Step<u8>, &u8) -> Step<u8>;
        Step::limit => fn(Step<u8>, &str) -> Step<u8>;
        Step::limit_per_key => fn(Step<u8>, &str, &str) -> Step<u8>;
        ChildCall::priority => fn(ChildCall, i32) -> ChildCall;
        Message::item => fn(&Message) -> Option<usize>;
        Error::not_executed => fn() -> Error;
        [ErrorKind::NotExecuted, ErrorKind::UnknownWorkflow] => [ErrorKind; 2];
    }
    futures! {
        ctx.publish("unsized") => Res<()>;
        ctx.signal("").receive::<u8>() => Res<u8>;
        ctx.signal("").receive_within::<u8>(Duration::ZERO) => Res<Option<u8>>;
        ctx.signal("").request::<u8>() => Res<Request<u8>>;
        ctx.signal("").request_within::<u8>(Duration::ZERO) => Res<Option<Request<u8>>>;
        first.receive() => Res<u8>;
        second.receive_within(Duration::ZERO) => Res<Option<u8>>;
    }
    implements! { Request<u8>: [Debug]; }
};

const _: fn(&Handle) = |handle| {
    types! {
        StartOptions::trace_context => fn(StartOptions, &str, &str) -> StartOptions;
        StartOptions::signal::<str> => fn(StartOptions, &str, &str) -> Res<StartOptions>;
        StartOptions::reuse_finished => fn(StartOptions) -> StartOptions;
        StartOptions::key => fn(StartOptions, &str) -> StartOptions;
        StartOptions::priority => fn(StartOptions, i32) -> StartOptions;
        StartOptions::debounce => fn(StartOptions, Duration) -> StartOptions;
        [Rewind::role, Rewind::step] => [fn(Rewind, &str) -> Rewind; 2];
        [Rewind::upgrade, Rewind::force, Rewind::dry_run] => [fn(Rewind) -> Rewind; 3];
    }
    futures! {
        handle.send("", "unsized") => Res<()>;
        handle.request::<u8, str>("", "unsized") => Res<u8>;
        handle.request_with_key::<u8, str>("", "unsized", "") => Res<u8>;
        handle.query::<u8>() => Res<Option<u8>>;
        handle.resume_with_rollback() => Res<()>;
        handle.rewind(Rewind::default()) => Res<Rollback>;
        handle.fork("", Rewind::default()) => Res<Rollback>;
        handle.upgrade_and_report() => Res<Option<String>>;
    }
    implements! { Rewind: [Clone + Debug + Default]; }
};

const _: fn(SessionInfo, Rollback, Cut, AffectedStep) = |info, rollback, cut, step| {
    types! {
        (info.workflow, info.key, info.priority) => (Option<String>, Option<String>, i32);
        (rollback.cuts, rollback.unaffected, rollback.steps) => (Vec<Cut>, Vec<String>, Vec<AffectedStep>);
        [cut.role, cut.reason, step.role, step.key, step.name, step.fate] => [String; 6];
        [cut.from_position, cut.to_position] => [u64; 2];
    }
    implements! { (Rollback, Cut, AffectedStep): [Clone + Debug + Eq]; }
};

// The items that fe7b329e added.

type Apply = fn(String) -> Done<u8>;
type Verify = fn(&CallbackRequest) -> bool;

const _: fn(&Context, SessionInfo, CallbackRequest) = |ctx, info, request| {
    types! {
        App::step => fn(App, &str, Apply) -> App;
        App::on_orphan => fn(App, OnOrphan) -> App;
        App::claim_timeout => fn(App, Duration) -> App;
        App::pipelined_commit => fn(App) -> App;
        App::keep_checkpoints => fn(App, u32) -> App;
        [OnOrphan::Pause, OnOrphan::Report] => [OnOrphan; 2];
        Context::web_callback => fn(&Context, Web) -> Res<Callback<u8>>;
        ctx.signal("").state("unsized") => Signal<'_>;
        Step::readonly => fn(Step<u8>) -> Step<u8>;
        Step::lookup => fn(Step<u8>, Apply) -> Step<u8>;
        Web::prompt => fn(Web, &str) -> Web;
        Web::schema => fn(Web, serde_json::Value) -> Web;
        Web::verify => fn(Web, Verify) -> Web;
        (request.headers, request.query, request.body) => (BTreeMap<String, String>, String, Bytes);
        cancellation => fn() -> Res<Cancellation>;
        Cancellation::is_cancelled => fn(&Cancellation) -> bool;
        info.orphaned_steps => Vec<AffectedStep>;
    }
    implements! {
        OnOrphan: [Copy + Debug + Default + Eq];
        Web: [Default];
        CallbackRequest: [Debug];
        Cancellation: [Clone + Sync];
    }
};

// The items that acd68799 added.

const ORDER: Workflow<String, ()> = Workflow::new("");
const _: &str = ORDER.name();

#[derive(Debug, serde::Serialize, serde::Deserialize, thiserror::Error)]
#[error("declined")]
struct Declined;

const _: fn(App, &Handle, Step<u8>, SessionInfo) = |app, handle, step, info| {
    types! {
        app.protocol_sources(&[("", "")]) => App;
        App::takeover => fn(App, Duration) -> App;
        App::on_change => fn(App, OnChange) -> App;
        App::sync_commit => fn(App) -> App;
        [OnChange::Pause, OnChange::Report] => [OnChange; 2];
        Context::patched => fn(&Context, &str) -> Res<bool>;
        Step::varies => fn(Step<u8>, &[&str]) -> Step<u8>;
        ClientBuilder::tls_ca => fn(ClientBuilder, PathBuf) -> ClientBuilder;
        CommandFailed => fn(ExitStatus) -> CommandFailed;
        is_replaying => fn() -> bool;
        SkipReplays => SkipReplays;
        info.stranded => bool;
        [ErrorKind::ReplayDiffers, ErrorKind::Nondeterminism] => [ErrorKind; 2];
        [ErrorKind::Deadlock, ErrorKind::UnmockedStep] => [ErrorKind; 2];
    }
    futures! {
        step.catch::<Declined>() => Res<Result<u8, Declined>>;
        handle.resume_with_undone(&[""]) => Res<()>;
        handle.resume_with_changes() => Res<()>;
    }
    implements! {
        OnChange: [Copy + Debug + Default + Eq];
        CommandFailed: [Copy + Eq + std::error::Error + Sync];
        SkipReplays: [Copy + Debug + Default + tracing_subscriber::Layer<tracing_subscriber::Registry>];
    }
};

const _: fn(&Context, &Serving, [App; 3]) = |ctx, serving, [first, second, third]| {
    let client: &Client = serving.client();
    let handle: WorkflowHandle<()> = ORDER.session(client, "");
    let input = String::new();
    types! {
        App::register => fn(App, Workflow<String, ()>, WithInput) -> App;
        ServeOptions::version => fn(ServeOptions, &str) -> ServeOptions;
        ServeOptions::roles => fn(ServeOptions, &[&str]) -> ServeOptions;
        ServeOptions::grace => fn(ServeOptions, Duration) -> ServeOptions;
        ServeOptions::max_steps => fn(ServeOptions, u32) -> ServeOptions;
        ServeOptions::client => fn(ServeOptions, ClientBuilder) -> ServeOptions;
        [Serving::is_ready, Serving::is_blocked] => [fn(&Serving) -> bool; 2];
        Serving::problem => fn(&Serving) -> Option<String>;
    }
    futures! {
        ORDER.start(client, &input) => Res<WorkflowHandle<()>>;
        ORDER.start_with(client, &input, StartOptions::default()) => Res<WorkflowHandle<()>>;
        ORDER.call(ctx, &input) => Res<()>;
        handle.result() => Res<()>;
        handle.result_or_paused() => Res<()>;
        first.serve(ServeOptions::default()) => Res<Serving>;
        second.run_session(ORDER, &input) => Res<()>;
        third.run_session_with(ORDER, &input, StartOptions::default(), ServeOptions::default()) => Res<()>;
        serving.shutdown() => ();
    }
    implements! {
        Workflow<Own, Own>: [Copy + Debug + Sync];
        WorkflowHandle<Own>: [Clone + Debug + Deref<Target = Handle> + Sync];
        ServeOptions: [Clone + Default];
        Serving: [Clone + Debug + Sync];
    }
};

type Kit = Test<()>;

const _: fn(fn() -> App) = |app| {
    let test = || Test::new(app(), ORDER, &String::new());
    types! {
        test().send("", "unsized").signal("", "", "unsized") => Kit;
        Kit::mock => fn(Kit, &str, Apply) -> Kit;
        [Kit::real, Kit::crash, Kit::id] => [fn(Kit, &str) -> Kit; 3];
        [Kit::strict_mocks, Kit::crash_everywhere, Kit::strict] => [fn(Kit) -> Kit; 3];
        [Kit::at, Kit::cancel_after] => [fn(Kit, Duration) -> Kit; 2];
        Kit::crash_at => fn(Kit, &str, usize) -> Kit;
        Kit::max_crashes => fn(Kit, usize) -> Kit;
        Kit::kill => fn(Kit, &[&str], usize) -> Kit;
        Kit::size => fn(Kit, &str, u32) -> Kit;
        Kit::child_app => fn(Kit, App) -> Kit;
    }
    futures! {
        test().run() => Res<()>;
        test().simulate() => Res<Report<()>>;
        replay(app(), "") => Res<Vec<ReplayedSession>>;
        replay_verdicts(app(), PathBuf::new()) => Res<Vec<ReplayedSession>>;
    }
};

const _: fn(Report<u8>, ReplayedSession) = |report, replayed| {
    types! {
        (report.result, report.elapsed, report.messages) => (u8, Duration, Vec<[String; 3]>);
        [report.outputs, report.streams] => [BTreeMap<String, Vec<Payload>>; 2];
        [report.published, report.replies] => [Vec<Payload>; 2];
        [report.events, report.crash_orphans] => [BTreeMap<String, Vec<String>>; 2];
        report.labels => BTreeMap<String, String>;
        [report.warnings, report.orphaned_steps, report.untaken_branches] => [Vec<String>; 3];
        [report.crashes, report.inconclusive] => [usize; 2];
        (replayed.session, replayed.verdict, replayed.reason) => (String, Verdict, String);
        [Verdict::Same, Verdict::Changed, Verdict::Unchecked, Verdict::Differs] => [Verdict; 4];
    }
    implements! {
        Report<u8>: [Clone + Debug];
        ReplayedSession: [Clone + Debug + Eq + serde::de::DeserializeOwned];
        Verdict: [Copy + Debug + Eq];
    }
};

#[rekindle_sdk::step(idempotent, retry = Retry::default().attempts(3), compensate = release)]
async fn reserve(stock: &u64, item: String) -> rekindle_sdk::Result<u8> {
    std::future::ready(Ok(u8::from(*stock > 0 && item.is_empty()))).await
}

type ReserveMock = fn(String) -> Done<u8>;

#[expect(clippy::trivially_copy_pass_by_ref, reason = "a compensation takes the arguments of its step")]
fn release(_: &u64, _: String, _: u8) -> Done<()> {
    std::future::ready(Ok(()))
}

type Reserve = rekindle_sdk::StepDef<String, u8>;
type UndoWith = fn(String, u8) -> Done<()>;

const _: fn(&Context, Step<u8>, Report<u8>, rekindle_sdk::testing::Outcome) = |ctx, step, report, outcome| {
    types! {
        App::state => fn(App, u64) -> App;
        App::add_step => fn(App, Reserve) -> App;
        App::compensation_with => fn(App, &str, UndoWith) -> App;
        ctx.run(RESERVE, String::new()) => Step<u8>;
        Context::patched_each => fn(&Context, &str) -> Res<bool>;
        Step::compensate_with => fn(Step<u8>, UndoWith) -> Step<u8>;
        Rewind::default().result(&1) => Res<Rewind>;
        [Rewind::confirm, Rewind::undone] => [fn(Rewind, &str) -> Rewind; 2];
        Kit::mock_step => fn(Kit, Reserve, ReserveMock) -> Kit;
        Kit::cancel_everywhere => fn(Kit) -> Kit;
        Kit::check => fn(Kit, fn(&rekindle_sdk::testing::Outcome)) -> Kit;
        Kit::replay => fn(Kit, bool) -> Kit;
        report.cancellations => Vec<rekindle_sdk::testing::Outcome>;
        (outcome.point, outcome.status, outcome.reason) => (Option<String>, Status, String);
        (outcome.result, outcome.orphaned_steps) => (Payload, Vec<String>);
    }
    futures! { ctx.cleanup(step) => Res<u8>; }
};

const _: fn(&Context, &Child, &Handle, rekindle_sdk::client::Repair) = |ctx, child, handle, repair| {
    use rekindle_sdk::client::Repair;

    types! {
        Filter::orphaned => fn(Filter) -> Filter;
        Filter::until => fn(Filter, SystemTime) -> Filter;
        Rewind::reason => fn(Rewind, &str) -> Rewind;
        Repair::from(Rewind::default()) => Repair;
        [Repair::keep, Repair::ask_again] => [fn(Repair, &str) -> Repair; 2];
        Retry::jitter => fn(Retry, bool) -> Retry;
        Retry::then_pause => fn(Retry) -> Retry;
        Step::heartbeat_timeout => WithDuration;
        rekindle_sdk::remaining_time => fn() -> Option<Duration>;
        rekindle_sdk::heartbeat => fn() -> rekindle_sdk::Heartbeat;
        rekindle_sdk::heartbeat().report(&1) => Res<()>;
        rekindle_sdk::heartbeat().last() => Res<Option<u8>>;
        Kit::patches_off => fn(Kit, &[&str]) -> Kit;
        Box::pin(ctx.messages("peer", Some("end"))) => BoxStream<'_, Res<Message>>;
    }
    futures! {
        ctx.ask("peer", "label", &1) => Res<Message>;
        ctx.link("peer", "label", &1) => Res<String>;
        ctx.send_signal("session", "name", &1) => Res<()>;
        ctx.send_signal_to("session", "role", "name", &1) => Res<()>;
        ctx.cancel_child("id") => Res<()>;
        child.send("name", &1) => Res<()>;
        child.cancel() => Res<()>;
        handle.repair(repair) => Res<Rollback>;
        handle.resolve(Some("step"), "reason") => Res<()>;
    }
};

const _: fn(&Context, &Client, &Handle, Limit, Schedule) = |ctx, client, handle, limit, schedule| {
    use rekindle_sdk::Permit;
    use rekindle_sdk::client::{Erase, Erasure, ScheduleInfo, Schedules};

    let schedules: Schedules = client.schedules();
    types! {
        [App::widen, App::all_for_one] => [fn(App) -> App; 2];
        ChildCall::fair_key => fn(ChildCall, &str) -> ChildCall;
        ChildCall::label => fn(ChildCall, &str, &str) -> ChildCall;
        StartOptions::default().reuse_existing().version("1").role_version("role", "1") => StartOptions;
        Filter::roots => fn(Filter) -> Filter;
        [Filter::ended_since, Filter::ended_until] => [fn(Filter, SystemTime) -> Filter; 2];
        [Rewind::keep, Rewind::ask_again] => [fn(Rewind, &str) -> Rewind; 2];
        Erase::default().label("name", "value").id("id").terminate().dry_run().wait(Duration::ZERO) => Erase;
        Schedule::max_late => fn(Schedule, Duration) -> Schedule;
        Schedule::label => fn(Schedule, &str, &str) -> Schedule;
        Schedule::key => fn(Schedule, &str) -> Schedule;
        Permit::new("name").key("key").cost(1) => Permit;
        Step::permit => fn(Step<u8>, Permit) -> Step<u8>;
        Step::always_taken => fn(Step<u8>) -> Step<u8>;
        Kit::label => fn(Kit, &str, &str) -> Kit;
        Kit::scheduled_at => fn(Kit, SystemTime) -> Kit;
        Error::session => fn(&Error) -> Option<&str>;
        ctx.scheduled_at() => Option<SystemTime>;
        ctx.labels() => Res<&BTreeMap<String, String>>;
        rekindle_sdk::labels() => Res<BTreeMap<String, String>>;
        handle.stream_with_children(Some("role")) => Items<StreamEvent<u8>>;
        schedules.list("app", &[("name", "value")]) => Items<ScheduleInfo>;
    }
    futures! {
        client.erase(Erase::default()) => Res<Erasure>;
        client.set_limit("app", "name", Some("key"), limit) => Res<()>;
        handle.resume_repair(&["confirm"], &["keep"], &["ask again"]) => Res<()>;
        schedules.set("workflow", "name", schedule) => Res<ScheduleInfo>;
        schedules.get("app", "name") => Res<Option<ScheduleInfo>>;
        schedules.pause("app", "name") => Res<()>;
        schedules.resume("app", "name") => Res<()>;
        schedules.trigger("app", "name") => Res<Handle>;
        schedules.delete("app", "name") => Res<bool>;
    }
};

const _: fn(rekindle_sdk::client::Erasure, rekindle_sdk::client::ScheduleInfo, SessionInfo) =
    |erasure, info, session| {
        types! {
            [erasure.sessions, erasure.schedules, erasure.unconfirmed] => [Vec<String>; 3];
            [erasure.left, erasure.out_of_reach, erasure.warnings] => [Vec<String>; 3];
            [erasure.dry_run, erasure.confirmed, info.from_client, info.allows_overlap, info.paused] => [bool; 5];
            [erasure.confirmed_at, info.next] => [Option<SystemTime>; 2];
            [erasure.copies, info.labels] => [BTreeMap<String, String>; 2];
            [info.app, info.name, info.workflow, info.cron, info.timezone] => [String; 5];
            [info.key, info.blocked_by, info.blocked_reason] => [Option<String>; 3];
            (info.input, info.max_late, info.skipped_late, info.skipped_overlap) => (Payload, Option<Duration>, u64, u64);
            [session.parent, session.paused_descendant] => [Option<String>; 2];
        }
    };

// Programs also name the items that the macro generates.
rekindle_sdk::protocol!(mod checkout = "tests/it/baseline.scr", global = Checkout, external = [clerk], roles = [shop]);
rekindle_sdk::protocol!(mod poll = "tests/it/baseline.scr", global = Poll);

async fn shop(ctx: Context, start: checkout::shop::Start, cents: u64) -> rekindle_sdk::Result<End<String>> {
    use checkout::shop::{DeclinedOrPaid, ReceiveDeclinedOrPaidFromBank, SendChargeToBank};

    let start: SendChargeToBank<NoCheckpoints> = start;
    let reply: ReceiveDeclinedOrPaidFromBank = start.send_charge(checkout::Bank, &cents).await?;
    let reply = reply.receive_within(Duration::ZERO).await?.err().ok_or("")?;
    let ((), reply) = reply.receive_or(ctx.sleep(Duration::ZERO)).await?.err().ok_or("")?;
    let (receipt, approval) = match reply.receive().await? {
        DeclinedOrPaid::Paid(receipt, approval) => (receipt, approval),
        DeclinedOrPaid::Declined(approval) => (String::new(), approval),
    };
    let (_, end): ((i64, bool), End) = approval.receive().await?;
    Ok(end.with(receipt))
}

async fn chair(_: Context, entry: poll::chair::Entry<u8>) -> rekindle_sdk::Result<End> {
    let round: poll::chair::Round<u8> = match entry {
        poll::chair::Entry::Start(start) => start.scatter_welcome(poll::Voter, &[1]).await?,
        poll::chair::Entry::Round(_, round) => round,
    };
    round.checkpoint(&1).await?;
    let (_, round): (Vec<u64>, _) = round.send_ask(poll::Voter).await?.receive().await?;
    let (_, end): (BTreeMap<usize, u64>, End) = round.send_close(poll::Voter).await?.receive().await?;
    Ok(end)
}

type Voting = fn(Context, poll::voter::Start) -> Done<End>;

const _: fn(poll::voter::Round<u8>) = |round| {
    types! {
        checkout::app("").play(shop) => App;
        poll::app("").play_with(chair, Settings::default()) => App;
        poll::voter::Entry::Joined(round) => poll::voter::Entry<u8>;
        <poll::voter::Start as Entrance>::ROLE => &str;
    }
    implements! {
        Voting: [TypedRoleFn<(poll::voter::Start,)>];
        Declined: [Savable];
        (End<u8>, NoCheckpoints): [Debug];
    }
};
