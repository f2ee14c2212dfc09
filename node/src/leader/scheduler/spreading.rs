//! Distributes the seats of one session over agents. A seat is the unit of placement: a role, a family member, or a voting copy of either.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::revision::resources::Resources;
use rekindle_model::revision::roles::RoleSettings;
use rekindle_model::session::placement::{OVER_HOSTS, Seat};
use rekindle_protocol::image::RoleId;

/// An agent that may take seats.
#[derive(Clone)]
pub(crate) struct Target<'a> {
    pub(crate) name: String,
    pub(crate) labels: &'a BTreeSet<String>,
    /// The agent's free resources; `None` if it accepts every demand and matches every label.
    pub(crate) free: Option<Resources>,
    pub(crate) load: usize,
}

/// A seat, with the index of its target if it has one.
pub(crate) type Seating<'a> = (Seat, &'a RoleSettings, Option<usize>);

/// Whether an agent has a label. Besides those that it declares, it has `agent=NAME`.
pub(super) fn has_label(agent: &str, declared: &BTreeSet<String>, label: &str) -> bool {
    declared.contains(label) || label.strip_prefix("agent=") == Some(agent)
}

impl Target<'_> {
    fn fits(&self, role: &RoleSettings) -> bool {
        self.free.as_ref().is_none_or(|free| {
            role.labels.iter().all(|label| has_label(&self.name, self.labels, label))
                && role.resources.iter().all(|(name, count)| free.get(name) >= Some(count))
        })
    }

    fn spare(&self, role: &RoleSettings) -> u64 {
        let free = self.free.iter().flat_map(|free| role.resources.keys().filter_map(|name| free.get(name)));
        free.map(|count| u64::from(*count)).sum()
    }
}

/// The number of seats placed so far in each failure domain.
struct DomainCounts<'a> {
    /// The failure domain of each target, by target index.
    domains: Vec<usize>,
    of_role: BTreeMap<(usize, RoleId), usize>,
    of_family: BTreeMap<(usize, &'a str), usize>,
    all: Vec<usize>,
}

impl<'a> DomainCounts<'a> {
    /// Groups the targets into domains by their value of `label`. Agents without the label form one domain.
    fn new(targets: &[Target<'_>], label: &str) -> Self {
        let mut first = BTreeMap::new();
        let domain = |(at, target): (usize, &Target<'_>)| {
            let value = target.labels.iter().find_map(|it| it.strip_prefix(label)?.strip_prefix('='));
            if label == OVER_HOSTS { at } else { *first.entry(value.map(str::to_owned)).or_insert(at) }
        };
        let domains = targets.iter().enumerate().map(domain).collect();
        DomainCounts { domains, of_role: BTreeMap::new(), of_family: BTreeMap::new(), all: vec![0; targets.len()] }
    }

    fn add(&mut self, target: usize, seat: Seat, role: &'a RoleSettings) {
        let domain = self.domains[target];
        *self.of_role.entry((domain, seat.role)).or_default() += 1;
        *self.of_family.entry((domain, &role.name)).or_default() += 1;
        self.all[domain] += 1;
    }

    /// Counts the seats in the target's domain: voting copies of this role, members of its family, and all seats of the session.
    fn near(&self, target: usize, seat: Seat, role: &'a RoleSettings) -> [usize; 3] {
        let domain = self.domains[target];
        let (copies, members) = (self.of_role.get(&(domain, seat.role)), self.of_family.get(&(domain, &*role.name)));
        [copies.copied().unwrap_or(0), members.copied().unwrap_or(0), self.all[domain]]
    }
}

/// Assigns a target to each of the `open` seats that fits somewhere. `placed` are the session's other seats. If an open
/// seat already names a target, that one is preferred.
///
/// Seats are first spread evenly. That can fragment the free resources, so if some do not fit, tight packing is tried as well.
pub(crate) fn distribute<'a>(
    targets: &[Target<'_>],
    label: &str,
    placed: &[Seating<'a>],
    open: &[Seating<'a>],
) -> Vec<Seating<'a>> {
    let missing = |seats: &[Seating<'_>]| seats.iter().filter(|(_, _, target)| target.is_none()).count();
    let even = attempt(targets.to_vec(), label, placed, open.to_vec(), false);
    if missing(&even) == 0 {
        return even;
    }
    let tight = attempt(targets.to_vec(), label, placed, open.to_vec(), true);
    if missing(&tight) < missing(&even) { tight } else { even }
}

fn attempt<'a>(
    mut targets: Vec<Target<'_>>,
    label: &str,
    placed: &[Seating<'a>],
    mut open: Vec<Seating<'a>>,
    is_tight: bool,
) -> Vec<Seating<'a>> {
    let mut levels = [DomainCounts::new(&targets, label), DomainCounts::new(&targets, OVER_HOSTS)];
    for (seat, role, target) in placed.iter().filter_map(|(seat, role, target)| Some((*seat, *role, (*target)?))) {
        for level in &mut levels {
            level.add(target, seat, role);
        }
    }
    // The most constrained seats choose first.
    let amount = |role: &RoleSettings| role.resources.values().map(|count| u64::from(*count)).sum::<u64>();
    open.sort_by_key(|(_, role, wanted)| Reverse((wanted.is_some() && !is_tight, role.labels.len(), amount(role))));
    let mut full: Option<&str> = None;
    for (seat, role, chosen) in &mut open {
        let (seat, role, wanted) = (*seat, *role, chosen.take().filter(|_| !is_tight));
        if full == Some(&role.name) {
            continue;
        }
        let rank = |(at, target): &(usize, &Target<'_>)| {
            let [[copies, rest @ ..], on_agent] = levels.each_ref().map(|level| level.near(*at, seat, role));
            (
                wanted != Some(*at),
                is_tight.then(|| target.spare(role)),
                copies,
                on_agent[0],
                rest,
                on_agent,
                target.load,
            )
        };
        *chosen = targets.iter().enumerate().filter(|(_, target)| target.fits(role)).min_by_key(rank).map(|(at, _)| at);
        let Some(at) = *chosen else {
            full = Some(&role.name);
            continue;
        };
        for level in &mut levels {
            level.add(at, seat, role);
        }
        if let Some(free) = &mut targets[at].free {
            subtract(free, &role.resources);
        }
    }
    open.sort_by_key(|(seat, ..)| *seat);
    open
}

pub(crate) fn subtract(free: &mut Resources, demand: &Resources) {
    for (name, free) in free {
        *free = free.saturating_sub(demand.get(name).copied().unwrap_or(0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(text: &str) -> BTreeSet<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    fn role(name: &str, gpus: u32, required: &str) -> RoleSettings {
        let resources = (gpus > 0).then(|| ("gpu".to_owned(), gpus)).into_iter().collect();
        RoleSettings { name: name.to_owned(), resources, labels: labels(required), ..RoleSettings::default() }
    }

    /// Distributes seats, given as (role id, copy, settings), over agents, given as (GPUs, labels). Returns each seat's agent.
    fn chosen(agents: &[(u32, &str)], label: &str, seats: &[(u16, u16, &RoleSettings)]) -> Vec<Option<usize>> {
        let all: Vec<_> = agents.iter().map(|(_, text)| labels(text)).collect();
        let target = |((gpus, _), labels): (&(u32, &str), _)| Target {
            name: String::new(),
            labels,
            free: Some([("gpu".to_owned(), *gpus)].into()),
            load: 0,
        };
        let targets: Vec<_> = agents.iter().zip(&all).map(target).collect();
        let open: Vec<_> =
            seats.iter().map(|&(id, copy, role)| (Seat { role: RoleId(id), copy }, role, None)).collect();
        distribute(&targets, label, &[], &open).into_iter().map(|(_, _, target)| target).collect()
    }

    #[test]
    fn a_family_takes_the_resources_of_several_agents_and_no_more() {
        let trainer = role("trainer", 1, "");
        let seats: Vec<_> = (0..4).map(|id| (id, 0, &trainer)).collect();
        assert_eq!(chosen(&[(2, ""), (0, ""), (1, "")], "host", &seats), [Some(0), Some(2), Some(0), None]);
    }

    #[test]
    fn seats_are_packed_if_they_do_not_fit_evenly() {
        let (large, small) = (role("large", 3, ""), role("small", 2, ""));
        let seats = [(0, 0, &large), (1, 0, &small), (2, 0, &small)];
        assert_eq!(chosen(&[(4, ""), (3, "")], "host", &seats), [Some(1), Some(0), Some(0)]);
    }

    #[test]
    fn a_role_gets_an_agent_with_its_labels_before_others_take_it() {
        let (any, fast) = (role("any", 1, ""), role("fast", 1, "ssd"));
        assert_eq!(chosen(&[(1, "ssd"), (1, "")], "host", &[(0, 0, &any), (1, 0, &fast)]), [Some(1), Some(0)]);
        assert_eq!(chosen(&[(1, "")], "host", &[(0, 0, &fast)]), [None]);
    }

    #[test]
    fn a_seat_goes_to_the_agent_that_it_prefers_if_it_fits_there() {
        let (none, trainer) = (labels(""), role("trainer", 1, ""));
        let target = |gpus| Target {
            name: String::new(),
            labels: &none,
            free: Some([("gpu".to_owned(), gpus)].into()),
            load: 0,
        };
        let open = [0, 1, 2].map(|id| (Seat { role: RoleId(id), copy: 0 }, &trainer, Some(1)));
        let chosen = distribute(&[target(3), target(2)], "host", &[], &open);
        assert_eq!(chosen.into_iter().map(|(_, _, target)| target).collect::<Vec<_>>(), [Some(1), Some(1), Some(0)]);
    }

    #[test]
    fn copies_go_to_different_zones_and_then_to_different_agents() {
        let voter = role("voter", 0, "");
        let (agents, seats) = ([(0, "zone=a"), (0, "zone=a"), (0, "zone=b")], [0, 1, 2].map(|copy| (0, copy, &voter)));
        assert_eq!(chosen(&agents, "zone", &seats), [Some(0), Some(2), Some(1)]);
    }
}
