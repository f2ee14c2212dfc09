//! Role I: builds the index, writes it at the end.

use std::path::Path;

use anyhow::{Context, bail};
use rekindle_examples::setting;
use rekindle_worker::Worker;

use crate::PARSERS;
use crate::index::Index;
use crate::message::{Document, Progress, Summary};

pub(crate) fn run(worker: &mut Worker) -> anyhow::Result<()> {
    let mut index: Index = worker.checkpoint()?.unwrap_or_default();
    loop {
        worker.at_border(&index)?;
        let first = worker.receive_from(&PARSERS[0])?;
        match first.label.as_str() {
            "text" => {
                let mut documents: Vec<Document> = vec![first.decode()?];
                for parser in &PARSERS[1..] {
                    documents.push(worker.receive_from(parser)?.expect("text")?);
                }
                documents.into_iter().flatten().for_each(|document| index.add(document));
                worker.send("M", "indexed", &Progress { pages: index.pages() })?;
            }
            "stop" => {
                for parser in &PARSERS[1..] {
                    worker.receive_from(parser)?.expect::<()>("stop")?;
                }
                worker.send("M", "summary", &write(&index)?)?;
                return Ok(());
            }
            other => bail!("the indexer does not know the message `{other}`"),
        }
    }
}

/// Writes the index to the file that the variable `INDEX` names.
pub(crate) fn write(index: &Index) -> anyhow::Result<Summary> {
    let file = setting::text("INDEX").unwrap_or_else(|| "crawler-index.json".to_owned());
    index.write(Path::new(&file)).with_context(|| format!("writing the index to {file}"))?;
    Ok(Summary {
        pages: index.pages(),
        broken: index.broken(),
        words: index.words(),
        links: index.links(),
        index: file,
    })
}
