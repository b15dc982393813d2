//! Attributes besides `userPassword` that are password-equivalent. The second of our two rules lets readers read
//! anything that no earlier rule hides, so we warn about a directory that has such attributes.

use ldap3::Scope;
use lucia_proto::node::directory::Dn;

use super::acl;
use super::error::DirectoryError;
use super::ldap::{Ldap, LdapSession};

/// Samba, MIT Kerberos, Heimdal, FreeIPA, and OpenLDAP's own overlays for former passwords and one-time passwords.
const SECRETS: [&str; 9] = [
    "sambaNTPassword",
    "sambaLMPassword",
    "sambaPasswordHistory",
    "krbPrincipalKey",
    "krbMKey",
    "krb5Key",
    "ipaNTHash",
    "pwdHistory",
    "oathSecret",
];
/// Where OpenLDAP shows its schema.
const SCHEMA: &str = "cn=Subschema";

/// Returns one note about the secret attributes that are in the schema or an entry and that no rule hides from readers.
///
/// # Errors
/// The directory cannot be queried.
pub(super) fn exposure_warning(
    ldap: &Ldap,
    base: &Dn,
    denied_attributes: &[&str],
) -> Result<Option<String>, DirectoryError> {
    let is_denied = |name: &str| {
        denied_attributes.iter().flat_map(|list| list.split(',')).any(|own| own.eq_ignore_ascii_case(name))
    };
    let open: Vec<&str> = SECRETS.into_iter().filter(|name| !is_denied(name)).collect();
    let found = ldap.with_session(async |session| find_secret_attributes(session, base, &open).await)?;
    if found.is_empty() {
        return Ok(None);
    }
    Ok(Some(format!(
        "note: node readers can read {} in this directory. To deny only them, add this before all other rules and \
         run this again: olcAccess: {{0}}{}",
        found.join(", "),
        acl::deny_rule(&found.join(","), base)
    )))
}

async fn find_secret_attributes<'a>(
    session: &mut LdapSession,
    base: &Dn,
    names: &[&'a str],
) -> Result<Vec<&'a str>, DirectoryError> {
    let schema = session.search(SCHEMA, Scope::Base, "(objectClass=subschema)", &["attributeTypes"]).await?;
    let types = schema.first().map(|entry| entry.values("attributeTypes")).unwrap_or_default();
    let mut found = Vec::new();
    for name in names {
        // Search the entries even if the schema is hidden; a filter that slapd does not know matches nothing.
        if types.iter().any(|text| attribute_type_has_name(text, name))
            || session.has_match(base.as_str(), Scope::Subtree, &format!("({name}=*)")).await?
        {
            found.push(*name);
        }
    }
    Ok(found)
}

/// Returns whether an attribute description (RFC 4512, section 4.1.2) includes this name.
fn attribute_type_has_name(definition: &str, name: &str) -> bool {
    let names = definition.split_once("NAME").map(|(_, rest)| rest.trim_start()).unwrap_or_default();
    let names = match names.strip_prefix('(') {
        Some(several) => several.split(')').next().unwrap_or_default(),
        None => names.split_whitespace().next().unwrap_or_default(),
    };
    names.split_whitespace().any(|one| one.trim_matches('\'').eq_ignore_ascii_case(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_read_from_descriptions() {
        let one =
            "( 1.3.6.1.4.1.7165.2.1.25 NAME 'sambaNTPassword' DESC 'MD4 of krbMKey' EQUALITY caseIgnoreIA5Match )";
        assert!(
            attribute_type_has_name(one, "sambantpassword")
                && !attribute_type_has_name(one, "krbMKey")
                && !attribute_type_has_name(one, "sambaLMPassword")
        );
        let several = "( 2.5.4.4 NAME ( 'sn' 'surname' ) DESC 'a ( name' SUP name )";
        assert!(
            attribute_type_has_name(several, "surname")
                && attribute_type_has_name(several, "sn")
                && !attribute_type_has_name(several, "name")
        );
        assert!(!attribute_type_has_name("( 2.5.4.4 )", "sn") && !attribute_type_has_name("", "sn"));
    }
}
