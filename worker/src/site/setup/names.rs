//! `setup --name` on a site that has other names.

use lucia_proto::base::names::DnsName;
use lucia_proto::pki::endpoint_names::EndpointName;
use toml::de::DeTable;

/// The controller's names before and after this run.
pub(super) struct NameChange {
    pub(super) old: Vec<String>,
    pub(super) new: Vec<String>,
}

impl NameChange {
    /// Replaces the first DNS name. Once owners, their passkeys or nodes depend on that one, adds `name` instead.
    pub(super) fn new(old: &[String], name: &DnsName, is_in_use: bool) -> Self {
        let mut new = old.to_vec();
        let is_dns_name = |text: &&mut String| matches!(EndpointName::parse(text), Ok(EndpointName::Dns(_)));
        match new.iter_mut().find(is_dns_name) {
            Some(main) if !is_in_use => *main = name.to_string(),
            _ => new.push(name.to_string()),
        }
        Self { old: old.to_vec(), new }
    }
}

/// Sets a top-level number, name or list of names in a settings file, and leaves the rest of its text as it is.
pub(in crate::site) fn set_value(settings: &str, key: &str, value: impl std::fmt::Debug) -> String {
    let table = DeTable::parse(settings).ok();
    let entry = table.iter().flat_map(|table| table.get_ref()).find(|(name, _)| name.get_ref() == key);
    let Some((_, old)) = entry else { return format!("{key} = {value:?}\n{settings}") };
    let mut edited = settings.to_owned();
    edited.replace_range(old.span(), &format!("{value:?}"));
    edited
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_list_changes() {
        for (before, after) in [
            ("# names = []\nnames = [\n 'a', # old\n] # mine\n[t]\n", "# names = []\nnames = [\"b\"] # mine\n[t]\n"),
            ("[t]\nnames = ['a']\n", "names = [\"b\"]\n[t]\nnames = ['a']\n"),
        ] {
            assert_eq!(set_value(before, "names", ["b"]), after);
        }
    }
}
