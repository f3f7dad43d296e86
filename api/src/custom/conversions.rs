//! Conversions for server-side apply, which compares each manager's fields in that manager's version.
//!
//! Merging is pure, but a webhook is IO. So a merge notes the conversions that it lacks; the caller fetches them and
//! merges again. Invariant: the result of a merge counts only if it lacked none.

use corten_json::Value;
use parking_lot::Mutex;

use super::CustomKind;
use crate::structural::Schema;

/// The conversions of one request.
#[derive(Debug)]
pub struct Conversions {
    kind: CustomKind,
    /// Pairs of an object and one of its conversions.
    known: Vec<(Value, Value)>,
    missing: Mutex<Vec<(Value, usize)>>,
}

impl Conversions {
    /// For a request in the version of `kind`; `None` if the kind has no webhook, so that fields keep their paths.
    pub fn new(kind: &CustomKind) -> Option<Self> {
        kind.definition().webhook.as_ref()?;
        Some(Self {
            kind: kind.clone(),
            known: Vec::new(),
            missing: Mutex::default(),
        })
    }

    /// Whether merges had all conversions that they needed.
    pub fn is_complete(&self) -> bool {
        self.missing.lock().is_empty()
    }

    /// Takes the objects that merges needed in another version, each with that version.
    pub fn take_missing(&mut self) -> Vec<(Value, CustomKind)> {
        let missing = self.missing.get_mut().drain(..);
        missing
            .map(|(object, index)| (object, CustomKind::new(self.kind.definition(), index)))
            .collect()
    }

    /// Supplies a conversion of `object`.
    pub fn add(&mut self, object: Value, converted: Value) {
        self.known.push((object, converted));
    }

    pub(crate) fn schema(&self) -> &Schema {
        self.kind.schema()
    }

    /// The object in another version, with that version's schema.
    pub(crate) fn get(&self, object: &Value, api_version: &str) -> Option<(&Schema, Value)> {
        let (versions, (_, name)) = (
            &self.kind.definition().versions,
            api_version.split_once('/')?,
        );
        let index = versions.iter().position(|version| version.name == name)?;
        let found = self
            .known
            .iter()
            .find(|(from, to)| to["apiVersion"] == api_version && from == object);
        let mut missing = self.missing.lock();
        if found.is_none()
            && !missing
                .iter()
                .any(|(from, to)| *to == index && from == object)
        {
            missing.push((object.clone(), index));
        }
        Some((versions[index].schema(), found?.1.clone()))
    }
}
