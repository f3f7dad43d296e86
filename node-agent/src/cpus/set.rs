//! A set of CPU numbers, and its text in the kernel's list format, such as `0-3,8`.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::{BitOr, Deref, Sub};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The highest CPU number that a list may have. Linux is built for at most 8,192 CPUs.
const CPU_MAX: u32 = 8_191;

/// A set of logical CPUs, by the numbers that the kernel gives them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct CpuSet(BTreeSet<u32>);

/// A text that is not in the kernel's list format.
#[derive(Debug, thiserror::Error)]
#[error("{0:?} is not a list of CPUs such as \"0-1,8\"")]
pub struct InvalidCpuList(String);

impl FromStr for CpuSet {
    type Err = InvalidCpuList;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.trim();
        let number = |part: &str| {
            part.trim()
                .parse::<u32>()
                .ok()
                .filter(|cpu| *cpu <= CPU_MAX)
        };
        let mut cpus = BTreeSet::new();
        for range in text.split_terminator(',') {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            match (number(first), number(last)) {
                (Some(first), Some(last)) if first <= last => cpus.extend(first..=last),
                _ => return Err(InvalidCpuList(text.to_owned())),
            }
        }
        Ok(Self(cpus))
    }
}

impl fmt::Display for CpuSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cpus = Vec::from_iter(self.iter().copied());
        let ranges = cpus.chunk_by(|cpu, next| cpu + 1 == *next);
        let ranges = ranges.map(|range| match range {
            [first, .., last] => format!("{first}-{last}"),
            _ => range[0].to_string(),
        });
        f.write_str(&Vec::from_iter(ranges).join(","))
    }
}

impl TryFrom<String> for CpuSet {
    type Error = InvalidCpuList;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<CpuSet> for String {
    fn from(cpus: CpuSet) -> Self {
        cpus.to_string()
    }
}

impl FromIterator<u32> for CpuSet {
    fn from_iter<I: IntoIterator<Item = u32>>(cpus: I) -> Self {
        Self(cpus.into_iter().collect())
    }
}

impl Deref for CpuSet {
    type Target = BTreeSet<u32>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl BitOr for &CpuSet {
    type Output = CpuSet;

    fn bitor(self, other: Self) -> CpuSet {
        CpuSet(&self.0 | &other.0)
    }
}

impl Sub for &CpuSet {
    type Output = CpuSet;

    fn sub(self, other: Self) -> CpuSet {
        CpuSet(&self.0 - &other.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_read_and_written_as_the_kernel_does() {
        for (text, expected) in [
            ("", Some("")),
            ("0-1\n", Some("0-1")),
            ("8, 0,2,1,4-4", Some("0-2,4,8")),
            ("3-1", None),
            ("0,,1", None),
            ("-1", None),
            ("0-4000000000", None),
        ] {
            let written = text.parse::<CpuSet>().ok().map(String::from);
            assert_eq!(written.as_deref(), expected, "{text:?}");
        }
    }
}
