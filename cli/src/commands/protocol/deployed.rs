//! Loads a protocol and its recovery settings for `protocol table` and `protocol analyze`, from an app file, a deployment file, or a
//! Scribble file and flags.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, anyhow, bail};
use rekindle_console::apps::app_file::is_app_file;
use rekindle_console::deployment::{DeploymentFile, as_app};
use rekindle_console::{exit, protocols};
use rekindle_model::revision::{Policy, RevisionSpec};
use rekindle_model::shared::Shared;
use rekindle_protocol::image::{Image, Machine};
use rekindle_protocol::network::{declared_name, folded};
use rekindle_protocol::program::Program;
use rekindle_protocol::recovery::analysis::{Deployment, RoleDeployment};
use rekindle_protocol::recovery::policy::{Mode, Retention};

use super::app_file::{self, Workflow};
use crate::args::RecoveryOptions;

pub(super) enum Subject {
    Table(Image, Deployment),
    /// The protocol runs as an app, whose recovery settings cannot be chosen.
    AppTable(Image, Deployment),
    /// The protocol runs as an app, and cannot be analysed state by state for this reason.
    App(Box<RevisionSpec>, anyhow::Error),
}

/// Reads the file that the arguments name. Flags override its settings.
pub(super) fn subject(path: &Path, args: &RecoveryOptions) -> Result<Subject> {
    let mut subject = if rekindle_files::has_extension(path, "toml") {
        from_deployment(path, args)?
    } else if is_app_file(path) {
        from_app_file(path, args)?
    } else {
        from_module(path, args)?
    };
    if let Subject::Table(image, deployment) | Subject::AppTable(image, deployment) = &mut subject {
        apply_flags(args, image, deployment)?;
    }
    Ok(subject)
}

fn from_app_file(path: &Path, args: &RecoveryOptions) -> Result<Subject> {
    let mut workflows = app_file::read(path, args)?;
    if workflows.iter().any(|workflow| workflow.program.is_some()) {
        workflows.retain(|workflow| workflow.program.is_some());
    }
    let names = app_file::names(workflows.iter().map(|workflow| &workflow.spec));
    match <[Workflow; 1]>::try_from(workflows) {
        Ok([Workflow { spec, program: Some(program) }]) => {
            of_app(&program, Some(&spec.network.name), spec.policies.clone())
        }
        Ok([Workflow { spec, .. }]) => {
            Ok(Subject::App(Box::new(spec), anyhow!("workflow {names} has no protocol to analyze")))
        }
        Err(_) => {
            Err(exit::usage(format!("the app has several workflows\nhint: choose one of {names} with --protocol")))
        }
    }
}

fn from_deployment(path: &Path, args: &RecoveryOptions) -> Result<Subject> {
    if args.protocol.is_some() || !args.include.is_empty() {
        return Err(exit::usage(
            "--protocol and --include apply only to a Scribble module; a deployment file sets them itself",
        ));
    }
    let file = DeploymentFile::read(path)?;
    let folder = path.parent().unwrap_or(Path::new(""));
    let program = file.program(folder, &args.sizes.by_family())?;
    let Some(image) = program.compile(file.name.as_deref()).ok().filter(|_| !file.recovers_like_an_sdk()) else {
        let roles = as_app::nondeterministic_roles(path, &file)?;
        let policies = roles.into_iter().map(|role| (role, Policy::Checkpoint)).collect();
        return of_app(&program, file.name.as_deref(), policies);
    };
    let roles = file.policy(&image).with_context(|| format!("in {}", path.display()))?;
    let roles = roles.into_iter().map(|(mode, fresh_at_borders)| RoleDeployment { mode, fresh_at_borders }).collect();
    let checkpoint_every = file.checkpoint_every.borders();
    // Agents retain every message, whatever the file says.
    let retention = if file.retention == Retention::Volatile { Retention::Retained } else { file.retention };
    Ok(Subject::Table(image, Deployment { retention, roles, checkpoint_every, event_us: None }))
}

fn from_module(path: &Path, args: &RecoveryOptions) -> Result<Subject> {
    let program = super::read(path, &args.include, args.protocol.as_deref(), &args.sizes)?;
    if let Ok(image) = program.compile(args.protocol.as_deref()) {
        let deployment = with_modes(&image, |_| Mode::default());
        return Ok(Subject::Table(image, deployment));
    }
    of_app(&program, args.protocol.as_deref(), BTreeMap::new())
}

/// Loads a protocol that runs as an app, where a role without a policy recovers by replay.
fn of_app(program: &Program, name: Option<&str>, policies: BTreeMap<String, Policy>) -> Result<Subject> {
    match program.compile_for_analysis(name) {
        Ok(image) => {
            let mut deployment = with_modes(&image, |role| Policy::of(&policies, role).mode());
            // Without loops nearly every state is a border, but an app's roles checkpoint once in a round.
            if !policies.is_empty() && !image.machines.iter().any(Machine::has_loop) {
                deployment.checkpoint_every = u32::MAX.into();
            }
            Ok(Subject::AppTable(image, deployment))
        }
        Err(reason) => {
            let network = program.compile_network(name, program.sizes()).map_err(protocols::invalid)?;
            let spec =
                RevisionSpec { app: network.name.clone(), network: Shared::new(network), policies, ..<_>::default() };
            Ok(Subject::App(Box::new(spec), protocols::invalid(reason)))
        }
    }
}

fn with_modes(image: &Image, mode: impl Fn(&str) -> Mode) -> Deployment {
    let roles = image.roles.iter().map(|role| RoleDeployment { mode: mode(role), fresh_at_borders: false }).collect();
    Deployment { retention: Retention::default(), roles, checkpoint_every: 1, event_us: None }
}

fn apply_flags(args: &RecoveryOptions, image: &Image, deployment: &mut Deployment) -> Result<()> {
    if let Some(retention) = args.retention {
        deployment.retention = retention;
    }
    if let Some(mode) = args.mode {
        deployment.roles.iter_mut().for_each(|role| role.mode = mode);
    }
    for (name, mode) in &args.role {
        let is_named = |role: &String| role == name || declared_name(role) == name;
        if !image.roles.iter().any(is_named) {
            bail!(
                "--role: protocol `{}` has no role `{name}`\nhint: its roles are {}",
                image.name,
                folded(&image.roles)
            );
        }
        let named = image.roles.iter().zip(&mut deployment.roles).filter(|(role, _)| is_named(role));
        named.for_each(|(_, role)| role.mode = *mode);
    }
    Ok(())
}
