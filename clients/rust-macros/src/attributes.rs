//! Holds the code that the attribute macros `#[role]` and `#[step]` share: it reads a function's signature and reports errors.

pub(crate) mod role;
pub(crate) mod step;

use proc_macro2::TokenStream;
use quote::{quote, quote_spanned};
use syn::spanned::Spanned;
use syn::{Error, FnArg, ItemFn, Result, ReturnType, Signature, Type};

/// After an error the function stays, so that its callers report no further errors.
pub(crate) fn expand(
    attribute: fn(TokenStream, &ItemFn) -> Result<TokenStream>,
    options: TokenStream,
    function: TokenStream,
) -> TokenStream {
    let expanded = syn::parse2(function.clone()).and_then(|function| attribute(options, &function));
    expanded.unwrap_or_else(|error| TokenStream::from_iter([error.into_compile_error(), function]))
}

fn parameter_types(signature: &Signature) -> Result<Vec<&Type>> {
    let types = signature.inputs.iter().map(|parameter| match parameter {
        FnArg::Typed(parameter) => Ok(&*parameter.ty),
        FnArg::Receiver(receiver) => Err(Error::new_spanned(receiver, "expected a function without `self`")),
    });
    types.collect()
}

/// The `T` of an `async fn` that returns a `Result<T, E>` under any name.
fn success_type(signature: &Signature) -> Result<TokenStream> {
    match &signature.output {
        ReturnType::Type(_, returned) if signature.asyncness.is_some() => {
            let fallible = quote!(::rekindle_sdk::__private::Fallible);
            Ok(quote_spanned!(returned.span()=> <#returned as #fallible>::Value))
        }
        _ => Err(Error::new_spanned(signature, "expected an `async fn` that returns a `Result`")),
    }
}
