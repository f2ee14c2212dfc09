//! Generates `Start` and `Entry`, the states in which a role's function can begin, and the checkpoints that lead there.

use proc_macro2::{Ident, TokenStream};
use quote::{format_ident, quote};

use super::role::{Role, debug_body};

pub(super) fn items(role: &Role<'_>) -> TokenStream {
    let name = role.name;
    let start = &role.states[0];
    let joins_at_start = joining_state(role) == Some(start);
    let mut items = quote! {
        /// The role's first state.
        pub type Start<Saved = __sdk::NoCheckpoints> = #start<Saved>;

        impl __sdk::Entrance for Start {
            const ROLE: &'static str = #name;

            fn enter(launch: __sdk::Launch) -> ::std::result::Result<Self, ::rekindle_sdk::Error> {
                launch.start(#joins_at_start).map(#start)
            }
        }
    };
    let heads: Vec<&Ident> = role.machine.heads().into_iter().map(|id| &role.states[id]).collect();
    if !heads.is_empty() {
        items.extend(entry(role, &heads));
    }
    if heads == [start] {
        items.extend(quote! {
            impl<Saved> Entry<Saved> {
                /// The saved value, or else `initial`, and the head of the role's only loop, which is also its first state.
                pub fn unwrap_or(self, initial: Saved) -> (Saved, #start<Saved>) {
                    match self {
                        Self::Start(state) => (initial, state),
                        Self::#start(saved, state) => (saved, state),
                    }
                }
            }
        });
    }
    items
}

/// Where the role begins if a resize or an upgrade adds it. A worker is not told at which loop, so there must be only one.
fn joining_state<'a>(role: &'a Role<'_>) -> Option<&'a Ident> {
    let mut heads = role.machine.states.iter().zip(&role.states).filter(|(state, _)| !state.loops.is_empty());
    heads.next().filter(|_| heads.next().is_none()).map(|(_, name)| name)
}

fn entry(role: &Role<'_>, heads: &[&Ident]) -> TokenStream {
    let name = role.name;
    let start = &role.states[0];
    let labels: Vec<String> = heads.iter().map(ToString::to_string).collect();
    let (joined_variant, joined_arm) = match joining_state(role) {
        Some(head) if head == start => (quote!(), quote!(__sdk::Origin::Joined => Self::Start(#start(channel)),)),
        Some(head) if role.is_family => (
            quote! {
                /// A resize added this member, which begins at the head of the loop.
                Joined(#head<Saved>),
            },
            quote!(__sdk::Origin::Joined => Self::Joined(#head(channel)),),
        ),
        _ => Default::default(),
    };
    let mut variants = vec![format_ident!("Start")];
    variants.extend(heads.iter().copied().cloned());
    variants.extend((!joined_variant.is_empty()).then(|| format_ident!("Joined")));
    let debug = debug_body(&variants);
    quote! {
        /// Where a role that takes checkpoints begins. `Saved` is the type of the value in its checkpoints.
        #[must_use = "it holds the role's state"]
        pub enum Entry<Saved> {
            /// The role has no checkpoint.
            Start(#start<Saved>),
            #(
                /// The role resumes at the head of this loop, with the value that it saved there.
                #heads(Saved, #heads<Saved>),
            )*
            #joined_variant
        }

        impl<Saved> ::std::fmt::Debug for Entry<Saved> { #debug }

        impl<Saved: __sdk::Savable> __sdk::Entrance for Entry<Saved> {
            const ROLE: &'static str = #name;

            fn enter(launch: __sdk::Launch) -> ::std::result::Result<Self, ::rekindle_sdk::Error> {
                let (origin, channel) = launch.resume()?;
                ::std::result::Result::Ok(match origin {
                    __sdk::Origin::Start => Self::Start(#start(channel)),
                    #(__sdk::Origin::Checkpoint(head, saved) if head == #labels => Self::#heads(saved, #heads(channel)),)*
                    #joined_arm
                    other => return ::std::result::Result::Err(other.refusal()),
                })
            }
        }

        #(impl<Saved> #heads<Saved> {
            /// Saves the value if a checkpoint is due. A role that resumes from it gets the value and this state in its `Entry`.
            pub async fn checkpoint(&self, value: &Saved) -> ::std::result::Result<(), ::rekindle_sdk::Error>
            where
                Saved: __sdk::Savable,
            {
                self.0.checkpoint(#labels, value).await
            }
        })*
    }
}
