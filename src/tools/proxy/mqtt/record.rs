//! Keeps the proxy's *record* up to date: a file in the broker's directory with the proxy's options and current
//! problems.

use std::fs::{File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf, absolute};
use std::time::Duration;

use glocal_files::Draft;
use glocal_protocol::proxies::{self, DIRECTORY, FILE_MODE, Record, lock_file_of};

use super::{Parts, Proxy, Settings};
use crate::ProxyError;

/// Interval at which the problems are polled.
const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// Number of attempts to take the lock. The broker holds it briefly when it checks whether the proxy is running.
const LOCK_ATTEMPTS: usize = 20;
const LOCK_PAUSE: Duration = Duration::from_millis(50);

pub(super) async fn keep(proxy: &Proxy, directory: &Path, options: Vec<String>) -> Result<(), ProxyError> {
    let address =
        proxy.ports.first().map(|(_, address)| format!("{}-{}", address.ip(), address.port())).unwrap_or_default();
    let file = directory.join(DIRECTORY).join(format!("{}.json", address.replace("::", "ip6-").replace(':', ".")));
    let begin = async {
        proxies::share_directory(directory)?;
        let lock = lock(&lock_file_of(&file)).await?;
        let record = Record { problems: proxy.parts.troubles(), ..record_of(&proxy.settings, options)? };
        write(&file, &record)?;
        io::Result::Ok((lock, record))
    };
    let (lock, record) = begin.await.map_err(ProxyError::of_file(&file))?;
    forget_earlier(directory, &record);
    tokio::spawn(follow(proxy.parts.clone(), file, record, lock));
    Ok(())
}

async fn lock(path: &Path) -> io::Result<File> {
    let lock = File::options().append(true).create(true).open(path)?;
    lock.set_permissions(Permissions::from_mode(FILE_MODE))?;
    for _ in 0..LOCK_ATTEMPTS {
        if lock.try_lock().is_ok() {
            return Ok(lock);
        }
        tokio::time::sleep(LOCK_PAUSE).await;
    }
    Err(io::Error::other("another proxy with this address keeps it"))
}

fn record_of(settings: &Settings, options: Vec<String>) -> io::Result<Record> {
    let tls =
        settings.tls.as_ref().map(|(chain, key)| io::Result::Ok((absolute(chain)?, absolute(key)?))).transpose()?;
    Ok(Record {
        options,
        logins: absolute(&settings.logins)?,
        devices: absolute(&settings.devices)?,
        tls,
        problems: Vec::new(),
    })
}

fn write(file: &Path, record: &Record) -> io::Result<()> {
    let mut draft = Draft::begin(file, FILE_MODE)?;
    draft.set_mode(FILE_MODE)?;
    draft.write_all(&serde_json::to_vec_pretty(record)?)?;
    draft.replace()
}

/// Deletes the records that earlier runs of this proxy have left with other ports.
fn forget_earlier(directory: &Path, own: &Record) {
    let is_own =
        |record: &Record| absolute(directory.join(DIRECTORY).join(&record.logins)).is_ok_and(|path| path == own.logins);
    for earlier in proxies::records_in(directory) {
        if earlier.record.as_ref().is_some_and(is_own) && !earlier.is_running() {
            let _ = std::fs::remove_file(lock_file_of(&earlier.file));
            let _ = std::fs::remove_file(&earlier.file);
        }
    }
}

/// Updates the record when the problems change. It writes only changes, because sites run on flash storage. A failed
/// write is retried at the next poll.
async fn follow(parts: Parts, file: PathBuf, mut written: Record, _lock: File) {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let (parts, file, earlier) = (parts.clone(), file.clone(), written.clone());
        let update = move || {
            let record = Record { problems: parts.troubles(), ..earlier.clone() };
            if record != earlier && write(&file, &record).is_ok() { Some(record) } else { None }
        };
        if let Ok(Some(record)) = tokio::task::spawn_blocking(update).await {
            written = record;
        }
    }
}
