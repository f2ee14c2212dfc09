//! Suggests `role NAME external` for a protocol that is invalid in a service which has no code for that role.

use crate::diagnostics::{Report, Severity};
use crate::program::Program;

impl Program {
    /// Extends the hint of the first error. `declared` are the roles that the service knows, with code or as external.
    #[must_use]
    pub fn suggest_external(&self, protocol: Option<&str>, declared: &[String], mut report: Report) -> Report {
        let Ok(id) = self.choose(protocol) else { return report };
        let candidates = self.protocol(id).roles.iter().filter(|role| role.size.is_none() && !role.is_external);
        let names = candidates.map(|role| self.names.text(role.public.name).to_owned());
        let sizes = self.typical_sizes(protocol).into_iter().flatten().chain(self.sizes.clone()).collect();
        let repairs = |name: &String| {
            let mut program = self.clone();
            program.external_roles.push(name.clone());
            program.compile_network(protocol, &sizes).is_ok() && self.ensure_not_cancelled().is_ok()
        };
        let advice = |name: String| {
            format!("if clients send the messages of `{name}`, write `role {name} external` in the protocol")
        };
        let advice: Vec<String> = names.filter(|name| !declared.contains(name)).filter(repairs).map(advice).collect();
        if let Some(error) = report.diagnostics.iter_mut().find(|finding| finding.severity == Severity::Error)
            && !advice.is_empty()
        {
            error.hint = Some(advice.into_iter().chain(error.hint.take()).collect::<Vec<_>>().join("; otherwise "));
        }
        report
    }
}
