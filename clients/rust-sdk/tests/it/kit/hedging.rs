//! Which steps may be hedged. The conformance tests run the hedged attempts.

use std::future::ready;
use std::time::Duration;

use rekindle_sdk::testing::Test;
use rekindle_sdk::{App, Context, ErrorKind, Result, Workflow};

#[rekindle_sdk::step(idempotent, hedge)]
async fn render() -> Result {
    Ok(())
}

/// Returns the text of the step's refusal.
async fn role(ctx: Context, case: String) -> Result<String> {
    let step = match case.as_str() {
        "unsafe" => ctx.step("render", render).hedge(),
        "readonly" => ctx.run(RENDER, ()).readonly(),
        "compensation" => ctx.run(RENDER, ()).compensate(|()| ready(Ok(()))),
        "limit" => ctx.run(RENDER, ()).limit("renders"),
        "timeout" => ctx.run(RENDER, ()).timeout(Duration::MAX),
        _ => ctx.run(RENDER, ()),
    };
    match step.await {
        Err(error) if error.kind() == ErrorKind::Usage => Ok(error.to_string()),
        result => Ok(result.map(|()| String::new())?),
    }
}

#[tokio::test]
async fn hedging_is_refused_where_it_cannot_apply() -> Result {
    let run = |case: &str| {
        let app = App::without_protocol("app").add_step(RENDER).workflow("main", role);
        Test::new(app, Workflow::<String, String>::new("app.main"), &String::from(case)).run()
    };
    assert_eq!(run("allowed").await?, "");
    for (case, reason) in [
        ("unsafe", "`idempotent`"),
        ("readonly", "read-only"),
        ("compensation", "compensation"),
        ("limit", "`limit`"),
        ("timeout", "its timeout"),
    ] {
        let text = run(case).await?;
        assert!(text.contains("step `render` cannot be hedged") && text.contains(reason), "{case}: {text}");
    }
    Ok(())
}
