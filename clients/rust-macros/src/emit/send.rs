//! Generates the methods with which a state sends a message.

use proc_macro2::TokenStream;
use quote::quote;
use rekindle_protocol::codegen::names::snake;
use rekindle_protocol::image::Direction;

use super::role::{Role, describe, future, peer};
use crate::machine::{Message, State};
use crate::names::{self, Namespace};

pub(super) fn methods(role: &Role<'_>, state: &State) -> TokenStream {
    let moves = state.moves(Direction::Send);
    let mut namespace = Namespace::default();
    let mut methods = TokenStream::new();
    for step in &moves {
        let Message { label, payload, peer: peer_name, .. } = &step.message;
        let name = snake(&names::message(step, &moves));
        let marker = &role.peers[peer_name.as_str()];
        let (next, enter) = role.next(step);
        let returned = future(&next);

        let send = namespace.claim(&format!("send_{name}"));
        let doc = format!("Consumes the state to {}.", describe(&step.message));
        let to = peer(&step.message);
        let mut parameters = Namespace::default();
        let values: Vec<_> = payload.iter().map(|name| parameters.claim(&snake(name))).collect();
        let types = payload.iter().map(|name| role.payloads.borrowed(name));
        let value = if let [only] = &values[..] { quote!(#only) } else { quote!(&(#(#values),*)) };
        methods.extend(quote! {
            #[doc = #doc]
            #[track_caller]
            pub fn #send(self, _: super::#marker, #(#values: #types),*) -> #returned {
                self.0.send(#to, #label, ::rekindle_sdk::Encode::encode(#value), #enter)
            }
        });

        if step.message.is_collective() && !payload.is_empty() {
            let scatter = namespace.claim(&format!("scatter_{name}"));
            let owned = role.payloads.owned(payload);
            methods.extend(quote! {
                /// Sends each member its own value, in the order of their indices. Fails before the first send unless there is
                /// exactly one value for each member.
                #[track_caller]
                pub fn #scatter(self, _: super::#marker, values: &[#owned]) -> #returned {
                    self.0.scatter(#peer_name, #label, values, #enter)
                }
            });
        }
    }
    methods
}
