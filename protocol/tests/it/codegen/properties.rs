//! For any protocol, Python compiles the generated code, and rustfmt parses it and changes nothing.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use rekindle_protocol::codegen::Language;
use rekindle_protocol::image::{Action, Image, Machine};
use rekindle_protocol::program::Program;
use rekindle_protocol::recovery::policy::Mode;
use tempfile::TempDir;

use super::code;
use crate::frontend::soundness::protocol;
use crate::recovery::random::Rng;

/// The limit on a role's states, because its generated code grows with their number.
const STATES: usize = 1_000;

/// Generated files that are checked in one batch, because the tools are slow to start.
struct Pile {
    folder: TempDir,
    files: BTreeMap<&'static str, Vec<PathBuf>>,
}

impl Pile {
    fn new() -> Self {
        Pile { folder: tempfile::tempdir().unwrap(), files: BTreeMap::new() }
    }

    /// Adds the code of every role in each language and mode.
    fn add(&mut self, program: &Program, image: &Image) {
        for language in [Language::Python, Language::Rust] {
            for mode in [Mode::Restart, Mode::Checkpoint, Mode::Stateless] {
                for role in image.role_ids() {
                    let code = code(program, image, (role, mode), language, "rekindle protocol codegen protocol.scr");
                    let files = self.files.entry(language.extension()).or_default();
                    let file = self.folder.path().join(format!("m{}.{}", files.len(), language.extension()));
                    std::fs::write(&file, code).unwrap();
                    files.push(file);
                }
            }
        }
    }

    fn check(self) {
        let files = |extension: &str| self.files.get(extension).unwrap_or_else(|| panic!("nothing was written"));
        run(Command::new("python3").args(["-W", "error", "-m", "py_compile"]).args(files("py")));
        // Use rustfmt's defaults rather than this project's configuration.
        std::fs::write(self.folder.path().join("rustfmt.toml"), "").unwrap();
        run(Command::new("rustfmt").args(["--check", "--edition", "2024"]).args(files("rs")));
    }
}

/// Runs a tool that must succeed. A missing tool is skipped with a notice.
fn run(tool: &mut Command) {
    match tool.output() {
        Ok(output) => assert!(
            output.status.success(),
            "{}{}",
            String::from_utf8_lossy(&output.stdout).chars().take(5_000).collect::<String>(),
            String::from_utf8_lossy(&output.stderr)
        ),
        Err(error) => rekindle_testkit::skip(&format!("{}: {error}", tool.get_program().display())),
    }
}

/// Collects every runnable protocol under a directory that is small enough to write a worker for.
fn runnable(folder: &Path, found: &mut Vec<(Program, Image)>) {
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            runnable(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "scr") {
            let read = &mut |path: &str| std::fs::read_to_string(path).ok();
            let Ok(program) = rekindle_protocol::load(path.to_str().unwrap(), &[], read) else { continue };
            let names: Vec<String> = program.protocols().map(|protocol| protocol.name).collect();
            let images: Vec<Image> =
                names.iter().filter_map(|name| program.compile(Some(name.as_str())).ok()).collect();
            let images =
                images.into_iter().filter(|image| image.machines.iter().all(|role| role.states.len() < STATES));
            found.extend(images.map(|image| (program.clone(), image)));
        }
    }
}

#[test]
fn generated_code_parses_for_every_protocol_in_the_repository() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut found = Vec::new();
    runnable(&root.join("testdata"), &mut found);
    runnable(&root.join("../examples"), &mut found);
    assert!(found.len() > 20, "{}", found.len());
    let mut pile = Pile::new();
    for (program, image) in &found {
        pile.add(program, image);
    }
    pile.check();
    found.iter().flat_map(|(_, image)| &image.machines).for_each(names_are_enough);
}

/// A process only gets its state's name, so states with the same name must allow the same events.
fn names_are_enough(machine: &Machine) {
    let mut known = BTreeMap::new();
    for state in &machine.states {
        let events: Vec<&Action> = state.edges.iter().map(|edge| &edge.action).collect();
        let other = known.entry(&state.name).or_insert_with(|| events.clone());
        assert_eq!(*other, events, "{}", state.name);
    }
}

#[test]
fn generated_code_parses_for_random_protocols() {
    let programs = (0..).filter_map(|seed| crate::frontend::load(&protocol(&mut Rng::new(seed))).ok());
    let runnable = programs.filter_map(|program| program.compile(None).ok().map(|image| (program, image)));
    let mut pile = Pile::new();
    runnable.take(40).for_each(|(program, image)| pile.add(&program, &image));
    pile.check();
}

#[test]
fn a_thousand_states() {
    let rounds: String = (0..500).map(|_| "ask(int) from A to B; answer(int) from B to A; ").collect();
    let program = crate::frontend::load(&format!("global protocol P(role A, role B) {{ {rounds} }}")).unwrap();
    let image = program.compile(None).unwrap();
    assert!(image.machines.iter().all(|machine| machine.states.len() > 1_000));
    let mut pile = Pile::new();
    pile.add(&program, &image);
    pile.check();
}
