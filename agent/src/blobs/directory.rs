//! Blobs in a folder, which several hosts may share.
//!
//! Invariant: a blob has its name only once it is whole and synced.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rekindle_files::Links;
use rekindle_statemachine::ids::StoreId;

use super::Reader;
use super::copy::{CopyError, Measure, copy};
use crate::blocking::blocking;

/// Says which store it is, and that it is one.
const MARK: &str = "store";
/// Many times what it has.
const MARK_BYTES: u64 = 1 << 10;
/// A node on the same disk waits with its own sync behind no more than this.
const UNSYNCED_BYTES: usize = 8 << 20;

#[derive(Clone, Debug)]
pub(super) struct Folder {
    root: PathBuf,
}

impl Folder {
    /// Opens the store in a folder, or makes one there.
    pub(super) fn open(root: &Path) -> io::Result<Self> {
        rekindle_files::own_folder(root, &[MARK], Links::Followed)?;
        let folder = Folder { root: root.to_owned() };
        match folder.id() {
            Err(error) if error.kind() == ErrorKind::NotFound => folder.mark()?,
            Err(error) => return Err(error),
            Ok(_) => {}
        }
        Ok(folder)
    }

    /// Opens a store that exists.
    pub(super) fn existing(root: &Path) -> io::Result<Self> {
        let folder = Folder { root: root.to_owned() };
        folder.id().map(|_| folder)
    }

    /// Of several hosts that do this at once, one makes the mark.
    fn mark(&self) -> io::Result<()> {
        let draft = self.root.join(format!("{MARK}.{:016x}", rand::random::<u64>()));
        let mut file = rekindle_files::create_new(&draft)?;
        write!(file, "{:016x}", rand::random_range(1..u64::MAX))?;
        file.sync_all()?;
        let made = fs::hard_link(&draft, self.root.join(MARK));
        fs::remove_file(&draft)?;
        match made {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
            Ok(()) | Err(_) => sync_folder(&self.root),
        }
    }

    /// Read each time: a folder that is not mounted any more is empty, and another store.
    pub(super) fn id(&self) -> io::Result<StoreId> {
        let text = rekindle_files::read_text(&self.root.join(MARK), MARK_BYTES, Links::Refused)?;
        let id = u64::from_str_radix(text.trim(), 16);
        id.map(StoreId).map_err(|_| io::Error::new(ErrorKind::InvalidData, format!("its file `{MARK}` is damaged")))
    }

    pub(super) async fn write(&self, path: &str, from: &mut Reader, limit: u64) -> Result<Measure, CopyError> {
        let (root, whole) = (self.root.clone(), self.root.join(path));
        let part = whole.with_added_extension("part");
        let (folder, draft) = (whole.parent().map(Path::to_owned).unwrap_or_default(), part.clone());
        let made = blocking(move || {
            make_folders(&root, &folder)?;
            remove_if_there(&draft)?;
            rekindle_files::create_new(&draft)
        });
        let mut file = tokio::fs::File::from_std(made.await.map_err(CopyError::To)?);
        let copied = copy(from, &mut file, limit).await;
        let file = file.into_std().await;
        let whole_too = copied.is_ok();
        let finish = blocking(move || {
            if !whole_too {
                return remove_if_there(&part);
            }
            file.sync_all()?;
            fs::rename(&part, &whole)?;
            whole.parent().map_or(Ok(()), sync_folder)
        });
        let finished = finish.await;
        let measure = copied?;
        finished.map_err(CopyError::To)?;
        Ok(measure)
    }

    /// [`Folder::write`] on one blocking thread, so that the runtime's threads, which renew the lease, neither copy nor hash.
    pub(super) async fn write_all(&self, path: &str, data: Bytes) -> io::Result<Measure> {
        let (store, whole) = (self.clone(), self.root.join(path));
        blocking(move || {
            store.id()?;
            let (part, folder) = (whole.with_added_extension("part"), whole.parent().unwrap_or(&store.root));
            make_folders(&store.root, folder)?;
            remove_if_there(&part)?;
            let mut file = rekindle_files::create_new(&part)?;
            let written = data.chunks(UNSYNCED_BYTES).try_for_each(|chunk| {
                file.write_all(chunk)?;
                file.sync_data()
            });
            if let Err(error) = written {
                return remove_if_there(&part).and(Err(error));
            }
            fs::rename(&part, &whole)?;
            sync_folder(folder)?;
            Ok(Measure::of(&data))
        })
        .await
    }

    /// Reads at most `limit` bytes and one more, also on one blocking thread.
    pub(super) async fn read_all(&self, path: &str, limit: usize) -> io::Result<(Vec<u8>, Measure)> {
        let path = self.root.join(path);
        blocking(move || {
            let mut data = Vec::with_capacity(limit + 1);
            rekindle_files::open(&path, Links::Refused)?.take(limit as u64 + 1).read_to_end(&mut data)?;
            let measure = Measure::of(&data);
            Ok((data, measure))
        })
        .await
    }

    pub(super) async fn read(&self, path: &str) -> io::Result<Reader> {
        let path = self.root.join(path);
        let file = blocking(move || rekindle_files::open(&path, Links::Refused)).await?;
        Ok(Box::new(tokio::fs::File::from_std(file)))
    }

    pub(super) async fn below(&self, path: &str) -> io::Result<Vec<String>> {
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

    pub(super) async fn remove(&self, path: &str) -> io::Result<()> {
        let path = self.root.join(path);
        blocking(move || remove_if_there(&path)).await
    }

    /// A write that races with this fails, and is retried.
    pub(super) async fn remove_empty_parent(&self, path: &str) {
        let path = self.root.join(path);
        drop(blocking(move || path.parent().map_or(Ok(()), fs::remove_dir)).await);
    }

    pub(super) async fn clear(&self, path: &str) -> io::Result<()> {
        let path = self.root.join(path);
        blocking(move || match fs::remove_dir_all(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            Ok(()) | Err(_) => {
                // That of the session, if this was its only generation here.
                drop(path.parent().map(fs::remove_dir));
                Ok(())
            }
        })
        .await
    }
}

/// Makes the folders from `root` down to `folder`, for this user alone, and syncs what names them.
fn make_folders(root: &Path, folder: &Path) -> io::Result<()> {
    if folder == root || folder.is_dir() {
        return Ok(());
    }
    let Some(parent) = folder.parent() else { return Ok(()) };
    make_folders(root, parent)?;
    rekindle_files::own_folder(folder, &[], Links::Refused)?;
    sync_folder(parent)
}

fn sync_folder(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

fn remove_if_there(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}
