//! Maps the payload types of a protocol to Rust types.

use std::collections::BTreeMap;

use proc_macro2::{Ident, TokenStream};
use quote::{ToTokens, quote};
use rekindle_protocol::codegen::{Shape, Types};

use crate::names::{Namespace, identifier};

const PRIMITIVES: [&str; 10] = ["f32", "f64", "i8", "i16", "i32", "i64", "u8", "u16", "u32", "u64"];

/// Each payload type has an alias in a module that sees the caller's names, where no generated name can hide them.
pub(crate) struct Payloads {
    types: Types,
    aliases: BTreeMap<String, Ident>,
}

impl Payloads {
    pub(crate) fn new<'a>(types: Types, used: impl Iterator<Item = &'a String>) -> Self {
        let mut namespace = Namespace::default();
        let mut aliases = BTreeMap::new();
        for name in used {
            aliases.entry(name.clone()).or_insert_with(|| namespace.claim(&format!("_{name}")));
        }
        Payloads { types, aliases }
    }

    pub(crate) fn module(&self) -> TokenStream {
        let aliases = self.aliases.values();
        let definitions = self.aliases.keys().map(|name| {
            let known = rust_type(&self.types.shape(name)).filter(|_| !PRIMITIVES.contains(&name.as_str()));
            known.unwrap_or_else(|| identifier(name.rsplit('.').next().unwrap_or(name)).into_token_stream())
        });
        quote! {
            mod __payloads {
                use super::super::*;
                #(pub type #aliases = #definitions;)*
            }
        }
    }

    /// The type of a received payload, from inside a role's module. Several values are a tuple.
    pub(crate) fn owned(&self, payload: &[String]) -> TokenStream {
        let aliases = payload.iter().map(|name| &self.aliases[name]);
        quote!((#(super::__payloads::#aliases),*))
    }

    /// The type of one value to send.
    pub(crate) fn borrowed(&self, name: &str) -> TokenStream {
        let alias = &self.aliases[name];
        let shape = self.types.shape(name);
        if matches!(shape, Shape::Text | Shape::List(_)) && rust_type(&shape).is_some() {
            quote!(&<super::__payloads::#alias as ::std::ops::Deref>::Target)
        } else {
            quote!(&super::__payloads::#alias)
        }
    }
}

/// `None` if the declaration leaves any part of the type open.
fn rust_type(shape: &Shape) -> Option<TokenStream> {
    match shape {
        Shape::Number => Some(quote!(f64)),
        Shape::Integer => Some(quote!(i64)),
        Shape::Text => Some(quote!(::std::string::String)),
        Shape::Boolean => Some(quote!(bool)),
        Shape::Null => Some(quote!(())),
        Shape::List(element) => rust_type(element).map(|element| quote!(::std::vec::Vec<#element>)),
        Shape::Tuple(elements) => {
            let elements = elements.iter().map(rust_type).collect::<Option<Vec<_>>>()?;
            Some(quote!((#(#elements,)*)))
        }
        Shape::Map(value) => {
            rust_type(value).map(|value| quote!(::std::collections::BTreeMap<::std::string::String, #value>))
        }
        Shape::Rust(path, _) => path.parse().ok(),
        Shape::Any => None,
    }
}
