//! Validates the resource limits and secrets that roles declare. The state holds only where a secret is, and never its value.

use crate::cluster::workers::{ProcessLimits, Secret};
use crate::limits;
use crate::printable::excerpt;
use crate::reply::Refusal;
use crate::revision::RevisionSpec;
use crate::revision::roles::{Hosting, RoleSettings};

const MIN_MEMORY_BYTES: u64 = 1_000_000;
const CPU_THOUSANDTHS: std::ops::RangeInclusive<u64> = 10..=100_000_000;

pub(crate) fn check(spec: &RevisionSpec) -> Result<(), Refusal> {
    spec.roles.iter().try_for_each(|role| {
        let mut secrets = role.secrets.iter();
        check_limits(role)
            .and_then(|()| secrets.try_for_each(|(name, secret)| check_secret(spec, name, secret)))
            .map_err(|problem| Refusal::Invalid(format!("role `{}` {problem}", role.name)))
    })
}

fn check_limits(role: &RoleSettings) -> Result<(), String> {
    let ProcessLimits { memory_bytes, open_files, cpu_thousandths, processes } = role.limits;
    if role.hosting == Hosting::External && role.is_confined() {
        return Err("is external, so it has no process for limits or secrets".to_owned());
    }
    if let Some(bytes) = memory_bytes.filter(|bytes| *bytes < MIN_MEMORY_BYTES) {
        return Err(format!(
            "has a `memory` of {bytes} bytes, which every process exceeds\nhint: give a unit, such as \"512MiB\""
        ));
    }
    if cpu_thousandths.is_some_and(|share| !CPU_THOUSANDTHS.contains(&share)) {
        return Err("needs a `cpu` between 0.01 and 100,000 cores".to_owned());
    }
    if open_files == Some(0) || processes == Some(0) {
        return Err("needs `open_files` and `max_processes` of at least 1".to_owned());
    }
    Ok(())
}

/// An invalid source is not quoted: it may be the value, written in the wrong place.
fn check_secret(spec: &RevisionSpec, name: &str, secret: &Secret) -> Result<(), String> {
    if !is_variable(name) {
        return Err(
            "has a secret whose name is not that of an environment variable: use letters, digits and `_`".to_owned()
        );
    }
    let source = match secret {
        Secret::File(path) if path.starts_with('/') && !path.contains('\0') => name,
        Secret::File(_) => return Err(format!("needs an absolute path for the file of secret `{name}`")),
        Secret::Variable(source) if is_variable(source) => source.as_str(),
        Secret::Variable(_) => return Err(format!("needs the name of a variable of the agent for secret `{name}`")),
    };
    match [name, source].into_iter().find(|variable| spec.environment.contains_key(*variable)) {
        Some(variable) => Err(format!(
            "has the secret `{}`, whose value the app's environment would store in the cluster\n\
             hint: remove it from `--env` and `environment`, and set it for the agent",
            excerpt(variable, limits::NAME_BYTES)
        )),
        None => Ok(()),
    }
}

fn is_variable(name: &str) -> bool {
    (1..=limits::LABEL_BYTES).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}
