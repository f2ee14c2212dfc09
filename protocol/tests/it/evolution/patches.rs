//! Patches as parameters of a protocol.

use rekindle_protocol::CheckOptions;
use rekindle_protocol::codegen::typescript;
use rekindle_protocol::diagnostics::Severity;
use rekindle_protocol::network::{Network, Participant};

use super::{REVIEW, VETTING, network, program, sizes, with_legal};
use crate::frontend::load;

const FAIR: CheckOptions = CheckOptions { fair: true, complete: true };

fn patched_review() -> String {
    with_legal(&format!("patch legal {{ {VETTING} }}"))
}

#[test]
fn a_patch_selects_one_of_two_protocols() {
    let (on, off) = (network(&patched_review(), &[]), network(&patched_review(), &["legal", "unknown"]));
    assert_eq!(on.roles, network(&with_legal(VETTING), &[]).roles);
    assert_eq!(off.roles, network(REVIEW, &[]).roles);
    assert_eq!(Vec::from_iter(on.patches), [("legal".to_owned(), true)]);
    assert_eq!(Vec::from_iter(off.patches_off()), ["legal"]);
}

#[test]
fn a_role_exists_only_in_the_blocks_that_are_taken() {
    let text = "aux global protocol Audit(role a, role w[M]) { patch p { log() from a to w[*]; } }
        global protocol P(role a, role old, role b, role w[N]) {
            x() from a to b;
            patch p { y() from a to b; } else { y() from a to old; }
            do Audit(a, w[*]);
        }";
    assert_eq!(network(text, &[]).declared(), ["a", "b", "w"]);
    assert_eq!(network(text, &["p"]).declared(), ["a", "old", "b"]);
    assert_eq!(program(text).patches(None), ["p"]);
    assert_eq!(program(text).verdict(FAIR).report.to_string(), "");
}

#[test]
fn a_patch_adds_a_branch_without_a_warning() {
    let text = "global protocol P(role a, role b) {
        choice at a { x() from a to b; } or after 1h { patch late { y() from a to b; } } }";
    assert_eq!(network(text, &[]).roles[0].nodes[0].fallbacks.len(), 1);
    assert_eq!(network(text, &["late"]).roles[0].nodes[0].edges.len(), 1);
    assert_eq!(program(text).verdict(FAIR).report.to_string(), "");
    assert!(program(text).outline(None, &sizes(&program(text))).is_ok());
}

#[test]
fn a_whole_protocol_may_be_a_patch() {
    let text = "global protocol P(role a, role b) { patch p { x() from a to b; } }";
    assert!(network(text, &["p"]).roles.iter().all(Participant::is_retired));
}

#[test]
fn patch_and_else_stay_labels() {
    let text = "global protocol patch(role patch, role b) {
        patch() from patch to b; patch from patch to b;
        patch from { patch(T) from patch to b; } else() from b to patch;
        patch calls { } else { else from b to patch; } }";
    assert_eq!(program(text).patches(None), ["from", "calls"]);
    assert_eq!(network(text, &[]).roles[1].nodes.len(), 5);
    let nameless = load("global protocol P(role a, role b) { patch { x() from a to b; } else { } }").unwrap_err();
    assert_eq!(nameless.diagnostics.len(), 1);
    assert!(nameless.to_string().contains("expected the name of the patch"), "{nameless}");
}

#[test]
fn the_oldest_combination_must_be_valid_and_others_get_a_note() {
    let text = |first: &str, second: &str| {
        format!(
            "global protocol P(role a, role b, role c) {{ choice at a {{ x() from a to b; patch {first} {{ x() from a to c; }} }}
            or {{ y() from a to b; {second} }} }}"
        )
    };
    let broken = program(&text("one", "y() from a to c;"));
    assert!(broken.compile_network(None, &sizes(&broken)).is_ok());
    for report in [broken.check(FAIR), broken.compile_releases(None, &sizes(&broken)).unwrap_err()] {
        assert!(report.has_errors() && report.to_string().contains("(with patch `one` off)"), "{report}");
    }
    let paired = program(&text("one", "patch two { y() from a to c; }"));
    let releases = paired.compile_releases(None, &sizes(&paired)).unwrap();
    assert_eq!(releases.older.iter().map(|it| it.patches_off().len()).collect::<Vec<_>>(), [2]);
    assert_eq!((releases.notes.count(Severity::Note), releases.notes.has_errors()), (2, false));
    assert_eq!(paired.verdict(FAIR).report.count(Severity::Note), 2);
}

#[test]
fn answers_survive_both_encodings_and_change_no_other_network() {
    let (plain, off) = (network(REVIEW, &[]), network(&patched_review(), &["legal"]));
    assert_eq!(postcard::to_vec(&plain), postcard::to_vec(&(&plain.name, &plain.roles, &plain.families)));
    assert!(serde_json::to_value(&plain).unwrap().get("patches").is_none());
    for own in [plain, off, network(&patched_review(), &[])] {
        assert_eq!(postcard::from_bytes::<Network>(&postcard::to_vec(&own).unwrap()).unwrap(), own);
        assert_eq!(serde_json::from_value::<Network>(serde_json::to_value(&own).unwrap()).unwrap(), own);
    }
}

#[test]
fn a_picture_shows_both_blocks() {
    let text =
        "global protocol P(role a, role b) { patch p { x() from a to b; } else { y() from a to b; } patch q { } }";
    let graph = program(text).graph(None).unwrap();
    let expected = "P: a, b\n\n     ╭ patch p\n   1 │ a → b  x()\n     ├ else\n   2 │ a → b  y()\n     ╰\n     ╭ patch q\n     ╰\n";
    assert_eq!(graph.to_text(), expected);
    assert_eq!(serde_json::to_value(&graph).unwrap()["steps"][0]["kind"], "patch");
    assert!(graph.to_svg().contains(">patch</tspan> p<") && graph.to_dot().contains("label=\"else\""));
}

/// The edges of a role's outline, one state per line.
fn outline(text: &str, role: &str) -> Vec<String> {
    let program = program(text);
    let outline = program.outline(None, &sizes(&program)).unwrap_or_else(|report| panic!("{report}"));
    let nodes = outline.roles[outline.role(role).unwrap().index()].nodes.iter();
    let line = |node: &rekindle_protocol::network::Node| match node.patch() {
        Some((name, on, off)) => format!("{name}? {} {}", on.0, off.0),
        None => {
            node.edges.iter().map(|edge| format!("{} {}", edge.action.label, edge.to.0)).collect::<Vec<_>>().join(", ")
        }
    };
    nodes.map(line).collect()
}

#[test]
fn both_blocks_of_an_outline_lead_to_one_state() {
    let text = "global protocol P(role a, role b, role c) { rec L {
        patch p { x() from a to c; } y() from a to b; patch p { z() from a to b; } continue L; } }";
    assert_eq!(outline(text, "a"), ["p? 2 1", "y 3", "x 1", "p? 4 0", "z 0"]);
    // It exists only with the patch.
    assert_eq!(outline(text, "c"), ["x 0"]);
    assert_eq!(outline(&patched_review(), "billing"), ["charge 1", "paid 2", "keep 3, refund 3", ""]);
}

#[test]
fn an_outline_tests_a_patch_before_the_choice_that_it_changes() {
    let text =
        "global protocol P(role a, role b) { choice at a { x() from a to b; } or { patch p { y() from a to b; } } }";
    for role in ["a", "b"] {
        assert_eq!(outline(text, role), ["p? 2 1", "x 3", "x 3, y 3", ""]);
    }
    let module = typescript::module(&program(text).outline(None, &sizes(&program(text))).unwrap(), "p.scr", None);
    assert!(module.contains("patched(): typed.Patched<ASendXOrY, ASendX>"), "{module}");
}
