//! Declares and parses `--size`, which sets the size of a role family in every command that reads a protocol.

use std::collections::BTreeMap;

use clap::Args;

#[derive(Args, Clone, Debug, Default)]
pub(crate) struct Sizes {
    /// The size of a role family, such as trainer=8; may be repeated
    #[arg(long, value_name = "FAMILY=N", value_parser = size)]
    pub(crate) size: Vec<(String, u16)>,
}

impl Sizes {
    /// The last size counts where a family has several.
    pub(crate) fn by_family(&self) -> BTreeMap<String, u16> {
        self.size.iter().cloned().collect()
    }

    /// For a request.
    pub(crate) fn to_wire<M: FromIterator<(String, u32)>>(&self) -> M {
        self.size.iter().map(|(family, size)| (family.clone(), u32::from(*size))).collect()
    }

    /// The flags that repeat these sizes.
    pub(crate) fn flags(&self) -> impl Iterator<Item = String> {
        self.size.iter().map(|(family, size)| format!("--size={family}={size}"))
    }
}

fn size(text: &str) -> Result<(String, u16), String> {
    let size = text.split_once('=').and_then(|(family, size)| Some((family.to_owned(), size.parse().ok()?)));
    size.ok_or_else(|| "use FAMILY=N with N from 1 to 1024, such as trainer=8".to_owned())
}
