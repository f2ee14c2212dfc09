//! Implements `rekindle protocol project`, which prints the state machines that a protocol gives its roles.

use std::collections::BTreeMap;

use anyhow::{Result, bail};
use rekindle_console::protocols;
use rekindle_console::terminal::format::Format;
use rekindle_console::terminal::output::Output;
use rekindle_protocol::network::Network;
use rekindle_protocol::program::Program;
use rekindle_protocol::projection::Projection;

use crate::args::ProtocolProject;

pub(super) fn run(args: &ProtocolProject, output: &Output) -> Result<()> {
    let protocol = args.source.protocol.as_deref();
    let program = super::read(&args.source.file, &args.source.include, protocol, &args.source.sizes)?;
    if args.outline {
        let outline = program.outline(protocol, program.sizes()).map_err(protocols::invalid)?;
        return print_network(&outline, args.role.as_deref(), output);
    }
    if program.is_extended(protocol) || !program.families(protocol).is_empty() {
        let network = program.compile_network(protocol, program.sizes()).map_err(protocols::invalid)?;
        return print_network(&network, args.role.as_deref(), output);
    }
    if let Some(role) = &args.role {
        return print(&program.project(protocol, role).map_err(protocols::invalid)?, output);
    }
    let roles = roles(&program, protocol);
    let projections = roles.iter().map(|role| program.project(protocol, role)).collect::<Result<Vec<_>, _>>();
    let projections = projections.map_err(protocols::invalid)?;
    if output.format() != Format::Json {
        return projections.iter().try_for_each(|projection| print(projection, output));
    }
    let by_role: BTreeMap<_, _> = projections.iter().map(|projection| (&projection.role, projection)).collect();
    output.value(&by_role, |_| String::new())
}

/// JSON has all roles, because edges refer to peers by their position.
fn print_network(network: &Network, role: Option<&str>, output: &Output) -> Result<()> {
    let projections = network.projections(role);
    if projections.is_empty() {
        let (name, roles) = (role.unwrap_or_default(), network.declared().join(", "));
        bail!("--role: protocol `{}` has no role `{name}`\nhint: its roles are {roles}", network.name);
    }
    if output.format() == Format::Json {
        return output.value(network, |_| String::new());
    }
    projections.iter().try_for_each(|projection| print(projection, output))
}

fn print(projection: &Projection, output: &Output) -> Result<()> {
    if output.format() == Format::Dot {
        return Ok(output.line(projection.to_dot().trim_end())?);
    }
    output.value(projection, Projection::to_text)
}

/// All roles of the protocol.
fn roles(program: &Program, protocol: Option<&str>) -> Vec<String> {
    let meant = program.protocols().find(|summary| match protocol {
        Some(name) => summary.name == name,
        None => !summary.aux,
    });
    // If there is no such protocol, return a dummy role: projecting to it reports the missing protocol.
    meant.map_or_else(|| vec![String::new()], |summary| summary.roles)
}
