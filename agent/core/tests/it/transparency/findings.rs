//! Collects the violations of many runs, with the shortest trace of each class.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::program::Program;
use super::run::{Course, Run, Scenario};

const TRACE_LINES: usize = 1_500;

struct Finding {
    runs: usize,
    moves: usize,
    example: String,
}

#[derive(Default)]
pub(super) struct Findings {
    pub(super) runs: usize,
    classes: BTreeMap<String, Finding>,
}

fn run(program: &Program, scenario: &Scenario, course: &mut Course) -> Result<(), String> {
    let outcome = catch_unwind(AssertUnwindSafe(|| Run::new(program, scenario, course).finish()));
    outcome.unwrap_or_else(|_| Err("the run panics".to_owned()))
}

impl Findings {
    /// Returns the course of a run that keeps the promise.
    pub(super) fn check(&mut self, name: &str, program: &Program, scenario: &Scenario) -> Option<Course> {
        self.runs += 1;
        let mut course = Course::default();
        let Err(violation) = run(program, scenario, &mut course) else { return Some(course) };
        let class = violation.split(':').next().unwrap_or_default().to_owned();
        let finding =
            self.classes.entry(class).or_insert(Finding { runs: 0, moves: usize::MAX, example: String::new() });
        finding.runs += 1;
        if course.moves < finding.moves {
            let mut traced = Course { trace: Some(Vec::new()), ..Course::default() };
            assert_eq!(run(program, scenario, &mut traced).as_ref(), Err(&violation), "{name} is not reproducible");
            let trace: Vec<String> = traced.trace.into_iter().flatten().take(TRACE_LINES).collect();
            let Program { scripts, blocks, .. } = program;
            finding.moves = course.moves;
            finding.example =
                format!("{name}: {violation}\n{scenario:?}\n{scripts:?}\n{blocks:?}\n{}", trace.join("\n"));
        }
        None
    }

    pub(super) fn classes(&self) -> Vec<&str> {
        self.classes.keys().map(String::as_str).collect()
    }

    pub(super) fn assert_none(&self) {
        assert!(self.runs > 0, "no program is selected");
        let examples = self
            .classes
            .values()
            .map(|it| format!("\n=== {} of {} runs, such as {}\n", it.runs, self.runs, it.example));
        assert!(self.classes.is_empty(), "{}", examples.collect::<String>());
    }
}
