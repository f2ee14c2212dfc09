//! The limit on the number of revisions.

use std::sync::Arc;

use rekindle_model::command::Command;
use rekindle_model::limits::REVISIONS;
use rekindle_model::revision::RevisionSpec;

use super::cluster::{Cluster, spec};

#[test]
fn an_upload_that_is_kept_for_a_rollback_makes_room_for_another_app() {
    let first = spec(None, <_>::default());
    let mut cluster = Cluster::new(first.clone());
    let mut deploy = |app: usize, version: &str| {
        let spec = RevisionSpec { app: format!("shop-{app}"), version: version.to_owned(), ..first.clone() };
        cluster.apply(Command::Deploy(Arc::new(spec))).is_ok()
    };
    assert!(deploy(1, "old") && deploy(1, "new"));
    assert!((2..REVISIONS).all(|app| deploy(app, "only")));
    assert!(!deploy(REVISIONS, "only"), "no app loses its current version");
}
