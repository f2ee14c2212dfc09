//! Implements `#[role]`, which converts a function's error to the SDK's. The traits of roles cannot accept any error: a closure that only
//! returns `Ok(..)` would no longer compile, because nothing would name its error.

use proc_macro2::TokenStream;
use quote::{format_ident, quote};
use syn::{Error, ItemFn, Result, Signature};

use super::{parameter_types, success_type};

pub(crate) fn convert(options: TokenStream, function: &ItemFn) -> Result<TokenStream> {
    if !options.is_empty() {
        return Err(Error::new_spanned(options, "`role` has no options; pass `RoleSettings` to the app"));
    }
    let ItemFn { attrs, vis, sig, block, .. } = function;
    let Signature { ident, generics, .. } = sig;
    let bounds = &generics.where_clause;
    let value = success_type(sig)?;
    let types = parameter_types(sig)?;
    let names: Vec<_> = (0..types.len()).map(|number| format_ident!("argument{number}")).collect();
    let body = Signature { ident: format_ident!("__role"), ..sig.clone() };
    Ok(quote! {
        #(#attrs)*
        #vis async fn #ident #generics(#(#names: #types),*) -> ::rekindle_sdk::Result<#value> #bounds {
            #body #block
            __role(#(#names),*).await.map_err(::rekindle_sdk::__private::boxed)
        }
    })
}
