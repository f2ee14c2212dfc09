//! Implements `#[step]`, which parses a step's options and generates the `StepDef` constant for its function.

use proc_macro2::{Ident, Span, TokenStream};
use quote::{ToTokens, format_ident, quote, quote_spanned};
use syn::ext::IdentExt;
use syn::meta::ParseNestedMeta;
use syn::parse::Parser;
use syn::spanned::Spanned;
use syn::{Error, Expr, ItemFn, LitStr, Path, Result, Signature, Type};

use super::{parameter_types, success_type};

const UNKNOWN_OPTION: &str = "expected `name`, `compensate`, `lookup`, `idempotent`, `readonly`, `hedge`, `retry`, \
    `refusals`, `timeout`, `heartbeat_timeout`, `cancel_grace`, `limit` or `varies`";

#[derive(Default)]
struct Options {
    name: Option<LitStr>,
    compensate: Option<Path>,
    lookup: Option<Path>,
    limits: Vec<Expr>,
    /// Calls of the methods of `Step`.
    calls: TokenStream,
    given: Vec<Ident>,
}

impl Options {
    fn parse(&mut self, option: &ParseNestedMeta<'_>) -> Result<()> {
        let key = option.path.require_ident()?;
        if self.given.contains(key) {
            return Err(option.error(format!("`{key}` is given twice")));
        }
        self.given.push(key.clone());
        let value = || option.value()?.parse::<Expr>();
        match key.to_string().as_str() {
            "name" => self.name = Some(option.value()?.parse()?),
            "compensate" => self.compensate = Some(option.value()?.parse()?),
            "lookup" => self.lookup = Some(option.value()?.parse()?),
            "idempotent" | "readonly" | "hedge" => self.calls.extend(quote!(.#key())),
            "retry" | "refusals" | "timeout" | "heartbeat_timeout" | "cancel_grace" => {
                self.calls.extend(value().map(|it| quote!(.#key(#it)))?);
            }
            "limit" => {
                self.limits = match value()? {
                    Expr::Array(names) => names.elems.into_iter().collect(),
                    name => vec![name],
                };
                let limits = &self.limits;
                self.calls.extend(quote!(#(.limit(#limits))*));
            }
            "varies" => self.calls.extend(value().map(|it| quote!(.#key(&#it)))?),
            _ => return Err(option.error(UNKNOWN_OPTION)),
        }
        if self.compensate.is_some() && self.given.iter().any(|key| key == "readonly") {
            return Err(option.error("a read-only step has nothing to compensate"));
        }
        Ok(())
    }
}

/// A step's parameters, which its compensation and its lookup have too.
struct Parameters<'a> {
    /// The pattern and the type of the input.
    input: (TokenStream, TokenStream),
    states: Vec<&'a Type>,
    arguments: Vec<TokenStream>,
}

impl<'a> Parameters<'a> {
    fn of(signature: &'a Signature) -> Result<Self> {
        let (mut names, mut types, mut states, mut arguments) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        for parameter in parameter_types(signature)? {
            if let Type::Reference(reference) = parameter {
                if reference.mutability.is_some() {
                    return Err(Error::new_spanned(reference, "steps share their state; take `&Mutex<T>`"));
                }
                let state = &*reference.elem;
                arguments.push(quote_spanned!(state.span()=> &*::rekindle_sdk::__private::state::<#state>()?));
                states.push(state);
            } else {
                let name = format_ident!("input{}", names.len(), span = Span::mixed_site());
                arguments.push(name.to_token_stream());
                names.push(name);
                types.push(parameter);
            }
        }
        let input = match (&names[..], &types[..]) {
            ([name], [only]) => (quote!(#name), quote!(#only)),
            _ => (quote!((#(#names),*)), quote!((#(#types),*))),
        };
        Ok(Parameters { input, states, arguments })
    }

    /// A function of the input that calls `target`. It captures nothing, so another process can find it by name.
    fn adapter(
        &self,
        name: &str,
        target: &impl ToTokens,
        result: Option<&TokenStream>,
        value: &TokenStream,
    ) -> TokenStream {
        let Parameters { input: (pattern, input), arguments, .. } = self;
        let name = format_ident!("{name}");
        let last = result.map(|_| Ident::new("result", Span::mixed_site()));
        let last_parameter = result.map(|result| quote!(#last: #result));
        let call = quote_spanned! {target.span()=>
            #target(#(#arguments,)* #last).await.map_err(::rekindle_sdk::__private::boxed)
        };
        quote!(async fn #name(#pattern: #input, #last_parameter) -> ::rekindle_sdk::Result<#value> { #call })
    }
}

pub(crate) fn declare(tokens: TokenStream, function: &ItemFn) -> Result<TokenStream> {
    let mut options = Options::default();
    syn::meta::parser(|option| options.parse(&option)).parse2(tokens)?;
    let ItemFn { vis, sig: signature @ Signature { ident, generics, .. }, .. } = function;
    if !generics.params.is_empty() {
        return Err(Error::new_spanned(generics, "a step cannot be generic"));
    }
    let value = success_type(signature)?;
    let parameters = Parameters::of(signature)?;
    let name = options.name.map_or_else(|| ident.unraw().to_string(), |name| name.value());

    let mut adapters = parameters.adapter("__run", ident, None, &value);
    let mut calls = options.calls;
    let mut names = quote!(.step(#name, __run));
    if let Some(lookup) = &options.lookup {
        let lookup_name = format!("look up {name}");
        adapters.extend(parameters.adapter("__look_up", lookup, None, &value));
        calls.extend(quote!(.lookup(__look_up)));
        names.extend(quote!(.step(#lookup_name, __look_up)));
    }
    if let Some(compensation) = &options.compensate {
        adapters.extend(parameters.adapter("__compensate", compensation, Some(&value), &quote!(())));
        calls.extend(quote!(.compensate_with(__compensate)));
        names.extend(quote!(.compensation_with(#name, __compensate)));
    }

    let constant = Ident::new(&ident.unraw().to_string().to_uppercase(), ident.span());
    let doc = format!("The step `{name}`, which runs [`{ident}`].");
    let Parameters { input: (_, input), states, .. } = parameters;
    let mut function = function.clone();
    for limit in options.limits.iter().rev() {
        function.block.stmts.insert(0, syn::parse_quote!(::rekindle_sdk::__private::check_limit(#name, #limit);));
    }
    Ok(quote! {
        #function

        #[doc = #doc]
        #vis const #constant: ::rekindle_sdk::StepDef<#input, #value> = {
            #adapters
            ::rekindle_sdk::StepDef::new(
                #name,
                &[#(::rekindle_sdk::__private::StateType::of::<#states>),*],
                |__call| __call.step(__run, ::std::any::type_name_of_val(&#ident)) #calls,
                |__app| __app #names,
            )
        };
    })
}
