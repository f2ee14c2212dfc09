//! Parses the arguments of the `protocol!` macro.

use syn::ext::IdentExt;
use syn::parse::{Parse, ParseStream};
use syn::{Attribute, Error, Ident, LitStr, Result, Token, Visibility, bracketed};

/// `pub mod NAME = "FILE", global = NAME, external = [ROLE], roles = [ROLE]`
pub(crate) struct Arguments {
    pub(crate) attributes: Vec<Attribute>,
    pub(crate) visibility: Visibility,
    pub(crate) module: Ident,
    pub(crate) file: LitStr,
    pub(crate) global: Option<LitStr>,
    pub(crate) external: Vec<LitStr>,
    /// The roles that get types. By default, all that are not external.
    pub(crate) roles: Option<Vec<LitStr>>,
}

impl Parse for Arguments {
    fn parse(input: ParseStream<'_>) -> Result<Self> {
        let attributes = input.call(Attribute::parse_outer)?;
        let visibility = input.parse()?;
        input
            .parse::<Token![mod]>()
            .map_err(|error| Error::new(error.span(), r#"expected `mod NAME = "FILE.scr"`"#))?;
        let module = input.parse()?;
        input.parse::<Token![=]>()?;
        let file = input.parse()?;
        let (mut global, mut external, mut roles) = (None, None, None);
        while input.parse::<Option<Token![,]>>()?.is_some() && !input.is_empty() {
            let option: Ident = input.parse()?;
            input.parse::<Token![=]>()?;
            let is_repeated = match option.to_string().as_str() {
                "global" => global.replace(name(input)?).is_some(),
                "external" => external.replace(list(input)?).is_some(),
                "roles" => roles.replace(list(input)?).is_some(),
                _ => return Err(Error::new(option.span(), "expected `global`, `external` or `roles`")),
            };
            if is_repeated {
                return Err(Error::new(option.span(), format!("`{option}` is given twice")));
            }
        }
        Ok(Arguments { attributes, visibility, module, file, global, external: external.unwrap_or_default(), roles })
    }
}

/// A name of the protocol. It needs quotes only if it is not a Rust identifier.
fn name(input: ParseStream<'_>) -> Result<LitStr> {
    if input.peek(LitStr) {
        return input.parse();
    }
    let name = Ident::parse_any(input)?;
    Ok(LitStr::new(&name.unraw().to_string(), name.span()))
}

fn list(input: ParseStream<'_>) -> Result<Vec<LitStr>> {
    let names;
    bracketed!(names in input);
    Ok(names.parse_terminated(name, Token![,])?.into_iter().collect())
}
