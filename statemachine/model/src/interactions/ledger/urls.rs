//! Finds the callback and link URLs that need an operator's decision during `session repair`, because the step that sent them out has
//! changed, and tracks them until the repair ends.

use rekindle_protocol::image::RoleId;

use super::{Class, Kind, Url, UrlState};
use crate::interactions::effects::{Call, Consent};
use crate::interactions::inbox::callback_names_in;
use crate::rollback::Rollbacks;

impl Call {
    /// Whether its worker has found the token of this callback in the request, or its displayed arguments have it.
    pub(crate) fn hands_out(&self, name: &str) -> bool {
        self.callbacks.iter().any(|it| it == name) || callback_names_in(self.shown.as_bytes()).any(|it| it == name)
    }

    /// Whether its worker has searched the request for the tokens of the role's open callbacks.
    fn lists_own_callbacks(&self) -> bool {
        self.kind() == Kind::Step && (self.signature.is_some() || self.request.is_some()) && !self.is_opaque()
    }

    fn shows_all_arguments(&self) -> bool {
        self.shown.len() > "()".len() && !self.shown.contains('…') && !self.shown.contains("...")
    }
}

impl Rollbacks {
    /// Whether a URL keeps the repair open.
    pub fn has_undecided_url(&self) -> bool {
        let mut urls = self.answers.iter().flat_map(|it| it.urls.values());
        urls.any(|it| matches!(it.state, UrlState::Changed | UrlState::Withdrawn))
    }

    /// Whether the session's pause is a repair's, about an effect that cannot be undone or about a URL.
    pub fn asks_about_answers(&self) -> bool {
        let mut asked = self.leftovers().filter(|(.., it)| it.open_repair().is_some() && it.consent == Consent::Asked);
        self.answers.as_ref().is_some_and(|answers| {
            asked.any(|(.., it)| it.class() == Class::Irreversible)
                || answers.urls.values().any(|it| it.state == UrlState::Changed)
        })
    }

    /// The URLs that the roles use again, and that need a decision if the unclaimed effects are given up now. A step that runs
    /// again with equal arguments counts too, because it may read what it asks.
    pub fn changed_urls(&self) -> Vec<String> {
        let is_changed = |(name, url): &(&String, &Url)| match url.state {
            UrlState::Changed | UrlState::Withdrawn => true,
            UrlState::Unchanged => !self.has_callback_leftover(name) && self.is_in_unclaimed_effect(name, url),
            UrlState::Kept => false,
        };
        self.answers.iter().flat_map(|it| &it.urls).filter(is_changed).map(|(name, _)| name.clone()).collect()
    }

    /// A worker reports only the tokens that it knows of, which may exclude links and those of other roles. Unless it has reported this
    /// one, or would have, every later effect whose arguments do not rule that out counts as handing it out.
    fn is_in_unclaimed_effect(&self, name: &str, url: &Url) -> bool {
        let all = || self.calls().chain(self.leftovers().map(|(.., it)| &it.call));
        let is_reported = all().any(|call| call.callbacks.iter().any(|it| it == name));
        let is_untraced = url.is_link && url.is_past && !all().any(|call| call.hands_out(name));
        let may_hand_out = |role: RoleId, call: &Call| {
            let is_later = role != url.role || call.position >= url.position;
            let is_searched = role == url.role && !url.is_link && call.lists_own_callbacks();
            url.is_open && is_later && !is_reported && !is_searched && (is_untraced || !call.shows_all_arguments())
        };
        let mut unclaimed = self.leftovers().filter(|(.., it)| it.open_repair().is_some() && it.class().is_effect());
        unclaimed.any(|(role, _, it)| it.call.hands_out(name) || may_hand_out(role, &it.call))
    }

    pub fn has_callback_leftover(&self, name: &str) -> bool {
        self.leftovers().any(|(.., it)| it.call.kind() == Kind::Callback && it.call.name == name)
    }

    /// Whether a callback stays open past the end of the repair, until its role makes it again.
    pub(super) fn keeps_url(&self, name: &str) -> bool {
        let url = self.answers.as_ref().and_then(|it| it.urls.get(name));
        url.is_some_and(|it| it.state == UrlState::Kept && !it.is_link)
    }

    pub(super) fn note_changed_urls(&mut self, names: &[String]) {
        for (_, url) in self.answers.iter_mut().flat_map(|it| &mut it.urls).filter(|(name, _)| names.contains(name)) {
            url.state = UrlState::Changed;
        }
    }

    /// Deletes the record once the repair has ended, and no kept URL waits for its role.
    pub(super) fn drop_finished_answers(&mut self) {
        let is_awaited = |name: &String| self.keeps_url(name) && self.has_callback_leftover(name);
        if self.answers.as_ref().is_some_and(|it| !self.is_repairing() && !it.urls.keys().any(is_awaited)) {
            self.answers = None;
        }
    }
}
