//! Client tokens, for clients that must not know the cluster secret.
//!
//! A token is written `NAME.DIGITS`. The cluster stores the name and a digest of the digits, which have too much
//! entropy to be recovered from it.

use std::fmt;
use std::path::Path;

use super::{ClusterSecret, SecretError, digits, file};

/// Domain separation for the token digest.
const DIGEST_CONTEXT: &str = "rekindle token";

/// A client token. Never displayed.
#[derive(Clone)]
pub struct Token {
    /// Its human-readable name.
    pub name: String,
    secret: ClusterSecret,
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Token({}, not shown)", self.name)
    }
}

impl Token {
    /// Generates a random token.
    pub fn generate(name: String) -> Self {
        Token { name, secret: ClusterSecret::generate() }
    }

    /// Parses `NAME.DIGITS`.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let dot = text.iter().rposition(|byte| *byte == b'.')?;
        let name = str::from_utf8(&text[..dot]).ok().filter(|name| !name.is_empty())?;
        Some(Token { name: name.to_owned(), secret: digits(&text[dot + 1..])? })
    }

    /// The text form, used on the wire and in files.
    pub(super) fn text(&self) -> Vec<u8> {
        [self.name.as_bytes(), b".", self.secret.digits()].concat()
    }

    /// The digest that the cluster stores.
    pub fn digest(&self) -> [u8; 32] {
        blake3::derive_key(DIGEST_CONTEXT, self.secret.digits())
    }

    /// The token in a file that only its owner can read.
    pub fn read(path: &Path) -> Result<Self, SecretError> {
        let malformed = || SecretError::Malformed {
            path: path.to_owned(),
            expected: "token: create one with `rekindle cluster token create NAME FILE`",
        };
        Token::parse(&file::read(path, malformed)?).ok_or_else(malformed)
    }

    /// Writes it to a new file that only its owner can read.
    pub fn write(&self, path: &Path) -> Result<(), SecretError> {
        file::write(path, &self.text())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_round_trips_through_its_file_and_is_never_displayed() {
        let folder = tempfile::tempdir().expect("a folder");
        let (path, token) = (folder.path().join("token"), Token::generate("ops".to_owned()));
        token.write(&path).expect("written");
        let read = Token::read(&path).expect("read back");
        assert_eq!((&read.name, read.digest()), (&token.name, token.digest()));
        assert_ne!(token.digest(), Token::generate(token.name.clone()).digest());
        assert!(!format!("{token:?}").contains(str::from_utf8(token.secret.digits()).expect("digits")));
    }

    #[test]
    fn malformed_tokens_are_rejected() {
        let digits = "0".repeat(64);
        assert!(Token::parse(format!("a.{digits}").as_bytes()).is_some());
        for text in
            ["", ".", "a", "a.", &digits, &format!(".{digits}"), &format!("a.{digits}0"), &format!("a.{digits}.")]
        {
            assert!(Token::parse(text.as_bytes()).is_none(), "{text}");
        }
    }
}
