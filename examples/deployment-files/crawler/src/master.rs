//! Role M: hands out pages, round by round, until there is none left.

use anyhow::{Context, ensure};
use rekindle_worker::{Error, Worker};

use crate::frontier::Frontier;
use crate::message::{Job, Links, Progress, Summary};
use crate::{FETCHERS, PARSERS};

pub(crate) fn run(worker: &mut Worker) -> anyhow::Result<()> {
    let mut frontier = match worker.checkpoint()? {
        Some(saved) => saved,
        None => Frontier::from_env()?,
    };
    while !frontier.is_empty() {
        save(worker, &frontier)?;
        round(worker, &mut frontier)?;
    }
    for fetcher in &*FETCHERS {
        worker.send(fetcher, "stop", &())?;
    }
    let summary: Summary = worker.receive_from("I")?.expect("summary")?;
    ensure!(
        summary.pages == frontier.visited(),
        "the index has {} pages, {} were handed out",
        summary.pages,
        frontier.visited()
    );
    worker.log(&format!(
        "crawled {} addresses ({} broken), {} words, {} links: {}",
        summary.pages, summary.broken, summary.words, summary.links, summary.index
    ))?;
    for fetcher in &*FETCHERS {
        worker.send(fetcher, "done", &())?;
    }
    Ok(())
}

fn round(worker: &mut Worker, frontier: &mut Frontier) -> anyhow::Result<()> {
    let jobs: Vec<Job> = frontier.round(FETCHERS.len());
    for (fetcher, job) in FETCHERS.iter().zip(&jobs) {
        worker.send(fetcher, "fetch", job)?;
    }
    for parser in &*PARSERS {
        let links: Links = worker.receive_from(parser)?.expect("links")?;
        frontier.admit(links);
    }
    let progress: Progress = worker.receive_from("I")?.expect("indexed")?;
    ensure!(progress.pages == frontier.visited(), "the indexer has missed a page");
    Ok(())
}

/// Checkpoints the frontier when a checkpoint is due. An oversized one is skipped: recovery then takes longer, but nothing is lost.
fn save(worker: &mut Worker, frontier: &Frontier) -> anyhow::Result<()> {
    match worker.at_border(frontier) {
        Ok(_) | Err(Error::CheckpointTooLarge { .. }) => Ok(()),
        Err(error) => Err(error).context("saving the frontier"),
    }
}
