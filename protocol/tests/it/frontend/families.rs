//! Compilation of families, runtime-taken branches and on-demand roles.

use std::collections::BTreeMap;

use rekindle_protocol::CheckOptions;
use rekindle_protocol::code::Code;
use rekindle_protocol::image::Direction;
use rekindle_protocol::network::{CRASH, Network, Participant, Trigger};
use rekindle_protocol::program::DeclaredSize;

use super::exploration::explore;
use super::load;

const TRAIN: &str = "global protocol Train(role ps, role trainer[N]) {
  rec Step {
    choice at ps { weights(Tensor) from ps to trainer[*]; grad(Tensor) from trainer[*] to ps; continue Step; }
    or { stop() from ps to trainer[*]; }
  }
}";

const SCORE: &str = "global protocol Score(role reader, role worker[K], role writer) {
  par i in worker {
    rec Next {
      choice at reader {
        item(Item) from reader to worker[i];
        choice at worker[i] { row(Row) from worker[i] to writer; ready() from worker[i] to reader; continue Next; }
        or on failure 3     { failed(Error) from worker[i] to writer; ready() from worker[i] to reader; continue Next; }
      } or { stop() from reader to worker[i]; stop() from worker[i] to writer; }
    }
  }
}";

fn sizes(sizes: &[(&str, u16)]) -> BTreeMap<String, u16> {
    sizes.iter().map(|(name, size)| ((*name).to_owned(), *size)).collect()
}

fn network(text: &str, given: &[(&str, u16)]) -> Network {
    let program = load(text).unwrap_or_else(|report| panic!("{report}"));
    program.compile_network(None, &sizes(given)).unwrap_or_else(|report| panic!("{report}"))
}

fn refusals(text: &str, given: &[(&str, u16)]) -> Vec<Code> {
    let report = load(text).and_then(|program| program.compile_network(None, &sizes(given))).err().unwrap_or_default();
    report.diagnostics.iter().map(|finding| finding.code).collect()
}

fn role<'a>(network: &'a Network, name: &str) -> &'a Participant {
    &network.roles[network.role(name).unwrap().index()]
}

#[test]
fn common_shapes_are_valid_and_run_to_their_end() {
    let shapes = [
        TRAIN,
        SCORE,
        "protocol P(role W[N]) { foreach i in 1..N-1 { token() from W[i] to W[i+1]; } }",
        "protocol P(role W[N]) { rec R { par i in W { halo() from W[i] to W[i%N+1]; } continue R; } }",
        "protocol P(role A, role W[N]) { rec R { ask() from A to W[*]; vote() from N/2+1 of W[*] to A; continue R; } }",
        "protocol P(role A, role M[N], role R[K]) { a() from A to M[*]; b() from M[*] to R[*]; c() from R[*] to A; }",
        "protocol P(role M[N], role R[K]) { par i in M { par j in R { part() from M[i] to R[j]; } } }",
        "protocol P(role A, role W[N]) { do Q(W[1], W[2..N]); a() from W[1] to A; }
         aux protocol Q(role L, role F[K]) { a() from L to F[*]; b() from F[*] to L; }",
        "protocol P(role A, role W[N], role B) { rec R { choice at A {
           par i in W { job() from A to W[i]; row() from W[i] to B; } continue R;
         } or { stop() from A to W[*]; end() from W[*] to B; } } }",
        "protocol P(role A, role W[N] on demand, role B on demand) {
           par i in W { rec R { job() from A to W[i]; row() from W[i] to B; ok() from W[i] to A; continue R; } } }",
        "protocol P(role A, role B, role M on demand) { rec R { choice at A {
           big() from A to B; ask() from B to M; yes() from M to B; ok() from B to A; continue R;
         } or { small() from A to B; continue R; } or { stop() from A to B; } } }",
        "protocol P(reliable role A, role W[N]) { par i in W {
           job() from A to W[i]; choice at W[i] { done() from W[i] to A; } or { crash() from W[i] to A; } } }",
    ];
    for text in shapes {
        let program = load(text).unwrap_or_else(|report| panic!("{report}"));
        let report = program.check(CheckOptions { fair: true, complete: false });
        assert!(!report.has_errors(), "{report}");
        let two: BTreeMap<_, _> = program.families(None).into_iter().map(|family| (family.name, 2)).collect();
        let network = program.compile_network(None, &two).unwrap_or_else(|report| panic!("{report}"));
        assert_eq!(explore(&network), Ok(()), "{text}");
    }
}

#[test]
fn a_thousand_members_take_a_constant_number_of_nodes_each() {
    for (text, family) in [(TRAIN, "trainer"), (SCORE, "K")] {
        let network = network(text, &[(family, 1_000)]);
        assert_eq!(network.families[0].members.len(), 1_000);
        assert!(network.roles.iter().map(|role| role.nodes.len()).sum::<usize>() < 15_000);
    }
}

#[test]
fn a_foreach_over_a_thousand_members_is_checked_with_three() {
    // At full size, the search over the members' choices would exceed its bound.
    let text = "protocol P(role A, role W[N]) { foreach i in W {
        ask() from A to W[i]; choice at W[i] { yes() from W[i] to A; } or { no() from W[i] to A; } } }";
    assert_eq!(role(&network(text, &[("W", 1_000)]), "A").nodes.len(), 2_001);
}

#[test]
fn a_foreach_that_shares_a_channel_is_checked_at_full_size() {
    // `B` tells the branches apart by counting, which fails only with four members.
    let text = "protocol P(role A, role B, role W[N]) { choice at A {
        foreach i in W { a() from A to W[i]; m() from A to B; } x() from A to B; y() from B to A;
      } or { b() from A to W[*]; do Four(A, B); x() from A to B; z() from B to A; } }
      aux protocol Four(role A, role B) { m() from A to B; m() from A to B; m() from A to B; m() from A to B; }";
    assert_eq!(refusals(text, &[("W", 3)]), []);
    assert_ne!(refusals(text, &[("W", 4)]), []);
}

#[test]
fn a_multicast_and_a_gather_are_forks() {
    let network = network(TRAIN, &[("trainer", 8)]);
    let ps = role(&network, "ps");
    let head = ps.node(ps.initial);
    assert_eq!(head.forks.iter().map(|fork| fork.lanes.len()).collect::<Vec<_>>(), [8, 8]);
    assert_eq!(ps.node(head.forks[0].join).forks[0].join, ps.initial);
    assert!(network.roles.iter().all(|role| role.loops == BTreeMap::from([("Step".to_owned(), role.initial)])));
    assert_eq!(role(&network, "trainer[8]").nodes.len(), 3);
}

#[test]
fn a_pool_has_a_fallback_for_each_worker_and_a_head_where_every_lane_starts() {
    let network = network(SCORE, &[("worker", 5)]);
    let worker = role(&network, "worker[5]");
    let fallback = worker.nodes.iter().flat_map(|node| &node.fallbacks).next().unwrap();
    let sends: Vec<_> = fallback.sends.iter().map(|send| (network.role_name(send.peer), send.label.as_str())).collect();
    assert_eq!(sends, [("writer", "failed"), ("reader", "ready")]);
    assert_eq!((&fallback.trigger, fallback.to), (&Trigger::Failure { count: 3 }, worker.initial));
    assert!(network.roles.iter().all(|role| role.loops == BTreeMap::from([("Next".to_owned(), role.initial)])));
    assert_eq!(role(&network, "reader").pools(&network.families[0])[0].item, "item");
}

#[test]
fn triggers_keep_their_arguments() {
    let text = "protocol P(role A, role W[2]) { choice at A { a() from A to W[*]; }
        or after 1h30m { b() from A to W[*]; } or on signal skip { c() from A to W[*]; } }";
    let network = network(text, &[]);
    let first = &network.roles[0];
    let fallbacks: Vec<_> =
        first.node(first.initial).fallbacks.iter().map(|it| (it.trigger.clone(), it.sends.len())).collect();
    assert_eq!(fallbacks, [(Trigger::After { ms: 5_400_000 }, 2), (Trigger::Signal { name: "skip".to_owned() }, 2)]);
}

#[test]
fn a_crash_is_a_receive_of_the_peers_only() {
    let text = "protocol P(reliable role A, role B) { choice at B { m() from B to A; } or { crash() from B to A; } }";
    let network = network(text, &[]);
    let edges = |role: &Participant| -> Vec<_> {
        role.node(role.initial).edges.iter().map(|edge| (edge.action.direction, edge.action.label.clone())).collect()
    };
    assert!(edges(&network.roles[0]).contains(&(Direction::Receive, CRASH.to_owned())));
    assert_eq!(edges(&network.roles[1]), [(Direction::Send, "m".to_owned())]);
    assert_eq!(network.roles.iter().map(|role| role.may_crash).collect::<Vec<_>>(), [false, true]);
}

/// In index order this is safe. In any order, `r` from `W[2]` in the second branch would enter the gather of the first.
#[test]
fn a_gather_that_could_be_entered_by_mistake_is_taken_in_order() {
    let text = |quorum: &str| {
        format!(
            "protocol P(role A, role W[2], role B) {{ choice at A {{ a() from A to W[*]; r() from {quorum} W[*] to B; }}
             or {{ b() from A to W[*]; s() from W[1] to B; r() from W[2] to B; }} }}"
        )
    };
    let network = network(&text(""), &[]);
    assert!(role(&network, "B").nodes.iter().all(|node| node.forks.is_empty()));
    assert_eq!(explore(&network), Ok(()));
    assert_eq!(refusals(&text("1 of"), &[]), [Code::InconsistentChoice]);
}

#[test]
fn sizes_are_given_by_family_or_parameter_name() {
    let text =
        "protocol P(role A[N], role B[N], role C[2]) { par i in A { m() from A[i] to B[i]; } n() from C[1] to C[2]; }";
    for given in [&[("A", 4)][..], &[("N", 4)], &[("A", 4), ("B", 4), ("C", 2)]] {
        assert_eq!(network(text, given).sizes(), sizes(&[("A", 4), ("B", 4), ("C", 2)]));
    }
    for given in [&[][..], &[("A", 0)], &[("A", 4), ("B", 5)], &[("A", 4), ("C", 3)], &[("A", 4), ("D", 1)]] {
        assert_eq!(refusals(text, given), [Code::FamilySize], "{given:?}");
    }
    assert_eq!(refusals(text, &[("A", 600)]), [Code::TooLarge]);
    let declared: Vec<_> = load(text).unwrap().families(None).into_iter().map(|family| family.size).collect();
    assert_eq!(declared[1..], [DeclaredSize::Parameter("N".to_owned()), DeclaredSize::Fixed(2)]);
}

#[test]
fn without_a_size_the_smallest_that_fit_are_checked() {
    let program = load("protocol P(role A, role W[N]) { m() from 3 of W[*] to A; }").unwrap();
    let checked: Vec<u16> =
        program.verdict(CheckOptions::default()).accepted[0].sizes.iter().map(|it| it["W"]).collect();
    assert_eq!(checked, [3, 4, 5, 6]);
}

#[test]
fn an_error_is_reported_once_for_all_members() {
    let text = "protocol P(role A, role W[N]) {
        foreach i in W { choice at A { a() from A to W[i]; } or { b() from W[i] to A; } } }";
    assert_eq!(refusals(text, &[("W", 50)]), [Code::NotEnabled]);
}

#[test]
fn the_new_keywords_are_still_names() {
    let text = "protocol P(role on, role demand, role of, role 2) {
        foreach() from on to demand; after from of to 2; par() from 2 to of; foreach from of to on; }";
    assert_eq!(load(text).unwrap().compile(None).unwrap().roles, ["on", "demand", "of", "2"]);
}

#[test]
fn an_image_orders_members_and_rejects_app_only_features() {
    let image = |text: &str, size| load(text).unwrap().with_sizes(sizes(&[size])).compile(None);
    assert_eq!(image(TRAIN, ("trainer", 2)).unwrap().roles, ["ps", "trainer[1]", "trainer[2]"]);
    let lanes = "protocol P(role A, role W[N]) { par i in W { a() from A to W[i]; b() from W[i] to A; } }";
    assert_eq!(image(lanes, ("W", 3)).unwrap().machines[0].states.len(), 27);
    assert!(load(SCORE).unwrap().with_sizes(sizes(&[("K", 2)])).compile_for_analysis(None).is_ok());
    for refused in [image(lanes, ("W", 64)), image(SCORE, ("K", 2))] {
        assert!(refused.unwrap_err().to_string().contains("hint: only an app"));
    }
}

#[test]
fn a_descending_range_gets_a_warning_and_an_empty_tail_does_not() {
    let warnings = |body: &str| {
        let program = load(&format!("global protocol P(role A, role W[N]) {{ go() from A to W[*]; {body} }}")).unwrap();
        program.verdict(CheckOptions::default()).report.diagnostics.iter().map(|it| it.code).collect::<Vec<_>>()
    };
    assert_eq!(warnings("foreach i in N..1 { t() from W[i] to A; }"), [Code::Index]);
    assert_eq!(warnings("foreach i in 1..N { foreach j in i+1..N { t() from W[i] to W[j]; } }"), []);
}

#[test]
fn pools_in_sequence_and_inside_a_loop_are_found_at_every_size() {
    let pool = |item: &str| {
        format!(
            "par i in W {{ rec R{item} {{ choice at r {{ end{item}() from r to W[i]; }}
             or {{ {item}(T) from r to W[i]; ready() from W[i] to r; continue R{item}; }} }} }}"
        )
    };
    let (map, reduce) = (pool("map"), pool("reduce"));
    let text = format!(
        "global protocol E(role r, role W[N]) {{ rec Epoch {{
           choice at r {{ begin() from r to W[*]; {map} {reduce} continue Epoch; }} or {{ stop() from r to W[*]; }}
         }} }}"
    );
    for size in 1..=3 {
        let network = network(&text, &[("W", size)]);
        let pools = role(&network, "r").pools(&network.families[0]).into_iter();
        let mut labels: Vec<_> = pools.map(|pool| format!("{} {}", pool.item, pool.stop)).collect();
        labels.sort();
        assert_eq!(labels, ["map endmap", "reduce endreduce"], "{size}");
    }
}

#[test]
fn members_ask_first_only_if_their_lanes_begin_with_a_request() {
    let choice =
        "choice at r { item(T) from r to W[i]; ready() from W[i] to r; continue N; } or { stop() from r to W[i]; }";
    let asking = "rec N { want() from W[i] to r; choice at r { item(T) from r to W[i]; continue N; } or { stop() from r to W[i]; } }";
    for (body, asks_first) in [
        (format!("loaded() from W[*] to r; par i in W {{ rec N {{ {choice} }} }}"), false),
        (format!("par i in W {{ ready() from W[i] to r; rec N {{ {choice} }} }}"), true),
        (format!("par i in W {{ {asking} }}"), true),
    ] {
        for size in 1..=2 {
            let network = network(&format!("global protocol P(role r, role W[N]) {{ {body} }}"), &[("W", size)]);
            assert_eq!(role(&network, "r").pools(&network.families[0])[0].asks_first, asks_first, "{size}: {body}");
        }
    }
}

#[test]
fn a_crash_branch_does_not_excuse_a_role_that_cannot_know_whether_to_send() {
    let text = "global protocol P(reliable role A, role B, reliable role W) {
      choice at A { b() from A to W; } or { b() from A to W; b() from W to B; }
      a() from A to B;
      choice at B { a() from B to W; } or { crash() from B to W; }
    }";
    assert_eq!(refusals(text, &[]), [Code::Deadlock]);
}
