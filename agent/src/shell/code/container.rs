//! Starts a role's workers in its container image, through the `docker` command.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rekindle_launch::python::{Project, Variables};
use rekindle_model::cluster::workers::ProcessLimits;
use rekindle_os::lookup::SearchPath;

use super::Launch;

const RELAY: &str = include_str!("relay.py");
/// The agent's environment variable with extra flags for `docker run`, such as `--gpus=all` or `--env-file=FILE`.
const FLAGS_VARIABLE: &str = "REKINDLE_CONTAINER_FLAGS";
const CODE_MOUNT: &str = "/rekindle/app";
const PACKAGE_MOUNT: &str = "/rekindle/python";
const LEASE_MOUNT: &str = "/rekindle/lease";

/// Wraps a launch in `docker run`. `root` contains the launch's working directory, and its links lead into `releases`.
/// `package` is the directory of the embedded Python package, and `lease` is the agent's lease file.
pub(super) fn wrap(
    launch: Launch,
    image: &str,
    (root, releases): (&Path, Option<&Path>),
    package: &Path,
    lease: &Path,
) -> io::Result<Launch> {
    let docker = SearchPath::new(Path::new("/"), std::env::var_os("PATH").as_deref()).find("docker");
    let docker = docker
        .map_err(|_| io::Error::other(format!("its image {image} needs `docker`, which is not in the agent's PATH")))?;
    let agent = std::fs::metadata("/proc/self")?;
    let mounted =
        |path: &Path| Path::new(CODE_MOUNT).join(path.strip_prefix(root).unwrap_or(path)).display().to_string();
    let sources = Project::find(&launch.directory, Some(root)).source_directories();
    let sources = sources.iter().map(|directory| mounted(directory)).collect::<Vec<_>>().join(":");
    // The socket to the agent is standard input, and becomes standard output too.
    let mut command = Vec::from(["/bin/sh", "-c", "exec \"$@\" >&0", "sh"].map(str::to_owned));
    command.push(docker.to_string_lossy().into_owned());
    let flags = ["run", "--rm", "--interactive", "--log-driver=none", "--network=host", "--entrypoint=python3"];
    command.extend(flags.map(str::to_owned));
    command.extend([
        format!("--user={}:{}", agent.uid(), agent.gid()),
        format!("--volume={}:{CODE_MOUNT}", root.display()),
        format!("--volume={}:{LEASE_MOUNT}:ro", lease.display()),
        format!("--volume={}:{PACKAGE_MOUNT}:ro", package.display()),
        format!("--workdir={}", mounted(&launch.directory)),
        // File descriptors cannot be passed through the container's relay.
        "--env=REKINDLE_SHARED_MEMORY=0".to_owned(),
        // Docker copies the value from its own environment, where the agent sets it when it assigns GPUs.
        "--env=CUDA_VISIBLE_DEVICES".to_owned(),
    ]);
    let releases = releases.map(Path::canonicalize).transpose()?;
    command.extend(releases.map(|directory| format!("--volume={0}:{0}", directory.display())));
    command.extend(launch.environment.iter().map(|(name, value)| format!("--env={name}={value}")));
    command.extend(launch.secrets.keys().map(|name| format!("--env={name}")));
    command.extend(limit_flags(&launch.limits));
    command.extend(std::env::var(FLAGS_VARIABLE).unwrap_or_default().split_whitespace().map(str::to_owned));
    command.extend(["--", image, "-c", RELAY, PACKAGE_MOUNT, &sources, LEASE_MOUNT].map(str::to_owned));
    command.extend(launch.command);
    Ok(Launch { command, environment: Variables::new(), limits: ProcessLimits::default(), ..launch })
}

/// A container is not a descendant of `docker run`, so Docker has to apply the limits.
fn limit_flags(limits: &ProcessLimits) -> impl Iterator<Item = String> {
    let flags = [
        limits.memory_bytes.map(|bytes| format!("--memory={bytes}")),
        limits.memory_bytes.map(|bytes| format!("--memory-swap={bytes}")),
        limits.cpu_thousandths.map(|share| format!("--cpus={}.{:03}", share / 1_000, share % 1_000)),
        limits.processes.map(|count| format!("--pids-limit={count}")),
        limits.open_files.map(|count| format!("--ulimit=nofile={count}")),
    ];
    flags.into_iter().flatten()
}
