//! The members of a role family, or the numbered roles that stand for them in a protocol without families.

/// `W[1]` to `W[N]` if the deployment has a family `W`, otherwise `W1` up to `numbered`.
pub fn members(family: &str, numbered: usize) -> Vec<String> {
    match std::env::var(format!("REKINDLE_SIZE_{family}")).ok().and_then(|size| size.parse::<usize>().ok()) {
        Some(size) => (1..=size).map(|index| format!("{family}[{index}]")).collect(),
        None => (1..=numbered).map(|index| format!("{family}{index}")).collect(),
    }
}

/// The position of a role among the members, from 0.
pub fn place(members: &[String], role: &str) -> Option<usize> {
    members.iter().position(|member| member == role)
}
