//! The settings for attachments.

use std::time::Duration;

use http::Uri;

use super::{Settings, SettingsError};
use crate::files::{BucketConfig, FilesConfig};

impl Settings {
    /// `None` if attachments are disabled.
    pub(super) fn files(&self) -> Result<Option<FilesConfig>, SettingsError> {
        for (key, value) in [
            ("attachment_retain_seconds", self.attachment_retain_seconds),
            ("attachment_person_rate", self.attachment_person_rate),
        ] {
            if value == Some(0) {
                return Err(SettingsError::value(key, "at least 1", 0));
            }
        }
        if self.attachment_dir.as_ref().is_some_and(|dir| dir.as_os_str().is_empty()) {
            return Err(SettingsError::value("attachment_dir", "a directory", "an empty name"));
        }
        let defaults = FilesConfig::default();
        let config = FilesConfig {
            folder: self.attachment_dir.clone().or_else(|| Some(self.data_dir.as_ref()?.join("attachments"))),
            bucket: self.bucket()?,
            lifetime: self.attachment_retain_seconds.map_or(defaults.lifetime, Duration::from_secs),
            store_bytes: self.attachment_store_bytes,
            person_bytes: self.attachment_person_bytes,
            person_rate: self.attachment_person_rate.unwrap_or(defaults.person_rate),
        };
        Ok((config.store_bytes != Some(0)).then_some(config))
    }

    fn bucket(&self) -> Result<Option<BucketConfig>, SettingsError> {
        let (endpoint, region, ca) = (
            self.attachment_s3_endpoint.clone(),
            self.attachment_s3_region.clone(),
            self.attachment_s3_ca.clone(),
        );
        let is_server =
            |url: Uri| matches!(url.scheme_str(), Some("http" | "https")) && url.query().is_none();
        if endpoint.as_ref().is_some_and(|url| url.contains('@') || !url.parse().is_ok_and(is_server)) {
            return Err(SettingsError::value(
                "attachment_s3_endpoint",
                "an http or https URL without credentials or a query",
                "something else",
            ));
        }
        let is_name = |name: &str| {
            !name.is_empty()
                && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
        };
        if let Some(region) = region.as_ref().filter(|region| !is_name(region)) {
            return Err(SettingsError::value("attachment_s3_region", "a name such as eu-west-1", region));
        }
        let wrong = |expected, got: &str| Err(SettingsError::value("attachment_s3_bucket", expected, got));
        match &self.attachment_s3_bucket {
            None if endpoint.is_some() || region.is_some() || ca.is_some() => {
                wrong("a name, because other S3 settings are set", "nothing")
            }
            None => Ok(None),
            Some(name) if !is_name(name) => wrong("the bare name of a bucket", name),
            Some(name) if self.away_days.is_some() => {
                wrong("unset, because a site keeps attachments on its own disk", name)
            }
            Some(name) => Ok(Some(BucketConfig { name: name.clone(), endpoint, region, ca })),
        }
    }
}
