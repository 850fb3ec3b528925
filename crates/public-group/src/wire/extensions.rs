//! Extension lists (RFC 9420 section 13), and the content of the extensions that affect validation.

use super::{Credential, TypeList};
use crate::{
    codec::{Reader, at_most, items},
    error::{Malformed, ensure},
};

/// Extension types (RFC 9420 section 17.3).
pub mod extension_type {
    #![allow(missing_docs, reason = "these are the names of the registry")]
    pub const APPLICATION_ID: u16 = 1;
    pub const RATCHET_TREE: u16 = 2;
    pub const REQUIRED_CAPABILITIES: u16 = 3;
    pub const EXTERNAL_PUB: u16 = 4;
    pub const EXTERNAL_SENDERS: u16 = 5;
    /// Defined by draft-ietf-mls-extensions.
    pub const LAST_RESORT: u16 = 10;

    /// Whether every client supports the type, so that capabilities omit it (RFC 9420 section 7.2).
    pub fn is_default(kind: u16) -> bool {
        (APPLICATION_ID..=EXTERNAL_SENDERS).contains(&kind)
    }

    /// Whether the type is a GREASE value (RFC 9420 section 13.5).
    pub fn is_grease(kind: u16) -> bool {
        let [high, low] = kind.to_be_bytes();
        high == low && low & 0x0f == 0x0a && low != 0xfa
    }
}

/// Extensions in one list. Each is compared with all before it.
const EXTENSIONS_MAX: usize = 256;

/// A well-formed list of extensions with distinct types.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Extensions<'a>(pub(crate) &'a [u8]);

fn extension<'a>(rest: &mut Reader<'a>) -> Result<(u16, &'a [u8]), Malformed> {
    Ok((rest.u16()?, rest.vector()?))
}

impl<'a> Extensions<'a> {
    pub(crate) fn read(rest: &mut Reader<'a>) -> Result<Self, Malformed> {
        let list = rest.vector()?;
        if !list.is_empty() {
            let mut seen = [0; EXTENSIONS_MAX];
            for (index, extension) in items(list, extension).enumerate() {
                let (kind, _) = extension?;
                at_most(index + 1, EXTENSIONS_MAX, "extensions in one list")?;
                ensure(!seen[..index].contains(&kind), Malformed::Field("two extensions of the same type"))?;
                seen[index] = kind;
            }
        }
        Ok(Self(list))
    }

    /// The type and data of each extension.
    pub fn iter(self) -> impl Iterator<Item = (u16, &'a [u8])> {
        items(self.0, extension).flatten()
    }

    /// The data of the extension of this type.
    pub fn get(self, wanted: u16) -> Option<&'a [u8]> {
        self.iter().find_map(|(kind, data)| (kind == wanted).then_some(data))
    }

    /// The type of the first GREASE extension.
    pub fn grease(self) -> Option<u16> {
        self.iter().map(|(kind, _)| kind).find(|kind| extension_type::is_grease(*kind))
    }

    /// The `required_capabilities` extension. An absent extension requires nothing.
    ///
    /// # Errors
    /// Fails if its content cannot be decoded.
    pub fn required_capabilities(self) -> Result<RequiredCapabilities<'a>, Malformed> {
        let Some(data) = self.get(extension_type::REQUIRED_CAPABILITIES) else {
            return Ok(RequiredCapabilities::default());
        };
        let rest = &mut Reader(data);
        let (extensions, proposals, credentials) =
            (TypeList::read(rest)?, TypeList::read(rest)?, TypeList::read(rest)?);
        rest.end().map(|()| RequiredCapabilities { extensions, proposals, credentials })
    }

    /// The signature key and credential of each entry of the `external_senders` extension.
    pub(crate) fn external_senders(
        self,
    ) -> impl Iterator<Item = Result<(&'a [u8], Credential<'a>), Malformed>> {
        let list = self.get(extension_type::EXTERNAL_SENDERS).map_or(Ok(&[][..]), only_vector);
        let senders = items(list.unwrap_or_default(), |rest| Ok((rest.vector()?, Credential::read(rest)?)));
        list.err().map(Err).into_iter().chain(senders)
    }

    /// The key in the `external_pub` extension, if that is present and well-formed.
    pub fn external_pub(self) -> Option<&'a [u8]> {
        only_vector(self.get(extension_type::EXTERNAL_PUB)?).ok()
    }

    /// Whether the content of the `application_id` extension is well-formed, if there is one.
    pub(crate) fn has_valid_application_id(self) -> bool {
        self.get(extension_type::APPLICATION_ID).is_none_or(|data| only_vector(data).is_ok())
    }
}

/// The content of an encoding that consists of exactly one vector.
pub(crate) fn only_vector(data: &[u8]) -> Result<&[u8], Malformed> {
    let mut rest = Reader(data);
    let content = rest.vector()?;
    rest.end().map(|()| content)
}

/// The content of the `required_capabilities` extension (RFC 9420 section 11.1).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequiredCapabilities<'a> {
    /// Extension types.
    pub extensions: TypeList<'a>,
    /// Proposal types.
    pub proposals: TypeList<'a>,
    /// Credential types.
    pub credentials: TypeList<'a>,
}
