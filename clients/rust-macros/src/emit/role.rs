//! Defines `Role`, the code generator's view of one role: its state machine and the Rust names of its states and peers.

use std::collections::BTreeMap;

use proc_macro2::{Ident, TokenStream};
use quote::quote;
use rekindle_protocol::image::Direction;

use crate::machine::{Machine, Message, Move, Scope};
use crate::payloads::Payloads;

pub(super) struct Role<'a> {
    pub(super) name: &'a str,
    pub(super) is_family: bool,
    pub(super) machine: &'a Machine,
    /// The type of each state of the machine.
    pub(super) states: Vec<Ident>,
    /// The unit struct of each peer.
    pub(super) peers: &'a BTreeMap<&'a str, Ident>,
    pub(super) payloads: &'a Payloads,
}

impl Role<'_> {
    /// The type of the state after a move, and the function that makes it from a channel.
    pub(super) fn next(&self, step: &Move) -> (TokenStream, TokenStream) {
        match step.to.map(|id| &self.states[id]) {
            Some(state) => (quote!(#state<Saved>), quote!(#state)),
            None => (quote!(__sdk::End), quote!(__sdk::Channel::end)),
        }
    }
}

/// The message's peer, as a value of the SDK.
pub(super) fn peer(Message { peer, scope, .. }: &Message) -> TokenStream {
    match scope {
        Scope::Role | Scope::Patch(_) => quote!(__sdk::Peer::Role(#peer)),
        Scope::Partner => quote!(__sdk::Peer::Partner(#peer)),
        Scope::Family | Scope::Quorum => quote!(__sdk::Peer::Family(#peer)),
    }
}

/// The return type of a method. `#[track_caller]` has no effect on an `async fn`.
pub(super) fn future(output: &TokenStream) -> TokenStream {
    quote!(impl ::std::future::Future<Output = ::std::result::Result<#output, ::rekindle_sdk::Error>>)
}

/// Implements `Debug` for an enum by the names of its variants, because their values need not implement it.
pub(super) fn debug_body(variants: &[Ident]) -> TokenStream {
    let names = variants.iter().map(ToString::to_string);
    quote! {
        fn fmt(&self, f: &mut ::std::fmt::Formatter<'_>) -> ::std::fmt::Result {
            f.debug_tuple(match self { #(Self::#variants(..) => #names,)* }).finish_non_exhaustive()
        }
    }
}

/// As in "send `charge(Order)` to `bank`".
pub(super) fn describe(Message { direction, label, peer, scope, payload }: &Message) -> String {
    let peer = match scope {
        Scope::Role => format!("`{peer}`"),
        Scope::Partner => format!("the `{peer}` with its own index"),
        Scope::Family => format!("every `{peer}`"),
        Scope::Quorum => format!("a quorum of `{peer}`"),
        Scope::Patch(_) => return format!("ask whether the session has the patch `{label}`"),
    };
    match direction {
        Direction::Send => format!("send `{label}({})` to {peer}", payload.join(", ")),
        Direction::Receive => format!("receive `{label}({})` from {peer}", payload.join(", ")),
    }
}
