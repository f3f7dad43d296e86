//! The subcommands of `corten backup`, which take the store, the destination and the key from the cluster's settings.

use std::fs::File;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use corten_store_backup::{Encryption, Location, PrivateKey, Secret, Source};

use super::{NEWEST, SecretArgs};
use crate::backup::{self, Figures, Job, destination};
use crate::cli::access::Place;
use crate::cli::output::Output;
use crate::host::config::Installation;
use crate::host::{self, detach};

#[derive(Debug, clap::Subcommand)]
pub(super) enum Subcommands {
    /// Take a backup of this server's cluster now, as the scheduled ones are taken.
    ///
    /// It also works for the cluster of `corten up`.
    Now {
        /// Accept that the backup directory was emptied or replaced on purpose. Otherwise a server refuses a directory
        /// that has held its backups and is gone, because a mount may be missing.
        #[arg(long)]
        new_destination: bool,
        #[command(flatten)]
        place: Place,
        #[command(flatten)]
        output: Output,
    },
    /// List this server's backups, newest first.
    List {
        #[command(flatten)]
        place: Place,
        #[command(flatten)]
        output: Output,
    },
    /// Read one of this server's backups in full, and check it against its manifest and the encryption keys.
    ///
    /// `corten restore --check` goes further, and serves the backup.
    Verify {
        /// The backup's name from `corten backup list`, or its path.
        #[arg(default_value = NEWEST)]
        name: String,
        #[command(flatten)]
        secret: SecretArgs,
        #[command(flatten)]
        place: Place,
        #[command(flatten)]
        output: Output,
    },
    /// Make the key pair of backups: write the private key to a file, and print the public key.
    ///
    /// Give the public key to the setting `backup.recipient`, and keep the file outside the cluster. If the file
    /// exists, its public key is printed. The command works on any machine.
    Keygen {
        /// The file for the private key.
        file: PathBuf,
    },
}

impl Subcommands {
    pub(super) async fn run(self) -> Result<()> {
        match self {
            Self::Now {
                new_destination,
                place,
                output,
            } => Box::pin(now(&place, new_destination, output)).await,
            Self::List { place, output } => {
                super::list(&location(&place, server(&place)?.as_ref())?, output).await
            }
            Self::Verify {
                name,
                secret,
                place,
                output,
            } => {
                let server = server(&place)?;
                let server = server.as_ref();
                let secret = secret.secret_on(server)?;
                super::verify(&location(&place, server)?, &name, &secret, server, output).await
            }
            Self::Keygen { file } => keygen(&file),
        }
    }
}

/// This host's installation, or `None` beside `corten up`. Fails on a worker.
fn server(place: &Place) -> Result<Option<Installation>> {
    ensure!(
        !place.paths()?.is_rootless(),
        "a rootless cluster has no backups"
    );
    host::require_root()?;
    let installation = place.installation()?;
    ensure!(
        installation.as_ref().is_none_or(Installation::is_server),
        "this host is a worker; run this on a server"
    );
    Ok(installation)
}

fn location(place: &Place, server: Option<&Installation>) -> Result<Location> {
    match server {
        Some(server) => backup::server::destination(server),
        None => Ok(Location::Directory(place.paths()?.data_dir.join("backups"))),
    }
}

async fn now(place: &Place, is_new_destination: bool, output: Output) -> Result<()> {
    let server = server(place)?;
    let mut job = match &server {
        Some(server) => backup::server::job(server)?,
        None => standalone_job(place)?,
    };
    if let Some(record) = &mut job.record {
        record.accepts_new = is_new_destination;
    }
    super::wait_for(&job.location).await?;
    let made = Box::pin(backup::once(&job, &Figures::default())).await?;
    super::print_made(&made, &job.location, output)?;
    let Some(server) = server else {
        return Ok(());
    };
    let config = &server.cluster.backup;
    if config.recipient.is_none() {
        eprintln!(
            "To have the keys in each backup, make a key pair with `corten backup keygen`, and set backup.recipient."
        );
    }
    if config.to.is_none() {
        eprintln!("The backup is on this server's own disk. Copy it elsewhere, or set backup.to.");
    } else if let Some(warning) =
        destination::warning(&server.layout, &job.location.to_string()).await
    {
        eprintln!("{warning}");
    }
    Ok(())
}

/// The backup job for the cluster of `corten up`, which has no settings for backups. It deletes no old backups.
fn standalone_job(place: &Place) -> Result<Job> {
    let paths = place.paths()?;
    detach::running(&paths).context(
        "no cluster runs on this host; to back up another store, see `corten backup --help`",
    )?;
    let socket = paths.run_dir.join("store.sock");
    Ok(Job {
        source: Source {
            endpoints: vec![format!("unix://{}", socket.display())],
            ..Source::default()
        },
        location: location(place, None)?,
        makes_directory: true,
        record: None,
        options: backup::take_options(Encryption::Secret(Secret::None), paths.data_dir),
        keep: None,
    })
}

fn keygen(path: &Path) -> Result<()> {
    let mut options = File::options();
    let key = match options.write(true).create_new(true).mode(0o600).open(path) {
        // The file is never replaced, because backups may exist that only its key opens.
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Secret::private_key_file(path)?,
        created => {
            let key = PrivateKey::generate();
            let written = created.and_then(|mut file| {
                file.write_all(key.to_file_text().as_bytes())?;
                file.sync_all()
            });
            written.with_context(|| format!("cannot write {}", path.display()))?;
            eprintln!(
                "The private key is in {}. Keep it outside the cluster: without it, no backup can be opened.",
                path.display()
            );
            key
        }
    };
    println!("{}", key.recipient());
    Ok(())
}
