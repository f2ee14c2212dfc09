//! Reads the value of a role's secret from a file, an environment variable or an env file on the agent's host, which alone knows it.

use std::path::Path;

use rekindle_files::Links;
use rekindle_launch::dotenv;
use rekindle_model::cluster::workers::Secret;

/// The maximum length of an environment variable.
const MAX_SECRET_BYTES: u64 = 128 << 10;

/// The value of the secret `name`. A variable that the agent lacks is looked up in `env_files`. May block.
pub fn read(name: &str, secret: &Secret, directory: &Path, env_files: &[String]) -> Result<String, String> {
    let value = match secret {
        Secret::File(file) => {
            let file = directory.join(file);
            rekindle_files::read_text(&file, MAX_SECRET_BYTES, Links::Followed)
                .map(|text| text.trim_end_matches(['\r', '\n']).to_owned())
                .map_err(|error| format!("the file {}: {error}", file.display()))
        }
        Secret::Variable(from) => std::env::var(from).or_else(|_| {
            let mut variables = dotenv::load(env_files, |_, _| {}).map_err(|error| format!("`{from}`: {error}"))?;
            variables.remove(from).ok_or_else(|| format!("`{from}`, which is not set for its agent"))
        }),
    };
    value.map_err(|missing| format!("cannot read `{name}` from {missing}"))
}
