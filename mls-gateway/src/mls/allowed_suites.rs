//! The cipher suites that the operator allows for new groups and new clients.

use std::{fmt, str::FromStr, sync::Arc};

use public_group::Suite;

use super::{ParseError, Problem};

/// In the operator's order. An empty list allows all.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AllowedSuites(Arc<[u16]>);

impl AllowedSuites {
    /// The numbers of the suites.
    pub fn ids(&self) -> &[u16] {
        &self.0
    }

    /// Fails if the request's field `what` has a suite that is not allowed.
    pub(crate) fn check(&self, what: &'static str, suite: u16) -> Result<(), ParseError> {
        if self.0.is_empty() || self.0.contains(&suite) {
            return Ok(());
        }
        let detail = format!(
            "its cipher suite is {}, but this service allows only {self}: set up a new device with an allowed suite",
            Suite::describe(suite)
        );
        Err(ParseError::new(what, Problem::Invalid { detail }))
    }
}

impl fmt::Display for AllowedSuites {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Vec::from_iter(self.0.iter().copied().map(Suite::describe)).join(", "))
    }
}

/// Names or numbers, separated by commas. The error is the first item that is neither.
impl FromStr for AllowedSuites {
    type Err = String;

    fn from_str(list: &str) -> Result<Self, String> {
        let id = |item: &str| {
            let number =
                item.strip_prefix("0x").map_or_else(|| item.parse(), |hex| u16::from_str_radix(hex, 16));
            Suite::named(item).map(|suite| suite as u16).or(number.ok()).ok_or_else(|| item.to_owned())
        };
        list.split(',')
            .map(str::trim)
            .filter(|item| !item.is_empty())
            .map(id)
            .collect::<Result<_, _>>()
            .map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_takes_names_and_numbers_and_keeps_their_order() {
        let allowed: AllowedSuites = "P384, p256,5,0x004d,".parse().unwrap();
        assert_eq!(allowed.ids(), [7, 2, 5, 0x4d]);
        assert!(allowed.check("group_info", 2).is_ok());
        let refusal = allowed.check("group_info", 1).unwrap_err().to_string();
        assert!(
            refusal.contains("is x25519") && refusal.contains("only p384, p256, 0x0005, 0x004d"),
            "{refusal}"
        );
        assert_eq!("p256,p521".parse::<AllowedSuites>(), Err("p521".into()));
        assert!("".parse::<AllowedSuites>().unwrap().check("group_info", 0xf0f0).is_ok());
    }
}
