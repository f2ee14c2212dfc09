//! Resolves the number of members of each role family: fixed in the source, given from outside, or chosen for a check.

use std::collections::{BTreeMap, HashMap};

use super::inline::MAX_ROLES;
use super::{FamilyInfo, Role, RoleInfo};
use crate::code::Code;
use crate::diagnostics::{Diagnostic, listed};
use crate::program::Program;
use crate::syntax::ast::{Ident, Protocol, RoleDeclaration, Size};
use crate::syntax::names::Name;

/// The sizes at which a protocol is expanded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sizing<'a> {
    /// The given sizes, by the name of a family or of a size parameter.
    pub(crate) given: &'a BTreeMap<String, u16>,
    /// The default for size parameters that are not given.
    pub(crate) otherwise: Option<u16>,
    /// An upper bound that overrides every family's size. Only for [symmetric](super::Global::symmetric) protocols.
    pub(crate) cap: Option<u16>,
}

/// Consecutive roles: one role, or the members of a family.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Members {
    pub(crate) first: Role,
    pub(crate) count: u16,
}

impl Members {
    pub(crate) fn roles(self) -> std::ops::Range<Role> {
        self.first..self.first + self.count
    }
}

/// The roles of a protocol with its families expanded in place.
#[derive(Default)]
pub(super) struct Roster {
    pub(super) roles: Vec<RoleInfo>,
    pub(super) reliable: Vec<bool>,
    pub(super) families: Vec<FamilyInfo>,
    /// Parallel to the declarations.
    pub(super) declared: Vec<Members>,
}

impl<'a> Sizing<'a> {
    pub(crate) fn exact(given: &'a BTreeMap<String, u16>) -> Self {
        Sizing { given, otherwise: None, cap: None }
    }

    /// A declaration that is marked in `absent` gets no members.
    pub(super) fn roster(self, program: &Program, protocol: &Protocol, absent: &[bool]) -> Result<Roster, Diagnostic> {
        let parameters = self.parameters(program, protocol)?;
        let mut roster = Roster::default();
        for (place, role) in protocol.roles.iter().enumerate() {
            if absent.get(place) == Some(&true) {
                roster.declared.push(Members::default());
                continue;
            }
            let size = self.size(program, role, &parameters)?;
            if size.unwrap_or(1) > MAX_ROLES - roster.roles.len() {
                let message = format!("the protocol has more than {MAX_ROLES} roles");
                let finding = Diagnostic::new(Code::TooLarge, role.name.span, message);
                return Err(match size {
                    Some(size) => finding
                        .label(format!("with {size} members here"))
                        .hint("use a smaller size, or split the work into several sessions"),
                    None => finding.label("one too many").hint("split the protocol into several sessions"),
                });
            }
            let narrow = |count: usize| u16::try_from(count).unwrap_or(u16::MAX);
            let count = narrow(size.unwrap_or(1)).min(self.cap.unwrap_or(u16::MAX));
            let members = Members { first: narrow(roster.roles.len()), count };
            let (name, public) = (program.names.text(role.name.name), program.names.text(role.public.name));
            for index in 1..=count {
                let named = |name: &str| if size.is_some() { format!("{name}[{index}]") } else { name.to_owned() };
                let (span, on_demand) = (role.name.span, role.on_demand.is_some());
                roster.roles.push(RoleInfo { name: named(name), public: named(public), span, on_demand });
                roster.reliable.push(role.reliable.is_some());
            }
            roster.families.extend(size.map(|_| FamilyInfo { name: public.to_owned(), members }));
            roster.declared.push(members);
        }
        Ok(roster)
    }

    /// The size of each family.
    pub(crate) fn by_family(self, program: &Program, protocol: &Protocol) -> Result<BTreeMap<String, u16>, Diagnostic> {
        let families = self.roster(program, protocol, &[])?.families;
        Ok(families.into_iter().map(|family| (family.name, family.members.count)).collect())
    }

    /// The value of each given size parameter, with the key under which it was given.
    fn parameters(self, program: &Program, protocol: &Protocol) -> Result<HashMap<Name, (&'a str, u16)>, Diagnostic> {
        let mut values = HashMap::new();
        for role in &protocol.roles {
            let Some(Size::Parameter(parameter)) = role.size else { continue };
            for name in [role.public, parameter] {
                let Some((key, &value)) = self.given.get_key_value(program.names.text(name.name)) else { continue };
                let (other, known) = *values.entry(parameter.name).or_insert((key.as_str(), value));
                if known != value {
                    let message = format!("the sizes {other}={known} and {key}={value} contradict each other");
                    let finding =
                        Diagnostic::new(Code::FamilySize, parameter.span, message).label("both set this size");
                    return Err(finding.hint("give one of them, or declare the families with different parameters"));
                }
            }
        }
        Ok(values)
    }

    /// The size of a family; `None` for a role that is not a family.
    fn size(
        self,
        program: &Program,
        role: &RoleDeclaration,
        parameters: &HashMap<Name, (&str, u16)>,
    ) -> Result<Option<usize>, Diagnostic> {
        let name = program.names.text(role.public.name);
        let refuse = |span, message: String, hint: String| Diagnostic::new(Code::FamilySize, span, message).hint(hint);
        let (size, span) = match role.size {
            None => return Ok(None),
            Some(Size::Fixed(size, span)) => {
                if let Some(given) = self.given.get(name).filter(|given| i64::from(**given) != size) {
                    let message = format!("`{name}` has the fixed size {size}, not {given}");
                    return Err(refuse(span, message, format!("declare `role {name}[N]` to choose the size later")));
                }
                (usize::try_from(size).unwrap_or(usize::MAX), span)
            }
            Some(Size::Parameter(Ident { name: parameter, span })) => {
                let size = parameters.get(&parameter).map(|(_, size)| *size).or(self.otherwise).ok_or_else(|| {
                    let hint = format!("pass `--size {name}=4`, or set `count` for the role");
                    refuse(span, format!("the size of `{name}` is not given"), hint)
                })?;
                (usize::from(size), span)
            }
        };
        if size == 0 {
            return Err(refuse(span, format!("`{name}` has size 0"), "give it at least one member".to_owned()));
        }
        Ok(Some(size))
    }

    /// Rejects a given size whose key names no family or size parameter of `protocols`.
    pub(crate) fn all_known(self, program: &Program, protocols: &[Protocol]) -> Result<(), Diagnostic> {
        let families = || protocols.iter().flat_map(|protocol| &protocol.roles).filter(|role| role.size.is_some());
        let is = |name: Ident, key: &str| program.names.text(name.name) == key;
        let known = |key: &str| {
            families().any(|role| is(role.public, key) || matches!(role.size, Some(Size::Parameter(it)) if is(it, key)))
        };
        let Some(key) = self.given.keys().find(|key| !known(key)) else { return Ok(()) };
        let names: Vec<&str> = families().map(|role| program.names.text(role.public.name)).collect();
        let hint = if names.is_empty() {
            "leave the size out, or declare a family: `role worker[N]`".to_owned()
        } else {
            format!("the families are {}", listed(names.into_iter()))
        };
        let span = protocols.first().map_or_default(|protocol| protocol.name.span);
        let message = format!("a size is given for `{}`, which is not a family", key.escape_debug());
        Err(Diagnostic::new(Code::FamilySize, span, message).hint(hint))
    }
}
