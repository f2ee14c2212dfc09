//! The edits that the checker writes.

use super::{REVIEW, VETTING, network, program, sizes, with_legal};

fn suggestion(old: &str, new: &str) -> Option<String> {
    program(new).suggest_patch(&network(old, &[]), None)
}

#[test]
fn the_patch_for_a_new_role_is_named_after_it() {
    let expected = "// protocol.scr, instead of lines 11 to 12\npatch legal {\n  vet(Draft) from lead to legal;\n  \
                    cleared(Verdict) from legal to lead;\n}";
    assert_eq!(suggestion(REVIEW, &with_legal(VETTING)).unwrap(), expected);
    assert_eq!(suggestion(REVIEW, REVIEW), None);
}

#[test]
fn replaced_messages_come_from_the_old_network() {
    let new = REVIEW.replace("verdict(Verdict)", "score(Score)").replace("  paid(Receipt) from billing to lead;\n", "");
    let expected = "// protocol.scr, at line 3\npatch no_paid {\n} else {\n  paid(Receipt) from billing to lead;\n}\n\
                    // protocol.scr, instead of line 6\npatch no_paid {\n  score(Score) from reviewer[*] to lead;\n} else {\n  \
                    verdict(Verdict) from reviewer[*] to lead;\n}";
    assert_eq!(suggestion(REVIEW, &new).unwrap(), expected);
}

const REJECTION: &str =
    " or {\n        reject() from approver to lead;\n        refund() from lead to billing;\n      }";

#[test]
fn a_removed_branch_returns_as_a_patch() {
    let expected = "// protocol.scr, at line 15\nor {\n  patch no_reject {\n  } else {\n    reject() from approver to lead;\n    \
                    refund() from lead to billing;\n  }\n}";
    assert_eq!(suggestion(REVIEW, &REVIEW.replace(REJECTION, "")).unwrap(), expected);
}

#[test]
fn a_removed_choice_returns_around_its_remaining_branch() {
    let text = |body: &str| {
        format!("global protocol P(role a, role b) {{\nask() from a to b;\n{body}\nend() from a to b;\n}}")
    };
    let old = text("choice at b { yes() from b to a; } or after 1h { late() from b to a; }");
    let expected = "// protocol.scr, at line 3\nchoice at b {\n// protocol.scr, at line 3\n} or after 1h {\n  patch no_late {\n  \
                    } else {\n    late() from b to a;\n  }\n}";
    assert_eq!(suggestion(&old, &text("yes() from b to a;")).unwrap(), expected);
}

#[test]
fn a_branch_that_only_continues_is_not_counted_as_removed() {
    let old = include_str!("../../../../examples/review/review.scr");
    let new = old.replace("} or after 3d {\n        expired() from approver to editor;\n      }", "}");
    let text = suggestion(old, &new).unwrap();
    assert!(
        text.ends_with("{\n  patch no_expired {\n  } else {\n    expired() from approver to editor;\n  }\n}"),
        "{text}"
    );
    assert_eq!(text.matches("patch").count(), 1, "{text}");
}

#[test]
fn no_patch_is_offered_unless_it_restores_the_old_protocol() {
    let old = "global protocol P(reliable role a, role b) { x() from a to b; choice at b { y() from b to a; } or { crash() from b to a; } }";
    assert_eq!(suggestion(old, "global protocol P(role a, role b) { x() from a to b; }"), None);
}

#[test]
fn a_dropped_role_stays_declared() {
    let text = suggestion(&with_legal(VETTING), REVIEW).unwrap();
    assert!(
        text.starts_with("// keep `role legal` among")
            && text.contains("else {\n  vet(Draft) from lead to legal;\n  cleared"),
        "{text}"
    );
}

#[test]
fn only_the_change_outside_a_new_patch_needs_one() {
    let new = with_legal(&format!("patch legal {{ {VETTING} }}\n      legal() from lead to billing;"));
    let text = suggestion(REVIEW, &new).unwrap();
    assert!(text.ends_with("patch legal2 {\n  legal() from lead to billing;\n}"), "{text}");
}

#[test]
fn the_fix_names_the_smallest_set_of_on_demand_roles() {
    let text = REVIEW.replace("stop() from lead to reviewer[*];", "").replace("keep() from lead to billing;", "");
    let broken = program(&text);
    let fix = broken.on_demand_fix(None, &sizes(&broken)).unwrap();
    assert_eq!(fix.roles, ["reviewer", "billing"]);
    assert_eq!(fix.text, text.replace("[N]", "[N] on demand").replace("role billing", "role billing on demand"));
    assert!(network(&fix.text, &[]).roles[1].on_demand);
    let report = fix.explain(broken.compile_network(None, &sizes(&broken)).unwrap_err());
    assert_eq!(report.diagnostics.len(), 1, "{report}");
    assert!(report.to_string().contains("`role reviewer[N] on demand`, `role billing on demand`"), "{report}");
}

#[test]
fn many_roles_get_a_set_from_which_none_can_be_left_out() {
    let roles: String = (0..9).map(|at| format!(", role r{at}")).collect();
    let tell =
        |label: &str, count: usize| (0..count).map(|at| format!("{label}() from a to r{at};")).collect::<String>();
    let broken = program(&format!(
        "global protocol P(role a{roles}) {{ choice at a {{ {} }} or {{ {} }} }}",
        tell("x", 9),
        tell("y", 7)
    ));
    assert_eq!(broken.on_demand_fix(None, &sizes(&broken)).unwrap().roles, ["r7", "r8"]);
}

#[test]
fn there_is_no_fix_for_a_valid_protocol_or_another_mistake() {
    let blind = "global protocol P(role a, role b, role c) { choice at a { x() from a to b; y() from c to a; } or { z() from a to b; } }";
    for text in [REVIEW, blind] {
        assert_eq!(program(text).on_demand_fix(None, &sizes(&program(text))), None);
    }
}
