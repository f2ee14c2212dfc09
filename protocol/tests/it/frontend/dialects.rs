//! Scribble dialects, and strict versus lenient checking.

use rekindle_protocol::CheckOptions;
use rekindle_protocol::check::Method;
use rekindle_protocol::code::Code;
use rekindle_protocol::diagnostics::{Report, Severity};
use rekindle_protocol::program::{Dialect, load_as};

use super::load;

fn said(dialect: Dialect, path: &str, text: &str) -> Report {
    match load_as(dialect, path, &[], &mut |wanted| (wanted == path).then(|| text.to_owned())) {
        Ok(program) => program.verdict(CheckOptions::default()).report,
        Err(report) => report,
    }
}

fn codes(report: &Report) -> Vec<(Severity, Code)> {
    report.diagnostics.iter().map(|finding| (finding.severity, finding.code)).collect()
}

#[test]
fn strict_mode_makes_name_warnings_errors_and_leaves_other_warnings() {
    let text = "module other; global protocol P(role A, role B) {
        order(Pizza) from A to B; order(Pizza) from A to B; choice at A { x() from A to B; } or { }
    }";
    let lenient = said(Dialect::Lenient, "p.scr", text);
    let warning = |code| (Severity::Warning, code);
    assert_eq!(
        codes(&lenient),
        [warning(Code::ModuleName), warning(Code::UnknownType), warning(Code::EmptyBranch)],
        "{lenient}"
    );
    assert!(!lenient.has_errors());
    assert!(lenient.clone().deny_warnings().has_errors());
    let strict = said(Dialect::Strict, "p.scr", text);
    let error = |code| (Severity::Error, code);
    let expected = [error(Code::ModuleName), error(Code::UnknownType), error(Code::UnknownType)];
    assert_eq!(codes(&strict), expected, "{strict}");
    let empty =
        said(Dialect::Strict, "p.scr", "global protocol P(role A, role B) { choice at A { x() from A to B; } or { } }");
    assert_eq!(codes(&empty), [warning(Code::EmptyBranch)], "{empty}");
}

#[test]
fn deny_warnings_does_not_turn_notes_into_errors() {
    let text = "global protocol P(role A, role B) { x() from A to B; @\"x\" @\"y\" }";
    let report = said(Dialect::Strict, "p.scr", text).deny_warnings();
    assert_eq!(codes(&report), [(Severity::Note, Code::AnnotationIgnored)], "{report}");
}

#[test]
fn a_module_that_is_imported_has_the_name_of_its_file() {
    let mut read = |path: &str| match path {
        "main.scr" => Some("module main; import lib; global protocol P(role A, role B) { do lib.Q(A, B); }".to_owned()),
        "lib.scr" => Some("module other; aux global protocol Q(role A, role B) { x() from A to B; }".to_owned()),
        _ => None,
    };
    let report = load_as(Dialect::Lenient, "main.scr", &[], &mut read).err().unwrap();
    assert_eq!(codes(&report), [(Severity::Error, Code::ModuleName)], "{report}");
}

#[test]
fn a_module_name_excludes_any_file_extension() {
    for path in ["p.scr", "a/p.nuscr", "p"] {
        let report = said(Dialect::Strict, path, "module p; global protocol P(role A, role B) { x() from A to B; }");
        assert!(report.diagnostics.is_empty(), "{path}\n{report}");
    }
}

#[test]
fn misdelivered_messages_are_the_only_finding_unless_strict() {
    let text = "global protocol P(role A, role B, role C) {
        choice at A { go() from A to B; x() from B to A; bye() from A to C; }
        or { go() from A to B; y() from B to A; bye() from A to C; }
    }";
    let lenient = said(Dialect::Lenient, "p.scr", text);
    assert!(lenient.diagnostics.iter().all(|finding| finding.code == Code::StuckMessage), "{lenient}");
    let strict = said(Dialect::Strict, "p.scr", text);
    assert!(strict.diagnostics.iter().any(|finding| finding.code == Code::UnfinishedRole), "{strict}");
}

#[test]
fn roles_are_exposed_under_their_public_names() {
    let text =
        "global protocol P(role Customer as C, role Shop') { pay() from C to Shop'; do Q(Shop' as Two, C as One); }
        aux global protocol Q(role One, role Two as T) { x() from T to One; }";
    let program = load(text).unwrap();
    assert_eq!(program.protocols().next().unwrap().roles, ["Customer", "Shop'"]);
    let image = program.compile(None).unwrap();
    assert_eq!(image.roles, ["Customer", "Shop'"]);
    let project = |role: &str| program.project(None, role).unwrap().to_text();
    assert_eq!(
        project("Customer"),
        "P at Customer\n0 [1] (start) (border)\n  Shop'!pay() -> 1\n1 [2] (border)\n  Shop'?x() -> 2\n2 [end] (border)\n"
    );
    assert_eq!(
        project("Shop'"),
        "P at Shop'\n0 [1] (start) (border)\n  Customer?pay() -> 1\n1 [2] (border)\n  Customer!x() -> 2\n2 [end] (border)\n"
    );
    assert_eq!(project("C"), project("Customer"));
    assert_eq!(program.graph(None).unwrap().to_text().lines().next().unwrap(), "P: Customer, Shop'");
}

/// Checks that a protocol is rejected with `code` by default, but passes the complete check and runs.
fn only_complete(code: Code, text: &str) {
    let program = load(text).unwrap_or_else(|report| panic!("{report}"));
    let report = program.check(CheckOptions::default());
    assert!(report.diagnostics.iter().all(|finding| finding.code == code), "{text}\n{report}");
    assert!(report.has_errors(), "{text}");
    let complete = program.verdict(CheckOptions { complete: true, fair: false });
    assert!(!complete.report.has_errors(), "{text}\n{}", complete.report);
    assert_eq!(complete.accepted[0].method, Method::Implementability);
    program.compile(None).unwrap_or_else(|report| panic!("{text}\n{report}"));
}

#[test]
fn the_complete_check_runs_if_no_peer_or_several_peers_announce_a_choice() {
    only_complete(
        Code::NotEnabled,
        "global protocol P(role A, role B, role S) {
            choice at A { x() from A to S; choice at B { go() from B to S; } or { no() from B to S; } }
            or { y() from A to S; choice at B { go() from B to S; } or { no() from B to S; } }
        }",
    );
    only_complete(
        Code::InconsistentChoice,
        "global protocol P(role A, role B, role C) {
            choice at A { x() from A to B; y() from A to C; z() from B to C; }
            or { v() from A to B; w() from B to C; u() from C to A; }
        }",
    );
    only_complete(
        Code::Unreachable,
        "global protocol P(role A, role B) {
            rec X { choice at A { more() from A to B; continue X; } or { stop() from A to B; } bye() from B to A; }
        }",
    );
}

#[test]
fn protocols_with_crashes_are_checked_on_the_merged_machines() {
    let text = "global protocol P(role A, reliable role B) {
        choice at A { m() from A to B; choice at A { x() from A to B; } or { crash from A to B; } }
        or { m() from A to B; choice at A { y() from A to B; } or { crash from A to B; } }
        or { crash from A to B; }
    }";
    let program = load(text).unwrap();
    let report = program.check(CheckOptions::default());
    assert!(report.diagnostics.iter().all(|finding| finding.code == Code::StuckMessage), "{report}");
    assert!(report.has_errors());
    let complete = program.check(CheckOptions { complete: true, fair: false });
    assert!(!complete.has_errors(), "{complete}");
}

#[test]
fn the_complete_check_rejects_uninformed_roles_and_unreachable_statements() {
    let refused = |code: Code, text: &str| {
        let report = load(text).unwrap().check(CheckOptions { complete: true, fair: true });
        assert!(report.diagnostics.iter().any(|finding| finding.code == code), "{text}\n{report}");
    };
    refused(
        Code::NotEnabled,
        "global protocol P(role A, role B, role C) {
            choice at A { x() from A to B; y() from C to B; z() from A to C; } or { v() from A to B; w() from A to C; }
        }",
    );
    refused(
        Code::Unreachable,
        "global protocol P(role A, role B) { rec X { a() from A to B; continue X; } b() from A to B; }",
    );
}

/// A message from one role may overtake an earlier one from another role, whatever lies between them.
#[test]
fn a_branch_whose_end_can_overtake_earlier_messages_is_rejected() {
    let with = |rest: &str| {
        let text = format!(
            "global protocol P(role A, role B, role C) {{ rec X {{ m() from A to C; x() from A to C;
            choice at A {{ again() from A to B; continue X; }} or {{ stop() from A to B; bye() from {rest} to C; }} }} }}"
        );
        codes(&said(Dialect::Lenient, "p.scr", &text))
    };
    assert_eq!(with("B"), [(Severity::Error, Code::OrphanMessage)]);
    assert_eq!(with("A"), []);
}

#[test]
fn modules_find_each_other_however_the_first_one_is_named() {
    let c = "module a.b.C; import a.b.D; global protocol P(role A, role B) { do a.b.D.Q(A, B); }";
    let d = "module a.b.D; import a.b.C; aux global protocol Q(role A, role B) { x() from A to B; }";
    for (path, other) in [
        ("C.scr", "../../a/b/D.scr"),
        ("./C.scr", "../../a/b/D.scr"),
        ("../b/C.scr", "../../a/b/D.scr"),
        ("./b/C.scr", "../a/b/D.scr"),
        ("/srv/a/b/C.scr", "/srv/a/b/D.scr"),
    ] {
        let mut read = |wanted: &str| match wanted {
            _ if wanted == path => Some(c.to_owned()),
            _ if wanted == other => Some(d.to_owned()),
            _ => None,
        };
        let read = load_as(Dialect::Lenient, path, &[], &mut read);
        let program = read.unwrap_or_else(|report| panic!("{path}: {report}"));
        assert_eq!(codes(&program.verdict(CheckOptions::default()).report), [], "{path}");
    }
}

#[test]
fn a_comment_ends_at_any_kind_of_line_ending() {
    let text = "module p;\r// a comment\rglobal protocol P(role A, role B) { m() from A to C; }";
    assert!(said(Dialect::Lenient, "p.scr", text).has_errors());
}

#[test]
fn a_construct_of_another_dialect_is_named_wherever_it_appears() {
    let body = "{ m() from A to B; }";
    let headers = [
        ("global protocol P(transient role A, role B)", "`transient`"),
        ("global protocol P(role A, role B transient)", "`transient`"),
        ("global protocol P(role A, new role B)", "dynamic participants"),
        ("global protocol P(robust role A, role B)", "role qualifiers"),
        ("global protocol P(role A, role B, n: int)", "values"),
        ("global protocol P<int N>(role A, role B)", "values"),
        ("global protocol P(role A, group B)", "`group`"),
        ("global timed protocol P(role A, role B)", "time"),
        ("aux local protocol P(role A, role B)", "local protocols"),
        ("protocol P at A(role A, role B)", "local protocols"),
        ("package a.b; global protocol P(role A, role B)", "`package`"),
        ("type Id = int; global protocol P(role A, role B)", "type aliases"),
        ("from a.b import C; global protocol P(role A, role B)", "import"),
    ];
    let statements = [
        ("m() from A to B transient;", "`transient`"),
        ("m() transient from A to B;", "`transient`"),
        ("do P(A, new B);", "dynamic participants"),
        ("do P(A, B)(n + 1);", "refinement"),
        ("parallel { m() from A to B; } and { n() from A to B; }", "`parallel`"),
        ("choice from A to B { m(): n() from B to A; }", "`choice from`"),
        ("choice at A within [0;5] { m() from A to B; }", "time"),
        ("while (n < 3) { m() from A to B; }", "`while`"),
        ("rec X(n: int) { m() from A to B; }", "refinement"),
        ("m(int) from A to B where x > 0;", "refinement"),
        ("[x > 0] m() from A to B;", "refinement"),
        ("m() from A to B @{x > 0};", "annotations"),
        ("m() from A, B to A;", "several senders"),
        ("m() to B;", "local protocols"),
        ("m() from A;", "local protocols"),
        ("connect A[1] to B;", "indexed roles"),
        ("disconnect A from B;", "`disconnect"),
        ("m() from A to B; end;", "`end`"),
    ];
    let headers = headers.map(|(header, name)| (format!("{header} {body}"), name));
    let statements = statements.map(|(text, name)| (format!("global protocol P(role A, role B) {{ {text} }}"), name));
    let mut unnamed = String::new();
    for (text, name) in headers.into_iter().chain(statements) {
        let report = said(Dialect::Lenient, "p.scr", &text);
        if codes(&report) != [(Severity::Error, Code::Unsupported)] || !report.diagnostics[0].message.contains(name) {
            unnamed.push_str(&format!("{text}\n{report}\n"));
        }
    }
    assert!(unnamed.is_empty(), "{unnamed}");
}

#[test]
fn spaces_copied_from_a_web_page_separate_words() {
    let text = "global\u{a0}protocol P(role A, role B) {\u{3000}m() from\u{200b} A to B; }";
    assert_eq!(codes(&said(Dialect::Strict, "p.scr", text)), []);
}
