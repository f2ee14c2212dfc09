//! A blob store in a directory, which several hosts may share.
//!
//! Invariant: a blob gets its name only once it is complete and synced.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rekindle_files::{Links, blocking, ignore_missing, sync_parent};
use rekindle_model::ids::StoreId;

use super::Reader;
use super::copy::{ContentDigest, CopyError, copy};

/// The file that marks a directory as a blob store and holds the store's id.
const ID_FILE: &str = "store";
/// Far above the file's actual size.
const MAX_ID_FILE_BYTES: u64 = 1 << 10;
/// Large values are synced in chunks of this size, so that the fsync of a node on the same disk never waits behind more data.
const MAX_UNSYNCED_BYTES: usize = 8 << 20;

#[derive(Clone, Debug)]
pub(super) struct Directory {
    root: PathBuf,
}

impl Directory {
    /// Opens the store in a directory, or creates one there.
    pub(super) fn open(root: &Path) -> io::Result<Self> {
        rekindle_files::ensure_private_dir(root, &[ID_FILE], Links::Followed)?;
        let folder = Directory { root: root.to_owned() };
        match folder.id() {
            Err(error) if error.kind() == ErrorKind::NotFound => folder.create_id()?,
            Err(error) => return Err(error),
            Ok(_) => {}
        }
        Ok(folder)
    }

    /// Opens a store that exists.
    pub(super) fn existing(root: &Path) -> io::Result<Self> {
        let folder = Directory { root: root.to_owned() };
        folder.id().map(|_| folder)
    }

    /// If several hosts call this at once, one of them creates the id file.
    fn create_id(&self) -> io::Result<()> {
        let draft = self.root.join(format!("{ID_FILE}.{:016x}", rand::random::<u64>()));
        let mut file = rekindle_files::create_new(&draft)?;
        write!(file, "{:016x}", rand::random_range(1..u64::MAX))?;
        file.sync_all()?;
        let made = fs::hard_link(&draft, self.root.join(ID_FILE));
        fs::remove_file(&draft)?;
        match made {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
            Ok(()) | Err(_) => sync_directory(&self.root),
        }
    }

    /// Reads the store's id. It is not cached, because an unmounted directory is empty and no longer the same store.
    pub(super) fn id(&self) -> io::Result<StoreId> {
        let text = rekindle_files::read_text(&self.root.join(ID_FILE), MAX_ID_FILE_BYTES, Links::Refused)?;
        let id = u64::from_str_radix(text.trim(), 16);
        id.map(StoreId).map_err(|_| io::Error::new(ErrorKind::InvalidData, format!("its file `{ID_FILE}` is damaged")))
    }

    pub(super) async fn write(&self, path: &str, from: &mut Reader, limit: u64) -> Result<ContentDigest, CopyError> {
        let (root, whole) = (self.root.clone(), self.root.join(path));
        let part = whole.with_added_extension("part");
        let (folder, draft) = (whole.parent().map_or_default(Path::to_owned), part.clone());
        let made = blocking(move || {
            create_directories(&root, &folder)?;
            ignore_missing(fs::remove_file(&draft))?;
            rekindle_files::create_new(&draft)
        });
        let mut file = tokio::fs::File::from_std(made.await.map_err(CopyError::To)?);
        let copied = copy(from, &mut file, limit).await;
        let file = file.into_std().await;
        let is_complete = copied.is_ok();
        let finish = blocking(move || {
            if !is_complete {
                return ignore_missing(fs::remove_file(&part));
            }
            file.sync_all()?;
            fs::rename(&part, &whole)?;
            whole.parent().map_or(Ok(()), sync_directory)
        });
        let finished = finish.await;
        let digest = copied?;
        finished.map_err(CopyError::To)?;
        Ok(digest)
    }

    /// [`Directory::write`] on one blocking thread, so that the runtime's threads, which renew the lease, neither copy nor hash.
    pub(super) async fn write_all(&self, path: &str, data: Bytes) -> io::Result<ContentDigest> {
        let (store, whole) = (self.clone(), self.root.join(path));
        blocking(move || {
            store.id()?;
            let (part, folder) = (whole.with_added_extension("part"), whole.parent().unwrap_or(&store.root));
            create_directories(&store.root, folder)?;
            ignore_missing(fs::remove_file(&part))?;
            let mut file = rekindle_files::create_new(&part)?;
            let written = data.chunks(MAX_UNSYNCED_BYTES).try_for_each(|chunk| {
                file.write_all(chunk)?;
                file.sync_data()
            });
            if let Err(error) = written {
                return ignore_missing(fs::remove_file(&part)).and(Err(error));
            }
            fs::rename(&part, &whole)?;
            sync_directory(folder)?;
            Ok(ContentDigest::of(&data))
        })
        .await
    }

    /// Reads at most `limit + 1` bytes, so that an oversized blob is detected. Reads and hashes on one blocking thread.
    pub(super) async fn read_all(&self, path: &str, limit: usize) -> io::Result<(Vec<u8>, ContentDigest)> {
        let path = self.root.join(path);
        blocking(move || {
            let mut data = Vec::with_capacity(limit + 1);
            rekindle_files::open(&path, Links::Refused)?.take(limit as u64 + 1).read_to_end(&mut data)?;
            let digest = ContentDigest::of(&data);
            Ok((data, digest))
        })
        .await
    }

    pub(super) async fn read(&self, path: &str) -> io::Result<Reader> {
        let path = self.root.join(path);
        let file = blocking(move || rekindle_files::open(&path, Links::Refused)).await?;
        Ok(Box::new(tokio::fs::File::from_std(file)))
    }

    pub(super) async fn exists(&self, path: &str) -> io::Result<bool> {
        let (store, path) = (self.clone(), self.root.join(path));
        blocking(move || store.id().and_then(|_| path.try_exists())).await
    }

    pub(super) async fn list(&self, path: &str) -> io::Result<Vec<String>> {
        let path = self.root.join(path);
        blocking(move || {
            let entries = match fs::read_dir(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
                entries => entries?,
            };
            entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
        })
        .await
    }

    pub(super) async fn list_nested(&self, path: &str, is_wanted: &super::Filter<'_>) -> io::Result<Vec<String>> {
        let mut found = Vec::new();
        for directory in self.list(path).await? {
            if !is_wanted(&directory) {
                continue;
            }
            match self.list(&format!("{path}/{directory}")).await {
                Err(error) if error.kind() == ErrorKind::NotADirectory => {}
                names => found.extend(names?.iter().map(|name| format!("{directory}/{name}"))),
            }
        }
        Ok(found)
    }

    /// The removal is durable when this returns.
    pub(super) async fn remove(&self, path: &str) -> io::Result<()> {
        let path = self.root.join(path);
        blocking(move || ignore_missing(fs::remove_file(&path).and_then(|()| sync_parent(&path)))).await
    }

    /// Removes a blob's parent directory if it is empty. A write that races with this fails, and is retried.
    pub(super) async fn remove_empty_parent(&self, path: &str) {
        let path = self.root.join(path);
        drop(blocking(move || path.parent().map_or(Ok(()), fs::remove_dir)).await);
    }

    pub(super) async fn clear(&self, path: &str) -> io::Result<()> {
        let path = self.root.join(path);
        blocking(move || {
            ignore_missing(fs::remove_dir_all(&path).and_then(|()| sync_parent(&path)))?;
            // Also remove the session's directory, if this was its only generation here.
            drop(path.parent().map(fs::remove_dir));
            Ok(())
        })
        .await
    }
}

/// Creates the directories from `root` down to `folder`, private to this user, and syncs their parents.
fn create_directories(root: &Path, folder: &Path) -> io::Result<()> {
    if folder == root || folder.is_dir() {
        return Ok(());
    }
    let Some(parent) = folder.parent() else { return Ok(()) };
    create_directories(root, parent)?;
    rekindle_files::ensure_private_dir(folder, &[], Links::Refused)?;
    sync_directory(parent)
}

fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}
