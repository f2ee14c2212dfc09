//! The `protocol!` macro. Use it through `rekindle-sdk`.
//!
//! The macro parses its `arguments`, checks the `source`, reduces each role to a `machine` that holds at every size of the
//! families, gives its states `names`, and `emit`s them as types.

mod arguments;
mod emit;
mod machine;
mod names;
mod payloads;
mod source;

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
