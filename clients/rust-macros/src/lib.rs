//! The macros of `rekindle-sdk`. Use them through that crate.
//!
//! `protocol!` parses its `arguments`, checks the `source`, reduces each role to a `machine` that holds at every size of the
//! families, gives its states `names`, and `emit`s them as types.

mod arguments;
mod attributes;
mod emit;
mod machine;
mod names;
mod payloads;
mod source;
mod text;

use proc_macro::TokenStream;

/// Checks a protocol file, and generates a module with a type for each state of each role.
///
/// ```text
/// rekindle_sdk::protocol!(mod checkout = "checkout.scr");
///
/// async fn bank(ctx: Context, start: checkout::bank::Start) -> Result<End> {
///     let (order, reply) = start.receive().await?;
///     Ok(reply.send_declined(checkout::Shop).await?)
/// }
///
/// checkout::app("checkout").play(shop).play(bank)
/// ```
///
/// The path is relative to `Cargo.toml`. A payload such as `Order` is the type of that name in the calling module. A protocol that
/// an app could not run is a compile error. `cargo doc --document-private-items` lists the generated states and their methods.
///
/// | option after the path | meaning |
/// |---|---|
/// | `global = Checkout` | selects a global protocol, if the file has several |
/// | `external = [manager]` | declares roles whose messages clients send |
/// | `roles = [shop]` | generates only these roles, so only their payloads need Rust types |
#[proc_macro]
pub fn protocol(input: TokenStream) -> TokenStream {
    let arguments = syn::parse_macro_input!(input as arguments::Arguments);
    match source::Source::compile(&arguments) {
        Ok(source) => emit::module(&arguments, &source).into(),
        Err(error) => error.into_compile_error().into(),
    }
}

/// Declares an `async fn` as a step. The function stays as it is, and gets a `StepDef` constant with its name in upper case.
///
/// A parameter of the type `&T` receives the value that `App::state` has shared. The other parameters are the step's input: `()`, one
/// value, or a tuple. The function returns a `Result` with any error that converts to `BoxError`, such as `anyhow::Error`.
///
/// | option | meaning |
/// |---|---|
/// | `name = "charge"` | the name in the journal. Default: that of the function |
/// | `compensate = refund` | undoes the step. It takes the step's parameters, with the recorded input, and then the result |
/// | `lookup = find` | returns the result of an interrupted step, or `Error::not_executed()`. It takes the step's parameters |
/// | `idempotent`, `readonly`, `hedge` | as the methods of `Step` |
/// | `retry = …`, `refusals = …`, `timeout = …`, `heartbeat_timeout = …`, `cancel_grace = …`, `limit = "name"` or a list of names, `varies = ["field"]` | as the methods of `Step` |
#[proc_macro_attribute]
pub fn step(options: TokenStream, function: TokenStream) -> TokenStream {
    attributes::expand(attributes::step::declare, options.into(), function.into()).into()
}

/// Lets a role or a workflow return `anyhow::Result`, or a `Result` with any other error that converts to `BoxError`.
///
/// The function then returns a `rekindle_sdk::Result`, in which the error keeps its type and its causes.
#[proc_macro_attribute]
pub fn role(options: TokenStream, function: TokenStream) -> TokenStream {
    attributes::expand(attributes::role::convert, options.into(), function.into()).into()
}
