//! `corten image`: the image store of this host. A running node agent sees each change at once.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use corten_node_agent::images;
use corten_node_agent::traits::ImageRecord;

use super::output::Output;
use crate::host::Paths;

#[derive(Debug, clap::Subcommand)]
pub(super) enum Subcommands {
    /// Import images from Docker or OCI archives.
    ///
    /// An archive may be uncompressed, or compressed with gzip or zstd. Lab hosts share the images in the default data
    /// directory.
    Import {
        /// The image archives to import. `-` is standard input.
        #[arg(required = true)]
        files: Vec<PathBuf>,
    },
    /// List the images.
    #[command(visible_alias = "ls")]
    List(Output),
    /// Remove images that no pod of this host uses.
    #[command(visible_alias = "rm")]
    Remove {
        /// The names or IDs of the images to remove.
        #[arg(required = true)]
        images: Vec<String>,
    },
}

/// One image in `corten image list`.
#[derive(PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct Row {
    /// The image's names in the table, by which the rows are sorted.
    #[serde(skip)]
    names: String,
    id: String,
    /// All tags and digests of the image.
    references: Vec<String>,
    size_bytes: u64,
}

impl Subcommands {
    /// Runs the subcommand on the image store in `paths`. The process must have only one thread.
    pub(super) fn run(self, paths: &Paths) -> Result<()> {
        paths.require_access()?;
        if paths.is_rootless() {
            // The files of a rootless cluster's images have their owners only in its user namespace.
            crate::dev::rootless::user::enter()?;
        }
        corten_apiserver::runtime()?.block_on(self.run_on(&paths.image_store()))
    }

    async fn run_on(self, store: &Path) -> Result<()> {
        match self {
            Self::Import { files } => {
                for file in &files {
                    let file = if file == Path::new("-") {
                        Path::new("/dev/stdin")
                    } else {
                        file
                    };
                    for image in images::import_archive(store, file).await? {
                        println!("{} {}", names(&image), image.id);
                    }
                }
            }
            Self::List(output) => list(store, output)?,
            Self::Remove { images } => {
                let in_use = corten_node_agent::worker::images_in_use(
                    store.parent().context("no data directory")?,
                )?;
                for image in images {
                    images::remove(store, &image, &in_use)?;
                    println!("removed {image}");
                }
            }
        }
        Ok(())
    }
}

fn list(store: &Path, output: Output) -> Result<()> {
    let row = |image: ImageRecord| Row {
        names: names(&image),
        references: Vec::from_iter(image.references),
        size_bytes: image.size_bytes,
        id: image.id,
    };
    let mut rows = Vec::from_iter(images::list(store)?.into_iter().map(row));
    rows.sort();
    output.print_table(&rows, ["NAME", "SIZE", "ID"], |row| {
        let size = format!("{:.1} MB", row.size_bytes as f64 / 1e6);
        [format!("{:.1000}", row.names), size, row.id.clone()]
    })
}

/// The image's tags separated by spaces, or its digests if it has no tag, or `<none>`.
fn names(image: &ImageRecord) -> String {
    let (digests, tags): (Vec<&str>, Vec<&str>) = image
        .references
        .iter()
        .map(String::as_str)
        .partition(|it| it.contains('@'));
    [tags, digests]
        .into_iter()
        .find(|it| !it.is_empty())
        .map_or("<none>".to_owned(), |it| it.join(" "))
}
