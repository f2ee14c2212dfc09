//! Replays exported sessions against the code under test.

use std::io;
use std::path::{Path, PathBuf};

use serde::Deserialize;

use super::stand_in::{StandIn, lost};
use crate::app::App;
use crate::error::{BoxError, Error, ErrorKind};
use crate::serving::trial;

/// Whether the code repeats the past of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Verdict {
    /// It makes the recorded requests.
    Same,
    /// A request would get the outcome of another.
    Changed,
    /// The replay could not compare everything.
    Unchecked,
    /// The replay would stop.
    Differs,
}

/// The verdict on one session.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct ReplayedSession {
    /// The session's id.
    pub session: String,
    /// The outcome of its replay.
    pub verdict: Verdict,
    /// Explains any verdict but [`Verdict::Same`].
    pub reason: String,
}

/// Replays recorded sessions against the app's code. No step runs.
///
/// `sessions` is a file of `rekindle session export` or `session snapshot`, or a directory of such `.json` files.
///
/// # Errors
/// [`ErrorKind::ReplayDiffers`] if a session differs or has changed. [`ErrorKind::Usage`] if there is no such file, or one is damaged or
/// belongs to another app.
pub async fn replay(app: App, sessions: impl AsRef<Path>) -> Result<Vec<ReplayedSession>, Error> {
    let (sessions, summary) = judge(app, sessions.as_ref()).await?;
    if sessions.iter().any(|session| matches!(session.verdict, Verdict::Changed | Verdict::Differs)) {
        return Err(Error::new(ErrorKind::ReplayDiffers, summary));
    }
    Ok(sessions)
}

/// Like [`replay`], but returns the verdicts whatever they are.
pub async fn replay_verdicts(app: App, sessions: impl AsRef<Path>) -> Result<Vec<ReplayedSession>, Error> {
    Ok(judge(app, sessions.as_ref()).await?.0)
}

/// Also returns the verdicts as text.
async fn judge(app: App, path: &Path) -> Result<(Vec<ReplayedSession>, String), Error> {
    let missing = |problem: String| {
        Error::new(ErrorKind::Usage, format!("{problem}\nhint: `rekindle session export` writes sessions"))
    };
    let files = if path.is_file() { Ok(vec![path.to_owned()]) } else { files_in(path) };
    let files = files.map_err(|error| missing(format!("cannot read {}: {error}", path.display())))?;
    if files.is_empty() {
        return Err(missing(format!("{} has no exported sessions", path.display())));
    }
    let mut stand_in = StandIn::start("replay")?;
    let served = Box::pin(trial::serve(app, &[], &files, &mut stand_in.reader, &mut stand_in.writer)).await;
    let close = served.map_err(classify)?.ok_or_else(lost)?;
    let Some(report) = close.report else { return Err(Error::new(ErrorKind::Usage, close.message)) };
    Ok((Vec::deserialize(&report["sessions"]).map_err(|_| lost())?, close.message))
}

fn classify(error: BoxError) -> Error {
    match error.downcast::<Error>() {
        Ok(error) => *error,
        Err(error) if error.is::<io::Error>() => lost(),
        Err(error) => Error::new(ErrorKind::Usage, error),
    }
}

fn files_in(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in directory.read_dir()? {
        let path = entry?.path();
        if path.is_dir() {
            files.extend(files_in(&path)?);
        } else if path.extension().is_some_and(|extension| extension == "json") {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}
