//! Answers the questions that a session asks during `rekindle run`: from `--signal`, or else from standard input.

use std::convert::Infallible;
use std::io::{BufRead, IsTerminal};

use anyhow::{Result, anyhow};
use rekindle_console::exit;
use rekindle_console::terminal::output::shown;
use rekindle_console::terminal::stderr_log::say;
use rekindle_proto::v1;
use rekindle_rpc::{Client, ClientError};
use serde_json::json;
use tokio::sync::mpsc;

use crate::commands::inputs::read_payload;
use crate::commands::session::signals;

/// A role and its question.
pub(crate) type Asked = (String, v1::AppQuestion);

/// The value of one `--signal`.
struct Scripted {
    role: Option<String>,
    name: String,
    payload: Option<v1::Payload>,
}

impl Scripted {
    /// Reads `NAME`, `NAME=JSON`, `NAME:JSON` or `ROLE:LABEL[:JSON]`.
    fn parse(text: &str) -> Result<Self> {
        let (first, rest) = text.split_at(text.find(['=', ':']).unwrap_or(text.len()));
        let is_json = |text: &str| serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok();
        let (role, name, json) = match rest.split_at_checked(1) {
            Some((":", rest)) if !is_json(rest) => match rest.split_once(':') {
                Some((label, json)) => (Some(first), label, Some(json)),
                None => (Some(first), rest, None),
            },
            rest => (None, first, rest.map(|(_, json)| json)),
        };
        if name.is_empty() {
            return Err(exit::usage("--signal takes NAME=JSON, such as approve=true, or ROLE:LABEL[:JSON]"));
        }
        Ok(Scripted { role: role.map(str::to_owned), name: name.to_owned(), payload: read_payload("--signal", json)? })
    }

    fn answers(&self, (role, question): &Asked) -> bool {
        self.role.as_ref().is_none_or(|own| own == role) && question.answers.contains(&self.name)
    }

    /// Reads a typed line: the payload, after the label if the question has several. Text needs no quotes.
    fn typed(line: &str, question: &v1::AppQuestion) -> Result<Self> {
        let line = line.trim();
        let (first, rest) = line.split_once(' ').unwrap_or((line, ""));
        let (name, text) = match &question.answers[..] {
            [only] if only != first || !question.type_name.is_empty() => (only.as_str(), line),
            all if all.iter().any(|label| label == first) => (first, rest.trim()),
            all => return Err(anyhow!("begin the answer with one of: {}", all.join(", "))),
        };
        let json = match (question.type_name.as_str(), text.to_ascii_lowercase().as_str()) {
            ("bool" | "boolean", "y" | "yes" | "true") => "true".to_owned(),
            ("bool" | "boolean", "n" | "no" | "false") => "false".to_owned(),
            ("bool" | "boolean", _) => return Err(anyhow!("answer yes or no")),
            ("str" | "string" | "String", _) if !text.starts_with('"') => json!(text).to_string(),
            (_, "") => "null".to_owned(),
            _ if serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok() => text.to_owned(),
            _ => json!(text).to_string(),
        };
        Ok(Scripted { role: None, name: name.to_owned(), payload: read_payload("the answer", Some(&json))? })
    }
}

pub(crate) struct Answers {
    scripted: Vec<Scripted>,
    has_web: bool,
}

impl Answers {
    pub(crate) fn new(flags: &[String], has_web: bool) -> Result<Self> {
        Ok(Answers { scripted: flags.iter().map(|text| Scripted::parse(text)).collect::<Result<_>>()?, has_web })
    }

    /// Answers each question by its number, so that an answer is never applied to a later question.
    pub(crate) async fn serve(
        mut self,
        client: &Client,
        id: &str,
        mut asked: mpsc::UnboundedReceiver<Asked>,
    ) -> Infallible {
        // Standard input is read only while a question is open, because a debugger shares it.
        let (mut open, mut line, mut has_input) = (Vec::<Asked>::new(), None, true);
        loop {
            if has_input && line.is_none() && !open.is_empty() {
                line = Some(read_line());
                if std::io::stdin().is_terminal() {
                    say(&prompt(&open[0].1));
                }
            }
            tokio::select! {
                Some(question) = asked.recv() => {
                    let mut is_closed = false;
                    while !is_closed && let Some(at) = self.scripted.iter().position(|it| it.answers(&question)) {
                        is_closed = send(client, id, &question, self.scripted.remove(at)).await;
                    }
                    match (is_closed, has_input) {
                        (true, _) => {}
                        (false, true) => open.push(question),
                        (false, false) => self.explain(&question.1),
                    }
                }
                Some(read) = async { Some(line.as_mut()?.await) } => {
                    line = None;
                    match read.ok().flatten().map(|text| Scripted::typed(&text, &open[0].1)) {
                        Some(Ok(answer)) => {
                            if send(client, id, &open[0], answer).await {
                                open.remove(0);
                            }
                        }
                        Some(Err(error)) => say(&shown(&error.to_string())),
                        None => {
                            has_input = false;
                            open.drain(..).for_each(|(_, question)| self.explain(&question));
                        }
                    }
                }
                else => std::future::pending::<()>().await,
            }
        }
    }

    fn explain(&self, question: &v1::AppQuestion) {
        if let Some(name) = question.answers.first().filter(|_| !self.has_web) {
            let name = shown(name);
            say(&format!(
                "hint: to send signals, pass `--signal {name}=JSON`, use `rekindle dev`, or --web and the HTTP API"
            ));
        }
    }
}

fn prompt(question: &v1::AppQuestion) -> String {
    let how = match (&question.answers[..], question.type_name.as_str()) {
        ([_], "bool" | "boolean") => "yes or no".to_owned(),
        ([_], _) => "text or JSON".to_owned(),
        (labels, _) => format!("{}, and optionally a payload", labels.join(" or ")),
    };
    shown(&format!("answer question {} ({how}):", question.number))
}

/// The next line, or `None` at the end of the input. The thread does not keep the process alive.
fn read_line() -> tokio::sync::oneshot::Receiver<Option<String>> {
    let (sender, line) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || sender.send(std::io::stdin().lock().lines().next().and_then(Result::ok)));
    line
}

/// Returns false if the answer is invalid, so that the question still needs one.
async fn send(client: &Client, id: &str, (role, question): &Asked, answer: Scripted) -> bool {
    let (id, role, Scripted { name, payload, .. }) = (id.to_owned(), role.clone(), answer);
    let request = v1::AppSendRequest { id, role, name, payload, question: question.number, ..Default::default() };
    let Err(error) = signals::send(client, request).await else { return true };
    say(&format!("the answer did not count: {}", shown(error.to_string().lines().next().unwrap_or_default())));
    !matches!(error.downcast_ref::<ClientError>(), Some(ClientError::Refused { reason, .. }) if reason == "INVALID")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parts(Scripted { role, name, payload }: Scripted) -> String {
        format!("{}|{name}|{}", role.unwrap_or_default(), crate::commands::text::value(payload.as_ref()))
    }

    #[test]
    fn a_flag_names_a_signal_or_a_role_and_label() {
        let parsed = |text| Scripted::parse(text).map(parts).ok();
        assert_eq!(parsed("go").as_deref(), Some("|go|null"));
        assert_eq!(parsed(r#"add={"a":1}"#).as_deref(), Some(r#"|add|{"a":1}"#));
        assert_eq!(parsed("approve:true").as_deref(), Some("|approve|true"));
        assert_eq!(parsed("manager:approve").as_deref(), Some("manager|approve|null"));
        assert_eq!(parsed(r#"manager:reject:"a=b""#).as_deref(), Some(r#"manager|reject|"a=b""#));
        assert_eq!((parsed("=1"), parsed("approve=yes")), (None, None));
    }

    #[test]
    fn a_typed_answer_follows_the_expected_type() {
        let typed = |line, answers: &[&str], type_name: &str| {
            let answers = answers.iter().map(|label| (*label).to_owned()).collect();
            let question = v1::AppQuestion { answers, type_name: type_name.to_owned(), ..Default::default() };
            Scripted::typed(line, &question).map(parts).ok()
        };
        assert_eq!(typed("Yes", &["approve"], "bool").as_deref(), Some("|approve|true"));
        assert_eq!(typed("maybe", &["approve"], "bool"), None);
        assert_eq!(typed("42", &["say"], "str").as_deref(), Some(r#"|say|"42""#));
        assert_eq!(typed("no too dear", &["ok", "no"], "").as_deref(), Some(r#"|no|"too dear""#));
        assert_eq!(typed("perhaps", &["ok", "no"], ""), None);
    }
}
