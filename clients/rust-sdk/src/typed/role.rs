//! Declares typed functions as the roles of an app.

use super::channel::End;
use super::entry::{Entrance, Launch};
use crate::app::App;
use crate::context::Context;
use crate::error::{Error, Result};
use crate::payload::{Decode, Encode};
use crate::role::RoleSettings;

/// A function that can be a typed role: `async fn(Context, Start) -> Result<End<T>>`, optionally with the session's input as a third
/// parameter. Its errors and panics have the same effects as those of a [`RoleFn`](crate::RoleFn).
#[diagnostic::on_unimplemented(
    message = "this function is not a typed role",
    note = "expected `async fn(Context, Start) -> Result<End<T>>` or `async fn(Context, Start, Input) -> Result<End<T>>`",
    note = "`Entry<Saved>` may replace `Start`; the future must be `Send`, and `Saved`, `Input` and `T` must be serde types"
)]
pub trait TypedRoleFn<Arguments> {
    #[doc(hidden)]
    fn declare(self, app: App, settings: RoleSettings) -> App;
}

impl<F, Fut, E, T> TypedRoleFn<(E,)> for F
where
    F: Fn(Context, E) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<End<T>>> + Send + 'static,
    E: Entrance,
    T: Encode + 'static,
{
    fn declare(self, app: App, settings: RoleSettings) -> App {
        let role = move |context: Context| finish(E::enter(Launch(context.clone())).map(|entry| self(context, entry)));
        app.role_with(E::ROLE, role, settings)
    }
}

impl<F, Fut, E, I, T> TypedRoleFn<(E, I)> for F
where
    F: Fn(Context, E, I) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<End<T>>> + Send + 'static,
    E: Entrance,
    I: Decode,
    T: Encode + 'static,
{
    fn declare(self, app: App, settings: RoleSettings) -> App {
        let role = move |context: Context, input: I| {
            finish(E::enter(Launch(context.clone())).map(|entry| self(context, entry, input)))
        };
        app.role_with(E::ROLE, role, settings)
    }
}

async fn finish<T>(role: Result<impl Future<Output = Result<End<T>>>, Error>) -> Result<T> {
    Ok(role?.await?.0)
}

impl App {
    /// Declares the code of a [typed](crate::protocol) role or family, which the function's second parameter names. The first
    /// declared role returns the session's result.
    pub fn play<Arguments>(self, function: impl TypedRoleFn<Arguments>) -> Self {
        self.play_with(function, RoleSettings::default())
    }

    /// Declares the code of a typed role, with settings.
    pub fn play_with<Arguments>(self, function: impl TypedRoleFn<Arguments>, settings: RoleSettings) -> Self {
        function.declare(self, settings)
    }
}
