//! The name of a cell.

use std::{fmt, str::FromStr};

use concordat_proto::catalogue::{MAIN_CELL, REGION_NAME_FORMAT, is_region_name};
use serde::{Deserialize, Serialize};

/// `REGION/NUMBER`, such as `eu/1`. The default is `main/1`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct CellName(String);

impl CellName {
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether this is the cell that votes in the directory.
    pub fn is_main(&self) -> bool {
        self.0 == MAIN_CELL
    }
}

impl Default for CellName {
    fn default() -> Self {
        Self(MAIN_CELL.to_owned())
    }
}

impl FromStr for CellName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once('/').map(|(region, number)| (region, number.parse::<u16>())) {
            Some((region, Ok(number @ 1..))) if is_region_name(region) => {
                Ok(Self(format!("{region}/{number}")))
            }
            _ => Err(format!(
                "expected REGION/NUMBER such as eu/1, where the region has {REGION_NAME_FORMAT}; got {text:?}"
            )),
        }
    }
}

impl TryFrom<String> for CellName {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<CellName> for String {
    fn from(name: CellName) -> Self {
        name.0
    }
}

impl fmt::Display for CellName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_cell_has_one_spelling() {
        assert_eq!("eu-west/01".parse::<CellName>().unwrap().as_str(), "eu-west/1");
        assert!("main/1".parse::<CellName>().unwrap().is_main());
        for bad in ["eu", "eu/0", "/1", "EU/1", "e u/1", "eu/1/2", "eu/-1", "\u{1b}[2J/1"] {
            assert!(bad.parse::<CellName>().is_err(), "{bad:?}");
        }
    }
}
