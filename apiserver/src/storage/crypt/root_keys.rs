//! The key file for encryption at rest: one root key per line, 32 bytes in base64. The first key, the primary key,
//! encrypts. All keys decrypt.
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
    /// The path of the key file, or `None` if the keys did not come from a file. The mutex is held while the keys
    /// change.
    file: Mutex<Option<PathBuf>>,
}

/// A step of an encryption key rotation. All servers must have finished `Add` before any server does `MakePrimary`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum KeyChange {
    /// Adds the key, so that it can decrypt values.
    Add,
    /// Makes a key that was added before the primary key, which encrypts new values.
    MakePrimary,
}

impl RootKeys {
    /// Parses the root keys in `text`, the content of the key file `file`. Later changes of the keys are written back
    /// to that file.
    pub fn parse(text: &str, file: Option<PathBuf>) -> Result<Self, CryptError> {
        Ok(Self {
            keys: ArcSwap::from_pointee(parse_keys(text)?),
            file: Mutex::new(file),
        })
    }

    /// Applies a rotation step to `key`, which is in base64, and writes the key file. Repeating a step is harmless.
    /// Blocks for two fsyncs.
    pub fn change(&self, change: KeyChange, key: &str) -> Result<(), CryptError> {
        let key = parse_key(key)?;
        let file = self.file.lock();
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
            let file = file
                .as_ref()
                .ok_or("no encryption key file is configured")?;
            let file = file.canonicalize()?;
            corten_base::pki::write_private(&file, &text)?;
            let dir = file.parent().ok_or("its path has no parent directory")?;
            Ok(std::fs::File::open(dir)?.sync_all()?)
        };
        write().map_err(|error| CryptError::KeyFile(error.to_string()))?;
        self.keys.store(Arc::new(keys));
        Ok(())
    }

    /// The IDs of the root keys that the server would have after a restart, which are those in the key file now.
    /// Without a usable file, they are the IDs of the keys in use.
    pub fn ids(&self) -> Vec<String> {
        let file = self.file.lock().clone();
        let text = file.and_then(|file| std::fs::read_to_string(file).ok());
        let keys = text.and_then(|text| parse_keys(&text).ok());
        let keys = keys.map_or_else(|| self.all(), Arc::new);
        keys.iter().map(|(id, _)| id.clone()).collect()
    }

    /// Whether there is a root key with this ID. Reads the key file again for an unknown ID, because an operator may
    /// have added the key since.
    pub(super) fn has(&self, id: &str) -> bool {
        let is_known = || self.find(id).is_some();
        is_known() || (self.reload(self.file.lock().as_deref()).is_ok() && is_known())
    }

    /// Reads the key file again, if there is one, to pick up an operator's edits.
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
