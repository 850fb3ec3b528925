//! The secrets that the Helm chart mounts where no cert-manager makes them (`tls.mode=secrets`).

use std::fmt::Write;

use service_kit::tls::Role;

use crate::{Authority, CertsError, Lifetime};

/// What the chart appends to a release's name that does not contain it.
const CHART: &str = "concordat";
/// Longest name of the chart's objects, before what tells them apart.
const NAME_BYTES: usize = 40;

/// An installation of the chart.
#[derive(Debug, Clone)]
pub struct Release {
    /// Its name.
    pub name: String,
    /// Its namespace.
    pub namespace: String,
    /// The domain of names inside the Kubernetes cluster.
    pub cluster_domain: String,
    /// Hosts at which clients reach the gateways, beside those inside the cluster.
    pub gateway_hosts: Vec<String>,
}

impl Release {
    /// The secrets of all roles as manifests, with new certificates. Comments at the top say how the chart is told of them.
    ///
    /// # Errors
    /// A name or a host is malformed.
    pub fn secrets(&self, authority: &Authority, lifetime: Lifetime) -> Result<String, CertsError> {
        for name in [&self.name, &self.namespace] {
            let is_plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
            if name.is_empty() || !name.bytes().all(is_plain) {
                return Err(CertsError::Name(name.clone()));
            }
        }
        let (full, domain) = (self.full_name(), authority.domain());
        let roles = self.roles(&full);
        let mut text =
            format!("# helm install {} ... --set tls.mode=secrets,tls.trustDomain={domain}", self.name);
        for (role, _) in &roles {
            let role = role.kind().name();
            let _ = write!(text, ",tls.secrets.{role}={full}-{role}-tls");
        }
        text.push('\n');
        for (role, hosts) in &roles {
            let issued = authority.issue(role, hosts, lifetime)?;
            let _ = write!(
                text,
                "---\napiVersion: v1\nkind: Secret\ntype: kubernetes.io/tls\nmetadata:\n  name: {full}-{}-tls\n  namespace: {}\nstringData:\n",
                role.kind().name(),
                self.namespace
            );
            let files = [
                ("tls.crt", &*issued.certificate),
                ("tls.key", &issued.key),
                ("ca.crt", authority.certificate()),
            ];
            for (file, pem) in files {
                let _ = writeln!(text, "  {file}: |");
                pem.lines().for_each(|line| _ = writeln!(text, "    {line}"));
            }
        }
        Ok(text)
    }

    /// As the chart names its objects (`concordat.fullname`).
    fn full_name(&self) -> String {
        let mut full = match self.name.contains(CHART) {
            true => self.name.clone(),
            false => format!("{}-{CHART}", self.name),
        };
        full.truncate(NAME_BYTES);
        full.strip_suffix('-').map(str::to_owned).unwrap_or(full)
    }

    /// Whom the chart has certificates for, and where they are reached (`templates/certificates.yaml`).
    fn roles(&self, full: &str) -> [(Role, Vec<String>); 4] {
        let Self { namespace, cluster_domain, .. } = self;
        let inside = format!("{namespace}.svc.{cluster_domain}");
        let nodes = vec![format!("*.{full}-nodes.{inside}"), format!("{full}-ordering.{inside}")];
        let mut gateways = vec![
            format!("{full}.{inside}"),
            format!("{full}.{namespace}.svc"),
            format!("*.{full}-gateways.{inside}"),
        ];
        gateways.extend_from_slice(&self.gateway_hosts);
        [
            (Role::Node(None), nodes),
            (Role::Gateway(full.to_owned()), gateways),
            (Role::Operator(full.to_owned()), Vec::new()),
            (Role::Client(format!("{full}-check").into()), Vec::new()),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn release(name: &str) -> Release {
        Release {
            name: name.into(),
            namespace: "prod".into(),
            cluster_domain: "cluster.local".into(),
            gateway_hosts: vec!["chat.example".into()],
        }
    }

    #[test]
    fn names_are_those_of_the_chart() {
        assert_eq!(release("my-concordat").full_name(), "my-concordat");
        assert_eq!(release("west").full_name(), "west-concordat");
        assert_eq!(release(&"x".repeat(39)).full_name(), "x".repeat(39));
    }

    #[test]
    fn there_is_a_secret_for_each_role_with_what_the_chart_mounts() -> Result<(), CertsError> {
        let authority = Authority::new("d", Lifetime::days(1))?;
        let text = release("west").secrets(&authority, Lifetime::days(1))?;
        assert_eq!(text.matches("kind: Secret").count(), 4);
        for role in ["node", "gateway", "operator", "client"] {
            assert!(text.contains(&format!("  name: west-concordat-{role}-tls\n")), "{role}");
            assert!(text.contains(&format!("tls.secrets.{role}=west-concordat-{role}-tls")), "{role}");
        }
        for file in ["tls.crt", "tls.key", "ca.crt"] {
            assert_eq!(text.matches(&format!("  {file}: |\n    -----BEGIN ")).count(), 4, "{file}");
        }
        assert!(matches!(release("a: b").secrets(&authority, Lifetime::days(1)), Err(CertsError::Name(_))));
        Ok(())
    }
}
