//! `tokens/tokens.json`: the automation tokens, each as its hash, bound to the owner who made it.
//!
//! They are local to the controller, are not in the roster, and sign nothing. Reading this file does not yield a token.
//! Writing it grants read access, which anyone who controls the controller has anyway.

use lucia_durable::PrivateDir;
use lucia_people::token::{TokenName, TokenScopes};
use lucia_proto::base::bounded::Version;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::limits::TOKENS_FILE_MAX;
use lucia_proto::base::time::UnixTime;
use lucia_proto::owners::owner::OwnerId;
use serde::{Deserialize, Serialize};

use super::json_file::{JsonFile, JsonFileError};

const FILE: &str = "tokens.json";
const TOKENS: JsonFile =
    JsonFile { what: "the API tokens", without: "owners must create their tokens again", max: TOKENS_FILE_MAX };

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct TokensFile {
    schema_version: Version<1>,
    tokens: Vec<Token>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct Token {
    pub(crate) owner: OwnerId,
    pub(crate) name: TokenName,
    pub(crate) scopes: TokenScopes,
    /// SHA-256 of the token's text.
    pub(crate) hash: Digest,
    pub(crate) added_at: UnixTime,
    pub(crate) expires_at: UnixTime,
}

/// The list and its file.
#[derive(Debug)]
pub(crate) struct TokenStore {
    dir: PrivateDir,
    list: Vec<Token>,
}

impl TokenStore {
    /// Reads the list if it exists.
    pub(crate) fn open(dir: PrivateDir) -> Result<Self, JsonFileError> {
        TOKENS.remove_temp_files(&dir, 16)?;
        let list = TOKENS.read(&dir, FILE)?.map_or_else(Vec::new, |file: TokensFile| file.tokens);
        Ok(Self { dir, list })
    }

    /// Returns all tokens, in the order they were created.
    pub(crate) fn list(&self) -> &[Token] {
        &self.list
    }

    /// Adds a token, and drops those that `keep` rejects.
    pub(crate) fn add_and_prune(&mut self, token: Token, keep: impl Fn(&Token) -> bool) -> Result<(), JsonFileError> {
        let existing = self.list.iter().filter(|existing| keep(existing)).cloned();
        let list = existing.chain(std::iter::once(token)).collect();
        self.persist(list)
    }

    pub(crate) fn remove_where(&mut self, should_remove: impl Fn(&Token) -> bool) -> Result<Vec<Token>, JsonFileError> {
        let (gone, list): (Vec<Token>, Vec<Token>) = self.list.iter().cloned().partition(|token| should_remove(token));
        if !gone.is_empty() {
            self.persist(list)?;
        }
        Ok(gone)
    }

    /// Writes to disk first, so that a token that works also works after a restart.
    fn persist(&mut self, list: Vec<Token>) -> Result<(), JsonFileError> {
        let file = TokensFile { schema_version: Version, tokens: list };
        TOKENS.write(&self.dir, FILE, &file)?;
        self.list = file.tokens;
        Ok(())
    }
}
