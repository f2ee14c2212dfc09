//! Collapses the members of a role family, such as `trainer[1]` to `trainer[1000]`, into one entry for display.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_protocol::network::split_member;

/// Joins rows that are equal apart from a family member's index in the first cell, which becomes `trainer[1..6,8]`.
///
/// Returns each row with the number of rows that it stands for, in the order of first occurrence.
pub fn fold_rows(rows: impl IntoIterator<Item = Vec<String>>) -> Vec<(Vec<String>, usize)> {
    let mut folded: Vec<(Vec<String>, BTreeSet<usize>, usize)> = Vec::new();
    let mut places: BTreeMap<Vec<String>, usize> = BTreeMap::new();
    for mut row in rows {
        let index = row.first().and_then(|role| split_member(role)).map(|(family, index)| (family.len(), index));
        if let Some((length, _)) = index {
            row[0].truncate(length);
        }
        let at = *places.entry(row.clone()).or_insert(folded.len());
        if at == folded.len() {
            folded.push((row, BTreeSet::new(), 0));
        }
        let (_, indices, count) = &mut folded[at];
        indices.extend(index.map(|(_, index)| index));
        *count += 1;
    }
    let name = |(mut row, indices, count): (Vec<String>, BTreeSet<usize>, usize)| {
        if !indices.is_empty() {
            row[0] = format!("{}[{}]", row[0], ranges(&indices));
        }
        (row, count)
    };
    folded.into_iter().map(name).collect()
}

/// The roles, separated by commas, with one entry for each family.
pub fn fold_names(roles: &[String]) -> String {
    let rows = fold_rows(roles.iter().map(|role| vec![role.clone()]));
    rows.into_iter().flat_map(|(row, _)| row).collect::<Vec<_>>().join(", ")
}

fn ranges(indices: &BTreeSet<usize>) -> String {
    let indices: Vec<usize> = indices.iter().copied().collect();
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
    fn a_family_is_one_row_unless_a_member_differs() {
        let row = |role: &str, outcome: &str| vec![role.to_owned(), outcome.to_owned()];
        let trainers =
            (1..=1000).map(|index| row(&format!("trainer[{index}]"), if index == 7 { "failed" } else { "ok" }));
        let rows = [row("ps", "ok"), row("ps", "ok")].into_iter().chain(trainers).chain([row("trainer[2]", "ok")]);
        let expected =
            [(row("ps", "ok"), 2), (row("trainer[1..6,8..1000]", "ok"), 1000), (row("trainer[7]", "failed"), 1)];
        assert_eq!(fold_rows(rows), expected);
        assert_eq!(fold_names(&["w[2]", "ps", "w[1]", "w[4]", "x[y]"].map(str::to_owned)), "w[1..2,4], ps, x[y]");
    }
}
