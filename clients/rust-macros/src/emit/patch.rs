//! Generates the method `patched()` of a state in which the protocol has a `patch` block.

use proc_macro2::TokenStream;
use quote::quote;

use super::role::Role;
use crate::machine::State;

pub(super) fn method(role: &Role<'_>, state: &State) -> TokenStream {
    let Some((on, off)) = state.patch() else { return TokenStream::new() };
    let name = &on.message.label;
    let (on, enter_on) = role.next(on);
    let (off, enter_off) = role.next(off);
    let doc = format!("Consumes the state to learn whether this session has the patch `{name}`.");
    quote! {
        #[doc = #doc]
        #[track_caller]
        pub fn patched(self) -> ::std::result::Result<__sdk::Patched<#on, #off>, ::rekindle_sdk::Error> {
            self.0.patched(#name, #enter_on, #enter_off)
        }
    }
}
