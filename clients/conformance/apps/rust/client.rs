//! Tests the client against the cluster that the environment names, on which the scenarios are deployed.

use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use rekindle_sdk::client::{Client, Erase, Filter, Handle, Rewind, SessionInfo, StartOptions, Status};
use rekindle_sdk::{Error, ErrorKind, Result, Schedule};
use serde_json::{Value, json};

use crate::job::Job;

const APP: &str = "scenarios-rust";

struct Sessions<'a> {
    client: Client,
    directory: &'a str,
}

impl Sessions<'_> {
    async fn start(&self, id: &str, scenario: &str, value: Value) -> Result<Handle> {
        let directory = std::path::Path::new(self.directory).join(id);
        std::fs::create_dir_all(&directory)?;
        let job = Job { scenario: scenario.to_owned(), directory, crash: "none".to_owned(), value };
        let options = StartOptions::default().id(&format!("client:{id}")).label("test", "client");
        Ok(self.client.start_with(APP, &job, options).await?)
    }
}

async fn reaches(handle: &Handle, status: Status) -> Result<SessionInfo> {
    loop {
        let info = handle.status().await?;
        if info.status == status {
            return Ok(info);
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

fn kind<T>(result: Result<T, Error>) -> Option<ErrorKind> {
    result.err().map(|error| error.kind())
}

pub(crate) async fn check(directory: &str) -> Result {
    let sessions = Sessions { client: Client::from_env()?, directory };
    // Spawning shows that the futures of the client are `Send`.
    tokio::spawn(rejections(sessions.client.clone())).await??;
    tokio::spawn(erasure(sessions.client.clone())).await??;
    tokio::spawn(schedules(sessions.client.clone())).await??;
    results(&sessions).await?;
    control(&sessions).await?;

    let all = Filter::default().app(APP).label("test", "client").page_size(2);
    let ids = |filter| sessions.client.list(filter).map_ok(|info| info.id).try_collect::<Vec<_>>();
    assert_eq!(ids(all.clone().roots()).await?.len(), 5);
    assert_eq!(ids(all.status(Status::Cancelled)).await?, ["client:cancel"]);
    Ok(())
}

async fn erasure(client: Client) -> Result {
    let options = StartOptions::default().label("tenant", "rust").delay(Duration::from_hours(1));
    let handle = client.start_with(APP, &(), options).await?;
    let tenant = Erase::default().label("tenant", "rust");
    assert_eq!(kind(client.erase(Erase::default().terminate()).await), Some(ErrorKind::Invalid));
    assert_eq!(kind(client.erase(tenant.clone()).await), Some(ErrorKind::SessionLives));
    assert_eq!(client.erase(tenant.clone().terminate().dry_run()).await?.sessions, [handle.id()]);
    assert_eq!(handle.status().await?.status, Status::Delayed);
    let receipt = client.erase(tenant.terminate()).await?;
    assert!(receipt.confirmed && receipt.sessions == [handle.id()], "{receipt:?}");
    assert_eq!(kind(handle.status().await), Some(ErrorKind::SessionErased));
    Ok(())
}

async fn schedules(client: Client) -> Result {
    let schedules = client.schedules();
    assert_eq!(kind(schedules.set(APP, "leap", Schedule::new("often")).await), Some(ErrorKind::Invalid));
    let lateness = Duration::from_hours(1);
    let leap = Schedule::new("0 0 29 2 *").input(&7).label("owner", "rust").key("ada").max_late(lateness);
    let created = schedules.set(APP, "leap", leap).await?;
    assert_eq!(
        (created.input.decode::<u8>()?, created.key.as_deref(), created.max_late),
        (7, Some("ada"), Some(lateness))
    );
    assert_eq!(schedules.list("", &[("owner", "rust")]).try_collect::<Vec<_>>().await?, [created]);
    schedules.pause(APP, "leap").await?;
    assert!(schedules.get(APP, "leap").await?.is_some_and(|it| it.paused));
    schedules.resume(APP, "leap").await?;
    assert!(schedules.get(APP, "leap").await?.is_some_and(|it| it.next.is_some()));
    assert!(schedules.delete(APP, "leap").await? && !schedules.delete(APP, "leap").await?);
    assert_eq!(kind(schedules.trigger(APP, "leap").await), Some(ErrorKind::Invalid));
    Ok(())
}

async fn rejections(client: Client) -> Result {
    assert_eq!(kind(client.start("absent", &()).await), Some(ErrorKind::UnknownApp));
    assert_eq!(kind(client.session("absent").result::<()>().await), Some(ErrorKind::UnknownSession));
    assert_eq!(kind(client.start(APP, &f64::NAN).await), Some(ErrorKind::Payload));
    let values = rekindle_sdk::Limit::default().rate(5, Duration::from_secs(60)).burst(2);
    let undeclared = client.set_limit(APP, "absent", Some("ada"), values).await.expect_err("it is refused");
    assert!(undeclared.to_string().contains("declares no limit `absent`"), "{undeclared}");
    let undecodable = client.start(APP, &json!({"scenario": 7})).await?.result::<()>().await.expect_err("it fails");
    assert_eq!(undecodable.code(), "FAILED");
    assert!(undecodable.to_string().contains("scenario: invalid type: integer `7`"), "{undecodable}");

    assert_eq!(kind(Client::builder().endpoints("no-port").build()), Some(ErrorKind::Invalid));
    let unreachable = Client::builder().endpoints("127.0.0.1:0").timeout(Duration::from_millis(50)).build()?;
    assert_eq!(kind(unreachable.session("any").result::<()>().await), Some(ErrorKind::Unavailable));
    Ok(())
}

async fn results(sessions: &Sessions<'_>) -> Result {
    let handle = sessions.start("steps", "steps", Value::Null).await?;
    assert_eq!(handle.outputs::<String>(None).try_collect::<Vec<_>>().await?, ["a", "b"]);
    assert_eq!(handle.outputs_after::<String>(Some("main"), 1, false).try_collect::<Vec<_>>().await?, ["b"]);
    assert_eq!(kind(handle.result::<u8>().await), Some(ErrorKind::Payload));
    let again = sessions.start("steps", "steps", Value::Null).await?;
    assert!(!again.created());
    let conflict =
        sessions.start("steps", "steps", Value::Bool(true)).await.err().ok_or("another input was accepted")?;
    let conflict = conflict.downcast_ref::<Error>().ok_or("it is not an error of the SDK")?;
    assert_eq!((conflict.kind(), conflict.session()), (ErrorKind::InputMismatch, Some(again.id())));
    assert_eq!(again.result::<Vec<String>>().await?, ["a", "b"]);
    assert_eq!(kind(again.cancel("late").await), Some(ErrorKind::SessionEnded));

    let handle = sessions.start("streams", "streams", Value::Null).await?;
    let values: Vec<_> = handle.stream::<String>(None).map_ok(|event| event.value).take(3).try_collect().await?;
    assert_eq!(values, [Some("token".to_owned()), None, Some("token".to_owned())]);
    let merged = handle.stream_with_children::<String>(None).try_next().await?;
    assert_eq!(merged.and_then(|event| event.session).as_deref(), Some(handle.id()));
    std::fs::write(format!("{}/streams/finish", sessions.directory), "")?;
    handle.result::<()>().await?;

    let handle = sessions.start("signals", "signals", json!(5)).await?;
    let question = reaches(&handle, Status::Waiting).await?.questions.pop().ok_or("no question")?;
    assert_eq!(question.payload.decode::<u8>()?, 5);
    let repair = || Rewind::default().step("effect");
    while handle.status().await?.steps.is_empty() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(kind(handle.rewind(repair().result(&7)?).await), Some(ErrorKind::Invalid), "the step returns a string");
    assert_eq!(handle.rewind(repair().result(&"by phone")?).await?.steps[0].fate, "supplied");
    handle.answer(&question, "answer", &true).await?;
    assert!(handle.result::<bool>().await?);
    assert_eq!(std::fs::read_to_string(format!("{}/signals/effects", sessions.directory))?, "reminded\n");
    Ok(())
}

async fn control(sessions: &Sessions<'_>) -> Result {
    let handle = sessions.start("cancel", "saga", Value::Null).await?;
    reaches(&handle, Status::Waiting).await?;
    assert_eq!(kind(handle.resume().await), Some(ErrorKind::NotPaused));
    handle.pause("a moment").await?;
    assert_eq!(kind(handle.result_or_paused::<()>().await), Some(ErrorKind::Paused));
    handle.resume().await?;
    handle.cancel("changed my mind").await?;
    assert_eq!(kind(handle.result::<()>().await), Some(ErrorKind::Cancelled));

    let handle = sessions.start("terminate", "saga", Value::Null).await?;
    handle.terminate("now").await?;
    assert_eq!(kind(handle.result::<()>().await), Some(ErrorKind::Terminated));
    Ok(())
}
