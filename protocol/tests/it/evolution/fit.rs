//! Cases of the fit check that the generator does not make: its wording, crashes, large families and broken input.

use rekindle_protocol::fit::{Checkpoint, Misfit, MisfitKind, Past, RolePast, Step, Stored, doubt_at_loop, fit};
use rekindle_protocol::image::{RoleId, StateId};
use rekindle_protocol::network::{Cursor, Network};

use super::{network, program};

const A: RoleId = RoleId(0);
const B: RoleId = RoleId(1);

fn check(old: &Network, new: &Network, roles: Vec<RolePast>) -> Result<(), Misfit> {
    fit(old, &new.renumbered(old), &Past { roles }).map(drop)
}

fn steps(steps: &[Step]) -> RolePast {
    RolePast { steps: steps.to_vec(), ..RolePast::default() }
}

fn saved(node: StateId, sent: &[(RoleId, u64)], received: &[(RoleId, u64)]) -> RolePast {
    let (sent, received) = (sent.iter().copied().collect(), received.iter().copied().collect());
    RolePast {
        checkpoint: Some(Checkpoint { cursor: Cursor::at(node), sent, received, down: false, hides_events: true }),
        ..RolePast::default()
    }
}

fn two_roles(body: &str) -> Network {
    network(&format!("global protocol P(role a, role b) {{ {body} }}"), &[])
}

#[test]
fn a_misfit_names_the_role_and_its_first_message() {
    let (old, new) = (two_roles("ask(Draft) from a to b;"), two_roles("vet() from a to b; ask(Draft) from a to b;"));
    assert_eq!(check(&old, &new, Vec::new()), Ok(()));
    assert_eq!(
        check(&old, &new, vec![steps(&[Step::Sent { to: B, edge: 0 }])]).unwrap_err().to_string(),
        "role `a` has sent `ask(Draft)` to `b`, where the new protocol expects it to send `vet()` to `b`"
    );
}

#[test]
fn a_buffered_signal_keeps_each_type_as_which_its_role_can_still_take_it() {
    let typed = |name: &str| two_roles(&format!("note({name}) from a to b; done() from a to b; note(T) from a to b;"));
    let signalled = RolePast { is_external: true, signals: vec!["note".to_owned()], ..RolePast::default() };
    assert_eq!(check(&typed("U"), &typed("T"), vec![signalled.clone()]).unwrap_err().kind, MisfitKind::Signal);

    let choice = |name: &str| {
        two_roles(&format!(
            "choice at a {{ yes() from a to b; note({name}) from a to b; }} or {{ no() from a to b; note(T) from a to b; }}"
        ))
    };
    let declined = RolePast { steps: vec![Step::Answered { label: "no".to_owned() }], ..signalled };
    assert_eq!(check(&choice("U"), &choice("T"), vec![declined]), Ok(()));
}

#[test]
fn checkpoints_a_round_apart_do_not_fit_a_loop_with_an_acknowledgement() {
    let old = two_roles("rec L { job() from a to b; continue L; }");
    let new = two_roles("rec L { job() from a to b; ack() from b to a; continue L; }");
    let head = StateId(0);
    assert_eq!(check(&old, &new, vec![saved(head, &[(B, 7)], &[]), saved(head, &[], &[(A, 7)])]), Ok(()));
    let stored = vec![Stored { from: A, index: 7, label: "job".to_owned() }];
    let behind = RolePast { stored, ..saved(head, &[], &[(A, 6)]) };
    assert_eq!(check(&old, &new, vec![saved(head, &[(B, 7)], &[]), behind]).unwrap_err().kind, MisfitKind::Unreachable);
}

#[test]
fn a_crashed_role_stays_down_only_where_that_is_handled() {
    let text = |extra: &str| {
        let body = "choice at b { x() from b to a; } or { crash() from b to a; }";
        network(
            &format!(
                "global protocol P(reliable role a, role b, reliable role c) {{ {body} y() from a to c; {extra} }}"
            ),
            &[],
        )
    };
    let mut down = saved(StateId(0), &[], &[]);
    down.checkpoint.as_mut().unwrap().down = true;
    let past = vec![steps(&[Step::Received { from: B }]), down];
    assert_eq!(check(&text(""), &text("z() from a to c;"), past.clone()), Ok(()));
    let reliable = network("global protocol P(role a, role b, role c) { x() from b to a; y() from a to c; }", &[]);
    assert_eq!(check(&text(""), &reliable, past).unwrap_err().kind, MisfitKind::Message);
}

#[test]
fn a_taken_branch_must_return_to_the_same_point() {
    let text = |before: &str, inside: &str| {
        two_roles(&format!(
            "{before} rec L {{ {inside} choice at a {{ x() from a to b; }} or after 1h {{ late() from a to b; continue L; }} }}"
        ))
    };
    let old = text("", "go() from a to b;");
    let past = vec![steps(&[Step::Sent { to: B, edge: 0 }, Step::Taken { branch: 0 }])];
    assert_eq!(check(&old, &old, past.clone()), Ok(()));
    assert!(check(&old, &text("go() from a to b;", ""), past).unwrap_err().text.contains("in a branch"));
}

#[test]
fn a_large_family_fits_after_its_first_round() {
    let compile = |extra: &str| {
        let text = format!(
            "global protocol P(role a, role w[N], role b) {{ hello() from a to w[*]; hi() from w[*] to a;
            rec L {{ choice at a {{ job() from a to w[*]; done() from w[*] to a; continue L; }}
            or {{ stop() from a to w[*]; end() from a to b; {extra} }} }} }}"
        );
        program(&text).compile_network(None, &[("w".to_owned(), 200)].into()).unwrap()
    };
    let (old, new) = (compile(""), compile("ack() from b to a;"));
    let all: Vec<(RoleId, u64)> = (1..=200).map(|member| (RoleId(member), 9)).collect();
    let past = old.roles.iter().map(|role| match role.name.as_str() {
        "a" => saved(role.loops["L"], &all, &all),
        "b" => RolePast::default(),
        _ => saved(role.loops["L"], &[(A, 9)], &[(A, 9)]),
    });
    assert_eq!(fit(&old, &new.renumbered(&old), &Past { roles: past.collect() }).map(|it| it.doubt), Ok(None));
}

fn stay(before: &str, inside: &str, after: &str) -> Network {
    two_roles(&format!(
        "hello() from a to b; {before}
        rec L {{ choice at a {{ use() from a to b; {inside} continue L; }} or {{ leave() from a to b; {after} }} }}"
    ))
}

#[test]
fn a_doubt_names_the_message_and_spares_a_checkpoint_before_the_first_round() {
    let doubt = |old: &Network, new: &Network, sent| {
        let head = |role: RoleId| old.roles[role.index()].loops["L"];
        let roles = vec![saved(head(A), &[(B, sent)], &[]), saved(head(B), &[], &[(A, sent)])];
        fit(old, &new.renumbered(old), &Past { roles }).unwrap().doubt
    };
    let (pay, charge) = ("pay() from a to b;", "charge() from a to b;");
    let (first, each, last) = (stay(pay, "", ""), stay("", pay, ""), stay("", "", pay));
    let twice = "role `a` could send `pay` to `b` more often than either protocol allows, because the change moves that \
                 message across a checkpoint";
    assert_eq!(doubt(&first, &last, 2).unwrap().to_string(), twice);
    assert_eq!(doubt_at_loop(&first, &last, "L").unwrap().to_string(), twice);
    assert_eq!(doubt(&last, &first, 1).unwrap().to_string(), twice.replace("more", "less"));
    assert!(doubt(&each, &last, 3).unwrap().is_miscount());
    assert!(!doubt(&each, &last, 1).unwrap().is_miscount());
    assert_eq!(
        doubt(&first, &stay("", "", charge), 2).unwrap().to_string(),
        "role `a` may have sent `pay()` to `b` before its checkpoint, where the new protocol expects it to send `use()` to \
         `b` or send `leave()` to `b`"
    );
    assert_eq!(doubt(&last, &stay("", "", charge), 2), None);
    assert_eq!(doubt_at_loop(&last, &stay("", "", charge), "L"), None);
}

#[test]
fn a_past_of_another_protocol_is_refused() {
    let (old, new) = (two_roles("x() from a to b;"), two_roles("x() from a to b; y() from a to b;"));
    let far = RoleId(9);
    for role in [
        steps(&[Step::Sent { to: far, edge: 0 }]),
        steps(&[Step::Received { from: far }]),
        steps(&[Step::Taken { branch: 3 }]),
    ] {
        assert_eq!(check(&old, &new, vec![role]).unwrap_err().kind, MisfitKind::Journal);
    }
    assert_eq!(
        check(&old, &new, vec![saved(StateId(1), &[(B, u64::MAX)], &[(far, 1)])]).unwrap_err().kind,
        MisfitKind::Journal
    );
}
