//! Generates the Rust module into which `protocol!` expands. Its types only name the roles' states; `rekindle_sdk::typed` does the work.

mod entry;
mod patch;
mod receive;
mod role;
mod send;

use std::collections::BTreeMap;

use proc_macro2::{Ident, TokenStream};
use quote::quote;
use rekindle_protocol::codegen::names::{pascal, snake};

use self::receive::Choices;
use self::role::{Role, describe};
use crate::arguments::Arguments;
use crate::machine::{Machine, Untyped};
use crate::names::{self, Namespace};
use crate::payloads::Payloads;
use crate::source::Source;

pub(crate) fn module(arguments: &Arguments, source: &Source) -> TokenStream {
    let Arguments { attributes, visibility, module, .. } = arguments;
    let machines: Vec<_> =
        source.roles.iter().map(|role| Machine::of(role, &source.network, &source.resized)).collect();
    let moves = || machines.iter().flatten().flat_map(|machine| &machine.states).flat_map(|state| &state.moves);
    let payloads = Payloads::new(source.program.payload_types(), moves().flat_map(|step| &step.message.payload));

    let mut namespace = Namespace::default();
    let mut peers: BTreeMap<&str, Ident> = BTreeMap::new();
    let named = moves().map(|step| step.message.peer.as_str());
    for peer in source.network.declared().into_iter().chain(named.filter(|peer| !peer.is_empty())) {
        peers.entry(peer).or_insert_with(|| namespace.claim(&pascal(peer)));
    }
    let roles = source.roles.iter().zip(&machines).map(|(name, machine)| {
        let items = match machine {
            Ok(machine) => {
                let mut namespace = Namespace::of_role();
                let states = names::states(machine, &mut namespace);
                let is_family = source.network.family(name).is_some();
                typed(&Role { name, is_family, machine, states, peers: &peers, payloads: &payloads }, namespace)
            }
            Err(reason) => untyped(name, reason),
        };
        let module = namespace.claim(&snake(name));
        let doc = format!("The states of the role `{name}`.");
        quote!(#[doc = #doc] pub mod #module { #items })
    });
    let markers = peers.iter().map(|(name, marker)| {
        let doc = format!("Names `{name}` as the receiver of a message.");
        quote!(#[doc = #doc] #[derive(Clone, Copy, Debug)] pub struct #marker;)
    });
    let doc = format!("The typed roles of the protocol `{}`.", source.network.name);
    let aliases = payloads.module();
    let app = app(arguments, source);
    quote! {
        #(#attributes)*
        #[doc = #doc]
        #[allow(unused, nonstandard_style, private_interfaces, unreachable_pub, clippy::all, clippy::pedantic)]
        #visibility mod #module {
            #app
            #aliases
            #(#markers)*
            #(#roles)*
        }
    }
}

fn app(arguments: &Arguments, source: &Source) -> TokenStream {
    let names: Vec<&str> = source.program.sources().iter().map(|file| file.path.as_str()).collect();
    let files: Vec<String> = names.iter().map(|name| source.directory.join(name).display().to_string()).collect();
    let main = &files[0];
    let global = arguments.global.iter();
    let external = &arguments.external;
    quote! {
        /// Declares an app with this protocol and its external roles.
        pub fn app(name: &str) -> ::rekindle_sdk::App {
            // `include_str!` also makes Cargo compile the caller again when a file changes.
            ::rekindle_sdk::App::new(name, #main)
                .protocol_sources(&[#((#names, ::std::include_str!(#files))),*])
                #(.global_protocol(#global))*
                #(.external(#external))*
        }
    }
}

fn typed(role: &Role<'_>, namespace: Namespace) -> TokenStream {
    let mut choices = Choices::new(namespace);
    let mut items = entry::items(role);
    for (id, (state, name)) in role.machine.states.iter().zip(&role.states).enumerate() {
        let mut moves: Vec<String> = state.moves.iter().map(|step| describe(&step.message)).collect();
        moves.dedup();
        let doc = format!("`{}` must {}.", role.name, moves.join(", or "));
        let sends = send::methods(role, state);
        let receives = receive::methods(role, id, &mut choices);
        let test = patch::method(role, state);
        items.extend(quote! {
            #[doc = #doc]
            #[must_use = #doc]
            #[derive(Debug)]
            pub struct #name<Saved = __sdk::NoCheckpoints>(__sdk::Channel<Saved>);

            impl<Saved> #name<Saved> { #sends #receives #test }
        });
    }
    let enums = choices.into_definitions();
    quote! {
        use ::rekindle_sdk::typed as __sdk;
        #items
        #enums
    }
}

/// The compiler checks an alias where it is used, so the reason appears only if a function asks for this role's states.
fn untyped(role: &str, reason: Untyped) -> TokenStream {
    let message = format!("the role `{role}` has no typed form: {reason}");
    let note = format!("write it with the methods of `Context`, and declare it with `.role(\"{role}\", …)`");
    quote! {
        #[doc(hidden)]
        #[diagnostic::on_unimplemented(message = #message, label = "no typed form", note = #note)]
        pub trait TypedForm { type State; }

        #[doc = #message]
        pub type Start = <() as TypedForm>::State;

        #[doc = #message]
        pub type Entry<Saved> = <Saved as TypedForm>::State;
    }
}
