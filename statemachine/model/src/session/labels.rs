//! Changes a session's labels, and tracks those that it had at its start or has from its parent. Both apply from feature level 12 on.
//!
//! Roles read only the labels at the start. A later one would be missing when a role first passes a line, and present in its replay.

use std::collections::BTreeSet;

use super::Session;
use super::past::AnyPast;
use crate::limits;
use crate::session::label_origins::Labels;
use crate::session::provenance::is_reserved_label;

impl<P: AnyPast + ?Sized> Session<P> {
    /// Its present labels, without the cluster's own.
    pub fn user_labels(&self) -> Labels {
        let mut labels = self.labels.clone();
        labels.retain(|name, _| !is_reserved_label(name));
        labels
    }

    /// The labels that its roles read.
    pub fn start_labels(&self) -> Labels {
        let frozen = self.label_origins.as_ref().and_then(|origins| origins.at_start.clone());
        frozen.unwrap_or_else(|| self.user_labels())
    }

    /// The names of the labels that it has from its parent, or from the session that it continues.
    pub fn inherited_labels(&self) -> &BTreeSet<String> {
        static NONE: BTreeSet<String> = BTreeSet::new();
        self.label_origins.as_ref().map_or(&NONE, |origins| &origins.inherited)
    }

    pub fn mark_inherited(&mut self, names: BTreeSet<String>) {
        if !names.is_empty() {
            self.label_origins.get_or_insert_default().inherited = names;
        }
    }

    /// Sets a label for a role, or with `None` removes it. Returns the previous value.
    pub fn change_label(&mut self, name: String, value: Option<String>) -> Option<String> {
        if self.placement.rules().inheritance {
            let at_start = self.start_labels();
            let origins = self.label_origins.get_or_insert_default();
            origins.at_start = Some(at_start);
            origins.inherited.remove(&name);
        }
        match value {
            Some(value) => self.labels.insert(name, value),
            None => self.labels.remove(&name),
        }
    }

    /// Lets a fork or a restored session read what its original has read. It inherits the labels that it lacks, so an erasure finds it.
    pub fn adopt_start_labels(&mut self, original: &Labels) {
        let free = limits::LABELS.saturating_sub(self.user_labels().len());
        let missing = original.iter().filter(|(name, _)| !self.labels.contains_key(*name));
        let missing: Labels = missing.take(free).map(|(name, value)| (name.clone(), value.clone())).collect();
        self.mark_inherited(missing.keys().cloned().collect());
        self.labels.extend(missing);
        if self.user_labels() != *original {
            self.label_origins.get_or_insert_default().at_start = Some(original.clone());
        }
    }
}
