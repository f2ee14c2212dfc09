//! Implements `Client::set_limit`, which overrides the rate and concurrency limits that an app declares.

use super::routing::Attempts;
use super::{Client, v1};
use crate::error::Error;
use crate::limit::Limit;
use crate::payload::milliseconds;

impl Client {
    /// Overrides the values that [`App::limit`](crate::App::limit) declares, for one key or for all. `Limit::default()` removes the override.
    ///
    /// It replaces the earlier override of that key. An omitted value comes from the override of all keys, or else from the declaration.
    /// The change applies to waiting steps at once, and grants no new burst. The override outlasts releases and erasures.
    ///
    /// # Errors
    /// `Invalid` if the app declares no such limit, the key is empty, or a value is 0.
    pub async fn set_limit(&self, app: &str, name: &str, key: Option<&str>, values: Limit) -> Result<(), Error> {
        let request = v1::SetLimitRequest {
            app: app.to_owned(),
            name: name.to_owned(),
            key: key.map(str::to_owned),
            rate: values.rate.map(|(count, period)| format!("{count}/{}ms", milliseconds(period))),
            concurrent: values.concurrent,
            burst: values.burst,
        };
        Attempts::new(&self.router).call(&request, |mut api, it| async move { api.set_limit(it).await }).await.map(drop)
    }
}
