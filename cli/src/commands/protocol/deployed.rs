//! Loads a protocol and its recovery settings, from a deployment file or from a module and flags.

use std::path::Path;

use anyhow::{Context, Result, bail};
use rekindle_console::deployment::{DeploymentFile, as_app};
use rekindle_console::exit;
use rekindle_console::protocols;
use rekindle_protocol::image::Image;
use rekindle_protocol::network::{Network, declared_name, folded};
use rekindle_protocol::program::Program;
use rekindle_protocol::recovery::analysis::{Deployment, RoleDeployment};
use rekindle_protocol::recovery::policy::{Mode, Retention};

use crate::args::ProtocolTable;

pub(super) enum Subject {
    Table(Image, Deployment),
    /// The protocol runs as an app, whose recovery settings cannot be chosen.
    AppTable(Image, Deployment),
    /// The protocol runs as an app, and has no recovery table for this reason.
    App(Network, anyhow::Error),
}

/// Reads the file that the arguments name. Flags override its settings.
pub(super) fn subject(args: &ProtocolTable) -> Result<Subject> {
    let deployed = rekindle_files::has_extension(&args.file, "toml");
    let mut subject = if deployed { from_deployment(args)? } else { from_module(args)? };
    if let Subject::Table(image, deployment) | Subject::AppTable(image, deployment) = &mut subject {
        apply_flags(args, image, deployment)?;
    }
    Ok(subject)
}

/// Like [`subject`], for commands that need a recovery table.
pub(super) fn read(args: &ProtocolTable) -> Result<(Image, Deployment)> {
    match subject(args)? {
        Subject::Table(image, deployment) | Subject::AppTable(image, deployment) => Ok((image, deployment)),
        Subject::App(_, reason) => Err(reason),
    }
}

fn from_deployment(args: &ProtocolTable) -> Result<Subject> {
    if args.protocol.is_some() || !args.include.is_empty() {
        return Err(exit::usage(
            "--protocol and --include apply only to a Scribble module; a deployment file sets them itself",
        ));
    }
    let file = DeploymentFile::read(&args.file)?;
    let folder = args.file.parent().unwrap_or(Path::new(""));
    if as_app::is_app(&args.file, &args.sizes.by_family()) {
        return of_app(&file.program(folder, &args.sizes.by_family())?, file.name.as_deref());
    }
    let (_, image) = file.protocol(folder, &args.sizes.by_family())?;
    let roles = file.policy(&image).with_context(|| format!("in {}", args.file.display()))?;
    let roles = roles.into_iter().map(|(mode, fresh_at_borders)| RoleDeployment { mode, fresh_at_borders }).collect();
    let checkpoint_every = file.checkpoint_every.borders();
    Ok(Subject::Table(image, Deployment { retention: file.retention, roles, checkpoint_every, event_us: None }))
}

fn from_module(args: &ProtocolTable) -> Result<Subject> {
    let program = super::read(&args.file, &args.include, args.protocol.as_deref(), &args.sizes)?;
    if let Ok(image) = program.compile(args.protocol.as_deref()) {
        let deployment = uniform(&image, Mode::default());
        return Ok(Subject::Table(image, deployment));
    }
    of_app(&program, args.protocol.as_deref())
}

/// Loads a protocol that runs as an app, where every role recovers by replay.
fn of_app(program: &Program, name: Option<&str>) -> Result<Subject> {
    match program.compile_for_analysis(name) {
        Ok(image) => {
            let deployment = uniform(&image, Mode::Replay);
            Ok(Subject::AppTable(image, deployment))
        }
        Err(reason) => {
            let network = program.compile_network(name, program.sizes()).map_err(protocols::invalid)?;
            Ok(Subject::App(network, protocols::invalid(reason)))
        }
    }
}

fn uniform(image: &Image, mode: Mode) -> Deployment {
    let roles = vec![RoleDeployment { mode, fresh_at_borders: false }; image.roles.len()];
    Deployment { retention: Retention::default(), roles, checkpoint_every: 1, event_us: None }
}

fn apply_flags(args: &ProtocolTable, image: &Image, deployment: &mut Deployment) -> Result<()> {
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
