//! Checks `docs/reference/limits.md` against the code.

use std::collections::BTreeMap;

const PAGE: &str = include_str!("../../../../docs/reference/limits.md");
const CLUSTER: &str = include_str!("../../../../statemachine/src/limits.rs");
const APPLICATIONS: &str = include_str!("../../../../statemachine/src/apps/model/limits.rs");
const AGENT: &str = include_str!("../../../../agent/wire/src/limits.rs");

/// The value of an expression such as `64 * 1_024` or `1 << 20`.
fn value(expression: &str) -> u64 {
    let number = |text: &str| text.trim().replace('_', "").parse::<u64>().expect("a number");
    match expression.split_once("<<") {
        Some((one, shift)) => number(one) << number(shift),
        None => expression.split('*').map(number).product(),
    }
}

/// Parses a value from the page, such as `1,024`, `64 KiB` or `10 min`.
fn shown(text: &str) -> u64 {
    let (number, unit) = text.split_once(' ').unwrap_or((text, ""));
    let unit = match unit {
        "" | "B" => 1,
        "KiB" => 1 << 10,
        "MiB" => 1 << 20,
        "GiB" => 1 << 30,
        "s" => 1_000,
        "min" => 60_000,
        "days" => 86_400_000,
        other => panic!("unit `{other}`"),
    };
    number.replace(',', "").parse::<u64>().expect("a number") * unit
}

/// By name, the limits in the table under a heading.
fn documented(heading: &str) -> BTreeMap<String, u64> {
    let (_, section) = PAGE.split_once(heading).expect("the heading");
    let section = section.split("\n## ").next().unwrap_or_default();
    let mut rows = section.lines().filter(|line| line.starts_with('|'));
    assert_eq!(rows.next(), Some("| limit | value | when reached | name |"));
    rows.skip(1)
        .map(|row| {
            let cells: Vec<&str> = row.split(" | ").collect();
            assert!(
                cells.len() == 4 && cells[2].len() > 5 && row.ends_with("` |"),
                "what happens at it, and its name: {row}"
            );
            (cells[3].trim_matches(['`', ' ', '|']).to_owned(), shown(cells[1]))
        })
        // A duplicate name would hide one of its values.
        .fold(BTreeMap::new(), |mut limits, (name, value)| {
            assert!(limits.insert(name.clone(), value).is_none(), "`{name}` stands there twice");
            limits
        })
}

#[test]
fn the_page_lists_every_limit_as_it_is() {
    let constant = |line: &str| {
        let (name, rest) = line.strip_prefix("pub const ")?.split_once(':')?;
        Some((name.to_owned(), value(rest.split_once('=')?.1.trim_end_matches(';'))))
    };
    let cluster: BTreeMap<String, u64> = CLUSTER.lines().filter_map(constant).collect();
    assert!(cluster.len() > 20, "the constants were not read");
    assert_eq!(documented("## Cluster limits"), cluster);
    assert_eq!(documented("## Applications"), APPLICATIONS.lines().filter_map(constant).collect());

    let (_, defaults) = AGENT.split_once("Limits {\n            ").expect("the defaults");
    let defaults = defaults.split('}').next().unwrap_or_default().lines();
    let supervisor: BTreeMap<String, u64> = defaults
        .filter_map(|line| line.trim().trim_end_matches(',').split_once(": "))
        .map(|(name, expression)| (name.to_owned(), value(expression)))
        .collect();
    assert!(supervisor.len() > 5, "the defaults were not read");
    assert_eq!(documented("## Agent limits"), supervisor);
}
