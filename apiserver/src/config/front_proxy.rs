//! Settings of API aggregation and request-header authentication, under upstream's flag names.

use std::path::PathBuf;

use clap::Args;
use corten_base::config::ConfigError;
use corten_base::tls::TlsFiles;
use serde::{Deserialize, Serialize};

/// The table `[front_proxy]` of the configuration file.
#[derive(Debug, Clone, Default, Args, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct FrontProxy {
    /// CA of the front proxies that may name users in X-Remote-* headers. It must sign nothing else.
    #[arg(long)]
    pub requestheader_client_ca_file: Option<PathBuf>,
    /// Common names that front proxies may have. Default: any.
    #[arg(long, value_delimiter = ',')]
    pub requestheader_allowed_names: Vec<String>,
    /// Certificate of that CA with which this server calls aggregated API servers.
    #[arg(long)]
    pub proxy_client_cert_file: Option<PathBuf>,
    /// Private key of the preceding certificate.
    #[arg(long)]
    pub proxy_client_key_file: Option<PathBuf>,
}

impl FrontProxy {
    /// Common name of the certificate that Corten issues, as kubeadm's.
    pub const CLIENT_NAME: &str = "front-proxy-client";

    /// The settings for a certificate named [`Self::CLIENT_NAME`] and its CA.
    pub fn of(files: TlsFiles) -> Self {
        Self {
            requestheader_client_ca_file: Some(files.ca),
            requestheader_allowed_names: vec![Self::CLIENT_NAME.to_owned()],
            proxy_client_cert_file: Some(files.cert),
            proxy_client_key_file: Some(files.key),
        }
    }

    /// This server's certificate for aggregated servers. Fails if its three files are set only in part.
    pub(crate) fn client(&self) -> Result<Option<TlsFiles>, ConfigError> {
        let (cert, key) = (&self.proxy_client_cert_file, &self.proxy_client_key_file);
        match super::files(&self.requestheader_client_ca_file, cert, key) {
            None if cert.is_some() || key.is_some() => Err(ConfigError::Invalid(vec![
                "proxy_client_cert_file needs proxy_client_key_file and requestheader_client_ca_file".to_owned(),
            ])),
            files => Ok(files),
        }
    }
}
