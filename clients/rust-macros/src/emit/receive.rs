//! Generates the methods with which a state receives a message, and the enums that they return.

use std::collections::{BTreeMap, BTreeSet};

use proc_macro2::{Ident, TokenStream};
use quote::{format_ident, quote};
use rekindle_protocol::image::Direction;

use super::role::{Role, debug_body, future, peer};
use crate::machine::{Message, Move, Scope};
use crate::names::{self, Namespace};

/// The enums of a role. They are generic over the next states, so all states with the same messages share one, and its name
/// does not change when the protocol gains another such state.
pub(super) struct Choices {
    namespace: Namespace,
    /// By the text of their variants.
    names: BTreeMap<String, Ident>,
    /// The enums of the states that have each of [`names::places`].
    places: BTreeMap<String, BTreeSet<Ident>>,
    definitions: TokenStream,
}

impl Choices {
    pub(super) fn new(namespace: Namespace) -> Self {
        Choices { namespace, names: BTreeMap::new(), places: BTreeMap::new(), definitions: TokenStream::new() }
    }

    /// Adds the aliases that are unambiguous. They come last, so that they take no name from a state or an enum.
    pub(super) fn into_definitions(mut self) -> TokenStream {
        for (place, enums) in self.places.iter().filter(|(_, enums)| enums.len() == 1) {
            let alias = self.namespace.claim(place);
            self.definitions.extend(quote!(#(pub use self::#enums as #alias;)*));
        }
        self.definitions
    }

    /// Returns the name of the enum for these moves, and its variant for each.
    fn declare(&mut self, role: &Role<'_>, moves: &[&Move]) -> (Ident, Vec<Ident>) {
        let mut namespace = Namespace::default();
        let variants: Vec<_> = moves.iter().map(|step| namespace.claim(&names::message(step, moves))).collect();
        let parameters: Vec<_> = variants.iter().map(|variant| format_ident!("After{variant}")).collect();
        let values = moves.iter().map(|step| value(role, &step.message).0);
        let docs = moves.iter().map(|step| format!("The message `{}`, with the next state.", step.message.label));
        let body = quote!(#(#[doc = #docs] #variants(#values #parameters),)*);
        let name = self.names.entry(body.to_string()).or_insert_with(|| {
            let name = self.namespace.claim(&names::alternatives(moves.iter().map(|step| &step.message.label)));
            let debug = debug_body(&variants);
            self.definitions.extend(quote! {
                /// The message that was received.
                #[must_use = "it holds the role's next state"]
                pub enum #name<#(#parameters),*> { #body }

                impl<#(#parameters),*> ::std::fmt::Debug for #name<#(#parameters),*> { #debug }
            });
            name
        });
        (name.clone(), variants)
    }
}

pub(super) fn methods(role: &Role<'_>, id: usize, choices: &mut Choices) -> TokenStream {
    let state = &role.machine.states[id];
    let moves = state.moves(Direction::Receive);
    let Some(first) = moves.first() else { return TokenStream::new() };
    let (next, enter): (Vec<_>, Vec<_>) = moves.iter().map(|step| role.next(step)).unzip();
    let (types, values): (Vec<_>, Vec<_>) = moves.iter().map(|step| value(role, &step.message)).unzip();
    let (output, constructors) = if moves.len() == 1 {
        (quote!((#(#types #next)*)), vec![TokenStream::new()])
    } else {
        let (name, variants) = choices.declare(role, &moves);
        for place in names::places(role.machine, id) {
            choices.places.entry(place).or_default().insert(name.clone());
        }
        (quote!(#name<#(#next),*>), variants.iter().map(|variant| quote!(#name::#variant)).collect())
    };
    let peers = moves.iter().map(|step| peer(&step.message));
    let labels = moves.iter().map(|step| &step.message.label);
    let doc =
        if first.message.is_collective() { "Waits for the family's messages." } else { "Waits for the next message." };
    let returned = future(&output);
    let mut methods = quote! {
        fn branches() -> ::std::vec::Vec<__sdk::Branch<Saved, #output>> {
            ::std::vec![#(__sdk::Branch {
                from: #peers,
                label: #labels,
                enter: |received, channel| ::std::result::Result::Ok(#constructors(#values #enter(channel))),
            }),*]
        }

        #[doc = #doc]
        pub fn receive(self) -> #returned {
            self.0.receive(Self::branches())
        }
    };
    // An interrupted receive stays in force, so the role could no longer choose to send instead.
    if moves.len() == state.moves.len() {
        let timed = future(&quote!(::std::result::Result<#output, Self>));
        let raced = future(&quote!(::std::result::Result<#output, (Outcome, Self)>));
        methods.extend(quote! {
            /// Like `receive`, with a durable timer. If it fires first, the inner `Err` returns this state, and no message is lost.
            #[track_caller]
            pub fn receive_within(self, limit: ::std::time::Duration) -> #timed {
                self.0.receive_within(Self::branches(), limit, Self)
            }

            /// Races `receive` with another call of the context, such as a wait for a signal. If that call returns first, the inner
            /// `Err` has its value and this state, and no message is lost.
            pub fn receive_or<Outcome, Rival>(self, call: Rival) -> #raced
            where
                Rival: ::std::future::IntoFuture<Output = ::std::result::Result<Outcome, ::rekindle_sdk::Error>>,
            {
                self.0.receive_or(Self::branches(), ::std::future::IntoFuture::into_future(call), Self)
            }
        });
    }
    methods
}

/// The type of a message's value and the expression that decodes it, each followed by a comma. Both are empty if it has none.
fn value(role: &Role<'_>, message: &Message) -> (TokenStream, TokenStream) {
    let owned = role.payloads.owned(&message.payload);
    match message.scope {
        Scope::Quorum => (quote!(::std::collections::BTreeMap<usize, #owned>,), quote!(received.by_index()?,)),
        _ if message.payload.is_empty() => Default::default(),
        Scope::Family => (quote!(::std::vec::Vec<#owned>,), quote!(received.all()?,)),
        Scope::Role | Scope::Partner | Scope::Patch(_) => (quote!(#owned,), quote!(received.one()?,)),
    }
}
