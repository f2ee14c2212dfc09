//! Role families in a deployment file: one table for all members, and the variables that tell a worker its index.

use std::collections::BTreeMap;

use rekindle_protocol::image::Image;
use rekindle_protocol::network::{declared_name, split_member};
use rekindle_protocol::program::{DeclaredFamily, DeclaredSize};

use super::{DeploymentFile, RoleTable};

impl DeploymentFile {
    /// The table of a role, or of a member's family.
    pub(super) fn table(&self, role: &str) -> Option<&RoleTable> {
        self.roles.get(declared_name(role))
    }

    /// The `count` of each family, unless `overrides` has a size for it or for a family that shares its size parameter.
    pub(crate) fn family_sizes(
        &self,
        families: &[DeclaredFamily],
        overrides: &BTreeMap<String, u16>,
    ) -> BTreeMap<String, u16> {
        let parameter = |name: &str| match families.iter().find(|family| family.name == name) {
            Some(DeclaredFamily { size: DeclaredSize::Parameter(parameter), .. }) => parameter.clone(),
            _ => name.to_owned(),
        };
        let kept = self.roles.iter().filter(|(name, _)| overrides.keys().all(|key| parameter(key) != parameter(name)));
        kept.filter_map(|(name, role)| Some((name.clone(), role.count?))).chain(overrides.clone()).collect()
    }
}

/// `REKINDLE_SIZE_<family>` for each family.
pub(super) fn size_variables(image: &Image) -> BTreeMap<String, String> {
    // Later entries overwrite earlier ones, and the index of a family's last member equals the family's size.
    let members = image.roles.iter().filter_map(|name| split_member(name));
    members.map(|(family, index)| (format!("REKINDLE_SIZE_{family}"), index.to_string())).collect()
}

/// `REKINDLE_INDEX`, for a member.
pub(super) fn index_variable(role: &str) -> Option<(String, String)> {
    split_member(role).map(|(_, index)| ("REKINDLE_INDEX".to_owned(), index.to_string()))
}
