//! The settings for push notifications.

use std::path::PathBuf;

use http::Uri;

use super::{Settings, SettingsError};
use crate::wakeups::{ApnsConfig, NoHost, PushHost, PushHosts};

/// How devices are woken.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PushConfig {
    /// Where.
    pub hosts: PushHosts,
    /// CAs of push services (PEM).
    pub ca: Option<PathBuf>,
    /// The operator's key, and whom push services turn to.
    pub vapid: Option<(PathBuf, String)>,
    /// For iOS.
    pub apns: Option<ApnsConfig>,
    /// For Android: the key of a service account, and the server.
    pub fcm: Option<(PathBuf, Uri)>,
}

impl Settings {
    /// The push configuration, or `None` if no service is enabled.
    pub(super) fn push(&self) -> Result<Option<PushConfig>, SettingsError> {
        let read = |key, hosts: &Option<Vec<String>>| -> Result<Vec<PushHost>, SettingsError> {
            let hosts = hosts.iter().flatten().map(|host| host.trim()).filter(|host| !host.is_empty());
            hosts
                .map(|host| host.parse().map_err(|e: NoHost| SettingsError::value(key, e.to_string(), host)))
                .collect()
        };
        let (public, private) =
            (read("push_host", &self.push_host)?, read("push_private_host", &self.push_private_host)?);
        if private.iter().any(PushHost::is_pattern) {
            return Err(SettingsError::value("push_private_host", "whole names of hosts", "a pattern"));
        }
        let contact = self.vapid_contact.as_deref().unwrap_or_default();
        let is_contact = contact.starts_with("mailto:") || contact.starts_with("https://");
        let vapid = match &self.vapid_key {
            Some(_) if !is_contact => {
                let expected = "mailto:YOU@EXAMPLE or an https URL, because vapid_key is set";
                return Err(SettingsError::value("vapid_contact", expected, format_args!("{contact:?}")));
            }
            Some(key) => Some((key.clone(), contact.to_owned())),
            None => None,
        };
        let fcm_url = server("fcm_url", self.fcm_url.as_deref().unwrap_or("https://fcm.googleapis.com"))?;
        let (apns, fcm) = (self.apns()?, self.fcm_key.clone().map(|key| (key, fcm_url)));
        if public.is_empty() && private.is_empty() && apns.is_none() && fcm.is_none() {
            return Ok(None);
        }
        Ok(Some(PushConfig {
            hosts: PushHosts { public, private },
            ca: self.push_ca.clone(),
            vapid,
            apns,
            fcm,
        }))
    }

    fn apns(&self) -> Result<Option<ApnsConfig>, SettingsError> {
        let url = server("apns_url", self.apns_url.as_deref().unwrap_or("https://api.push.apple.com"))?;
        let Some(key) = self.apns_key.clone() else {
            return match self.apns_key_id.is_some()
                || self.apns_team_id.is_some()
                || self.apns_topic.is_some()
            {
                true => Err(SettingsError::value(
                    "apns_key",
                    "a file, because other APNs settings are set",
                    "nothing",
                )),
                false => Ok(None),
            };
        };
        let id = |name, value: &Option<String>| {
            let value = value.as_deref().unwrap_or_default().trim();
            if value.is_empty() || !value.bytes().all(|byte| byte.is_ascii_graphic()) {
                let expected = "the id from your Apple developer account, because apns_key is set";
                return Err(SettingsError::value(name, expected, format_args!("{value:?}")));
            }
            Ok(value.to_owned())
        };
        let (key_id, team_id) =
            (id("apns_key_id", &self.apns_key_id)?, id("apns_team_id", &self.apns_team_id)?);
        Ok(Some(ApnsConfig { key, key_id, team_id, topic: id("apns_topic", &self.apns_topic)?, url }))
    }
}

fn server(name: &'static str, url: &str) -> Result<Uri, SettingsError> {
    let is_server =
        |url: &Uri| url.scheme_str() == Some("https") && url.path() == "/" && url.query().is_none();
    url.parse()
        .ok()
        .filter(is_server)
        .ok_or_else(|| SettingsError::value(name, "https://HOST or https://HOST:PORT", url))
}
