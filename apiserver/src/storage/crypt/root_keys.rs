//! The key file: one key per line, 32 bytes in base64. The first, the primary key, encrypts; all decrypt.
//!
//! Invariant: a key is durable in the file before anything is encrypted with it, and none is ever removed from it here.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::ArcSwap;
use base64::prelude::{BASE64_STANDARD, Engine};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};

use super::{CryptError, KeyBytes};

/// The keys of a key file, each with its ID. Never empty.
pub struct RootKeys {
    keys: ArcSwap<Vec<(String, KeyBytes)>>,
    /// Locked during a change.
    file: Mutex<Option<PathBuf>>,
}

/// A step of a rotation. All servers must have finished the first before any takes the second.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum KeyChange {
    /// Use the key for decryption.
    Add,
    /// Use a key that was added for encryption.
    MakePrimary,
}

impl RootKeys {
    /// Parses the text of `file`, to which changes are written back.
    pub fn parse(text: &str, file: Option<PathBuf>) -> Result<Self, CryptError> {
        Ok(Self {
            keys: ArcSwap::from_pointee(parse_keys(text)?),
            file: Mutex::new(file),
        })
    }

    /// Applies a change for a key in base64. It can be repeated. Blocks for two fsyncs.
    pub fn change(&self, change: KeyChange, key: &str) -> Result<(), CryptError> {
        let (key, file) = (parse_key(key)?, self.file.lock());
        self.reload(file.as_deref())?;
        let mut keys = Vec::clone(&self.all());
        match (change, keys.iter().position(|known| *known == key)) {
            (KeyChange::Add, Some(_)) => return Ok(()),
            (KeyChange::Add, None) => keys.push(key),
            (KeyChange::MakePrimary, Some(index)) => keys[..=index].rotate_right(1),
            (KeyChange::MakePrimary, None) => return Err(CryptError::NoKey),
        }
        let text: String = keys
            .iter()
            .map(|(_, key)| BASE64_STANDARD.encode(key) + "\n")
            .collect();
        let write = || -> Result<(), Box<dyn std::error::Error>> {
            let file = file.as_ref().ok_or("there is none")?.canonicalize()?;
            corten_base::pki::write_private(&file, &text)?;
            Ok(std::fs::File::open(file.parent().ok_or("it has no directory")?)?.sync_all()?)
        };
        write().map_err(|error| CryptError::KeyFile(error.to_string()))?;
        self.keys.store(Arc::new(keys));
        Ok(())
    }

    /// Whether the file has the key, which an operator may have added since it was read.
    pub(super) fn has(&self, id: &str) -> bool {
        let is_known = || self.find(id).is_some();
        is_known() || (self.reload(self.file.lock().as_deref()).is_ok() && is_known())
    }

    /// Adopts an operator's edits.
    fn reload(&self, file: Option<&Path>) -> Result<(), CryptError> {
        if let Some(file) = file {
            let text = std::fs::read_to_string(file);
            let keys = text
                .map_err(|error| error.to_string())
                .and_then(|text| parse_keys(&text).map_err(|error| error.to_string()));
            self.keys
                .store(Arc::new(keys.map_err(CryptError::KeyFile)?));
        }
        Ok(())
    }

    pub(super) fn all(&self) -> Arc<Vec<(String, KeyBytes)>> {
        self.keys.load_full()
    }

    pub(super) fn primary(&self) -> (String, KeyBytes) {
        self.keys.load()[0].clone()
    }

    pub(super) fn find(&self, id: &str) -> Option<KeyBytes> {
        self.keys
            .load()
            .iter()
            .find_map(|(known, key)| (known == id).then_some(*key))
    }
}

fn parse_keys(text: &str) -> Result<Vec<(String, KeyBytes)>, CryptError> {
    let keys = text.split_whitespace().map(parse_key);
    let keys = keys.collect::<Result<Vec<_>, _>>()?;
    keys.first().ok_or(CryptError::Key)?;
    Ok(keys)
}

fn parse_key(text: &str) -> Result<(String, KeyBytes), CryptError> {
    let bytes = BASE64_STANDARD
        .decode(text.trim())
        .map_err(|_| CryptError::Key)?;
    let key = KeyBytes::try_from(bytes).map_err(|_| CryptError::Key)?;
    Ok((hex::encode(&Sha256::digest(key)[..8]), key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn edits_of_the_key_file_are_adopted_and_survive_a_rotation() {
        let key = |byte| BASE64_STANDARD.encode([byte; 32]);
        let lines = |bytes: &[u8]| String::from_iter(bytes.iter().map(|byte| key(*byte) + "\n"));
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("keys");
        let keys = RootKeys::parse(&lines(&[1, 2]), Some(file.clone())).unwrap();
        std::fs::write(&file, lines(&[1, 2, 3])).unwrap();
        assert!(keys.has(&parse_key(&key(3)).unwrap().0));
        std::fs::write(&file, lines(&[1, 3, 4])).unwrap();
        keys.change(KeyChange::Add, &key(5)).unwrap();
        assert_eq!(
            std::fs::read_to_string(&file).unwrap(),
            lines(&[1, 3, 4, 5])
        );
    }
}
