//! A protocol with what recovery depends on: from a deployment file, or from a module and flags.

use std::path::Path;

use anyhow::{Context, Result, bail};
use rekindle_client::deployment::{DeploymentFile, as_app};
use rekindle_client::exit;
use rekindle_client::protocols;
use rekindle_protocol::image::Image;
use rekindle_protocol::network::{declared_name, folded};
use rekindle_protocol::program::Program;
use rekindle_protocol::recovery::analysis::{Deployment, RoleDeployment};
use rekindle_protocol::recovery::policy::{Mode, Retention};

use crate::args::ProtocolTable;

/// Reads the file that the arguments name; flags go before what stands in it.
pub(super) fn read(args: &ProtocolTable) -> Result<(Image, Deployment)> {
    let deployed = rekindle_files::has_extension(&args.file, "toml");
    let (image, mut deployment) = if deployed { from_deployment(args)? } else { from_module(args)? };
    apply_flags(args, &image, &mut deployment)?;
    Ok((image, deployment))
}

fn from_deployment(args: &ProtocolTable) -> Result<(Image, Deployment)> {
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
    Ok((image, Deployment { retention: file.retention, roles, checkpoint_every, event_us: None }))
}

fn from_module(args: &ProtocolTable) -> Result<(Image, Deployment)> {
    let program = super::read(&args.file, &args.include, args.protocol.as_deref(), &args.sizes)?;
    if let Ok(image) = program.compile(args.protocol.as_deref()) {
        return Ok(uniform(image, Mode::default()));
    }
    of_app(&program, args.protocol.as_deref())
}

/// Every role of an app replays.
fn of_app(program: &Program, name: Option<&str>) -> Result<(Image, Deployment)> {
    Ok(uniform(program.compile_for_analysis(name).map_err(protocols::invalid)?, Mode::Replay))
}

fn uniform(image: Image, mode: Mode) -> (Image, Deployment) {
    let roles = vec![RoleDeployment { mode, fresh_at_borders: false }; image.roles.len()];
    (image, Deployment { retention: Retention::default(), roles, checkpoint_every: 1, event_us: None })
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
