//! The members of a role family, such as `trainer[1]` to `trainer[1000]`, shown as one.

use std::collections::{BTreeMap, BTreeSet};

/// The family and index of a member.
fn member(role: &str) -> Option<(&str, u32)> {
    let (family, index) = role.strip_suffix(']')?.split_once('[')?;
    Some((family, index.parse().ok()?))
}

/// Joins the rows of a family's members that are equal apart from the role, which is the first cell: `trainer[1..6,8]`.
///
/// A member's second row of the same content starts another row, so repetitions stay visible.
pub fn fold_rows(rows: impl IntoIterator<Item = Vec<String>>) -> Vec<Vec<String>> {
    let mut folded: Vec<(Vec<String>, BTreeSet<u32>)> = Vec::new();
    let mut places: BTreeMap<Vec<String>, Vec<usize>> = BTreeMap::new();
    for mut row in rows {
        let Some((family, index)) = row.first().and_then(|role| member(role)) else {
            folded.push((row, BTreeSet::new()));
            continue;
        };
        let length = family.len();
        row[0].truncate(length);
        let equal = places.entry(row.clone()).or_default();
        if !equal.iter().any(|at| folded[*at].1.insert(index)) {
            equal.push(folded.len());
            folded.push((row, [index].into()));
        }
    }
    let name = |(mut row, indices): (Vec<String>, BTreeSet<u32>)| {
        if !indices.is_empty() {
            row[0] = format!("{}[{}]", row[0], ranges(&indices));
        }
        row
    };
    folded.into_iter().map(name).collect()
}

/// The roles, separated by commas, with one entry for each family.
pub fn fold_names(roles: &[String]) -> String {
    fold_rows(roles.iter().map(|role| vec![role.clone()])).concat().join(", ")
}

fn ranges(indices: &BTreeSet<u32>) -> String {
    let indices: Vec<u32> = indices.iter().copied().collect();
    let runs = indices.chunk_by(|one, next| one + 1 == *next).map(|run| match run {
        [first, .., last] => format!("{first}..{last}"),
        _ => run[0].to_string(),
    });
    runs.collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_family_is_one_row_unless_a_member_stands_out() {
        let row = |role: &str, outcome: &str| vec![role.to_owned(), outcome.to_owned()];
        let trainers =
            (1..=1000).map(|index| row(&format!("trainer[{index}]"), if index == 7 { "failed" } else { "ok" }));
        let rows = [row("ps", "ok"), row("ps", "ok")].into_iter().chain(trainers).chain([row("trainer[2]", "ok")]);
        let expected = [
            row("ps", "ok"),
            row("ps", "ok"),
            row("trainer[1..6,8..1000]", "ok"),
            row("trainer[7]", "failed"),
            row("trainer[2]", "ok"),
        ];
        assert_eq!(fold_rows(rows), expected);
        assert_eq!(fold_names(&["w[2]", "ps", "w[1]", "w[4]", "x[y]"].map(str::to_owned)), "w[1..2,4], ps, x[y]");
    }
}
