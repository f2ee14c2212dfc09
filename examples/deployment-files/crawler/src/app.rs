//! The crawler as an app with typed roles. Each request is a step, so a replay gets the recorded page, and no cache is needed.

use std::path::Path;
use std::process::ExitCode;
use std::sync::{Arc, LazyLock};

use rekindle_examples::setting;
use rekindle_sdk::typed::End;
use rekindle_sdk::{App, Context, Error, Result, RoleSettings, step};
use tokio::task::spawn_blocking;

use self::crawl::{F, I, M, P, f, i, m, p};
use crate::fetcher::Fetcher;
use crate::frontier::Frontier;
use crate::index::Index;
use crate::message::{Document, Fetched, Job, Links, Page, Progress, Summary};
use crate::parser::parse;
use crate::robots::Robots;

rekindle_sdk::protocol!(mod crawl = "crawler/crawler_sized.scr");

/// The sessions of a process share its connections, and its server for the bundled site.
type Shared = LazyLock<Result<Arc<Fetcher>, Error>>;

async fn master(ctx: Context, entry: m::Entry<Frontier>) -> Result<End<Summary>> {
    let (mut frontier, mut round) = entry.unwrap_or(Frontier::from_env().map_err(Error::terminal)?);
    while !frontier.is_empty() {
        round.checkpoint(&frontier).await?;
        let jobs = frontier.round(ctx.family("F")?.size());
        let (found, indexing) = round.scatter_fetch(F, &jobs).await?.receive().await?;
        for links in found {
            frontier.admit(links);
        }
        let (progress, next) = indexing.receive().await?;
        ctx.publish(&progress).await?;
        round = next;
    }
    let (summary, closing) = round.send_stop(F).await?.receive().await?;
    Ok(closing.send_done(F).await?.with(summary))
}

async fn fetcher(ctx: Context, entry: f::Entry<Robots>) -> Result<End> {
    let (robots, mut round) = match entry {
        f::Entry::Start(round) => (ctx.run(ROBOTS, ()).await?, round),
        f::Entry::Round(robots, round) => (robots, round),
    };
    loop {
        round.checkpoint(&robots).await?;
        round = match round.receive().await? {
            f::AtRound::Fetch(Some(path), reply) => {
                let page = ctx.run(FETCH, (path, robots.clone())).await?;
                reply.send_page(P, &Some(page)).await?
            }
            f::AtRound::Fetch(None, reply) => reply.send_page(P, &None).await?,
            f::AtRound::Stop(closing) => return Ok(closing.send_stop(P).await?.receive().await?),
        };
    }
}

async fn parser(_: Context, entry: p::Entry<()>) -> Result<End> {
    let ((), mut round) = entry.unwrap_or(());
    loop {
        round.checkpoint(&()).await?;
        round = match round.receive().await? {
            p::AtRound::Page(page, reply) => {
                let document = page.map(parse).transpose()?;
                let links = document.as_ref().map_or_else(Links::new, |document| document.links.clone());
                reply.send_links(M, &links).await?.send_text(I, &document).await?
            }
            p::AtRound::Stop(closing) => return Ok(closing.send_stop(I).await?),
        };
    }
}

async fn indexer(ctx: Context, entry: i::Entry<Index>) -> Result<End> {
    let (mut index, mut round) = entry.unwrap_or(Index::default());
    let closing = loop {
        round.checkpoint(&index).await?;
        round = match round.receive().await? {
            i::AtRound::Text(documents, reply) => {
                documents.into_iter().flatten().for_each(|document| index.add(document));
                reply.send_indexed(M, &Progress { pages: index.pages() }).await?
            }
            i::AtRound::Stop(closing) => break closing,
        };
    };
    let summary = ctx.run(WRITE, index).await?;
    Ok(closing.send_summary(M, &summary).await?)
}

#[step(idempotent)]
async fn robots(shared: &Shared) -> anyhow::Result<Robots> {
    let fetcher = (*shared).clone()?;
    spawn_blocking(move || fetcher.robots()).await?
}

#[step(idempotent)]
async fn fetch(shared: &Shared, path: String, robots: Robots) -> anyhow::Result<Fetched> {
    let fetcher = (*shared).clone()?;
    spawn_blocking(move || fetcher.page(&path, &robots)).await?
}

#[step(idempotent)]
async fn write(index: Index) -> anyhow::Result<Summary> {
    spawn_blocking(move || crate::indexer::write(&index)).await?
}

#[tokio::main]
pub(crate) async fn run() -> ExitCode {
    // The protocol's directory is deployed with the app, and has the bundled site.
    let app = match setting::text("CRAWLER_DIR") {
        Some(directory) => App::new("crawler", Path::new(&directory).join("crawler_sized.scr")),
        None => crawl::app("crawler"),
    };
    let pair = || RoleSettings::default().count(2);
    app.spread("host")
        .state(Shared::new(|| Fetcher::new().map(Arc::new).map_err(Error::terminal)))
        .play(master)
        .play_with(fetcher, pair())
        .play_with(parser, pair())
        .play(indexer)
        .run()
        .await
}
