//! Sessions with several roles.

use rekindle_sdk::testing::Test;
use rekindle_sdk::{App, Context, ErrorKind, Result, RoleSettings, Workflow};

use super::assert_fails;

const ASK: Workflow<&str, String> = Workflow::new("app");

fn declare(roles: &str, body: &str) -> App {
    App::new("app", "app.scr").protocol_sources(&[("app.scr", &format!("global protocol P({roles}) {{ {body} }}"))])
}

async fn ask(ctx: Context, label: String) -> Result<String> {
    ctx.send("b", &label, &()).await?;
    Ok(ctx.receive("b").await?.label)
}

async fn agree(ctx: Context) -> Result {
    ctx.receive("a").await?;
    ctx.step("note", async || Ok(())).idempotent().compensate(async |()| Ok(())).await?;
    ctx.output(&ctx.index()).await?;
    Ok(ctx.send("a", "yes", &()).await?)
}

#[tokio::test]
async fn an_external_role_follows_its_script() -> Result {
    let body = "ask() from a to b; choice at b { yes() from b to a; } or { no() from b to a; }";
    let test = |label| Test::new(declare("role a, role b", body).role("a", ask).external("b"), ASK, &label);
    let report = test("ask").signal("b", "yes", &()).crash_everywhere().simulate().await?;
    assert_eq!(report.messages, [["a", "b", "ask"], ["b", "a", "yes"]]);
    assert_eq!(report.untaken_branches, ["`b` sends `no` to `a`"]);
    assert_fails(test("ask").run().await, ErrorKind::Deadlock, "`Test::signal`");
    assert_fails(test("ask").signal("b", "maybe", &()).run().await, ErrorKind::Usage, "cannot send `maybe`");
    assert_fails(test("tell").run().await, ErrorKind::Protocol, "sent `tell` to `b`");
    assert_fails(
        Test::new(declare("role a, role b", body).role("a", ask), ASK, &"").run().await,
        ErrorKind::InvalidApp,
        "`b`",
    );
    Ok(())
}

#[tokio::test]
async fn a_missing_role_is_played() -> Result {
    let body = "ask() from a to b; choice at b { yes(int) from b to a; } or after 1h { late() from b to a; }";
    let test = || Test::new(declare("role a, role b", body).role("a", ask), ASK, &"ask");
    assert_fails(test().run().await, ErrorKind::InvalidApp, "is invalid: the app does not define role `b` of protocol");
    assert_fails(test().run().await, ErrorKind::InvalidApp, r#"`.play("b")`"#);
    assert_fails(test().play("b").run().await, ErrorKind::Usage, r#"`.payload("b", "yes", &value)`"#);
    assert_eq!(test().choose("b", &["late"]).run().await?, "late");
    let report = test().payload("b", "yes", &1).explore().crash_everywhere().simulate().await?;
    assert_eq!((report.result.as_str(), report.runs, report.untaken_branches.len()), ("yes", 2, 0));
    assert_eq!(report.received["b"][0].1, "ask");
    Ok(())
}

#[tokio::test]
async fn only_a_kill_takes_a_crash_branch() -> Result {
    let body = "ask() from a to b; choice at b { yes() from b to a; } or { crash() from b to a; }";
    let test = || Test::new(declare("reliable role a, role b", body).role("a", ask).role("b", agree), ASK, &"ask");
    assert_eq!(test().crash_everywhere().run().await?, "yes");
    assert_eq!(test().kill(&["b"], 1).run().await?, "crash");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_members_of_a_family_answer_in_the_same_order_in_all_runs() -> Result {
    let gather = async |ctx: Context| {
        ctx.send("w[*]", "ask", &()).await?;
        let mut order = String::new();
        for _ in 0..3 {
            order += &ctx.receive_any().await?.sender;
        }
        Ok(order)
    };
    let app = declare("role a, role w[N]", "ask() from a to w[*]; yes() from w[*] to a;");
    let app = app.role("a", gather).role_with("w", agree, RoleSettings::default().count(2));
    let report = Test::new(app, ASK, &"").size("w", 3).crash("w").max_crashes(7).simulate().await?;
    assert_eq!((report.crashes, report.outputs["w[3]"][0].decode()?), (7, 3));
    Ok(())
}
