//! Tests of writes, and of what stays after their failures.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt as _;
use std::time::SystemTime;

use super::*;

fn names(directory: &Path) -> Vec<String> {
    let mut names: Vec<_> =
        directory.read_dir().unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

fn mode(path: &Path) -> u32 {
    path.metadata().unwrap().permissions().mode() & 0o777
}

#[test]
fn a_draft_is_secret_before_its_content_and_the_old_file_stays_until_the_end() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("key");
    create(&path, b"old", PUBLIC).unwrap();
    let mut draft = Draft::begin(&path, SECRET).unwrap();
    assert_eq!(draft.file().metadata().unwrap().permissions().mode() & 0o777, SECRET);
    draft.write_all(b"new").unwrap();
    assert_eq!(fs::read(&path).unwrap(), b"old");
    draft.replace().unwrap();
    assert_eq!(fs::read(&path).unwrap(), b"new");
    assert_eq!(mode(&path), SECRET);
    assert_eq!(names(directory.path()), ["key"]);
}

#[test]
fn a_failed_write_changes_nothing_and_leaves_no_draft() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    create(&path("file"), b"old", SECRET).unwrap();
    fs::create_dir(path("folder")).unwrap();
    std::os::unix::fs::symlink("nowhere", path("link")).unwrap();

    let failures = [
        (create(&path("file"), b"new", SECRET), ErrorKind::AlreadyExists),
        (create(&path("link"), b"new", SECRET), ErrorKind::AlreadyExists),
        (replace(&path("folder"), b"new", SECRET), ErrorKind::IsADirectory),
        (replace(&path("missing/file"), b"new", SECRET), ErrorKind::NotFound),
        (replace(&path("file/file"), b"new", SECRET), ErrorKind::NotADirectory),
        (replace(&path(&"n".repeat(300)), b"new", SECRET), ErrorKind::InvalidFilename),
        (make_directory(&path("file/folder"), SECRET_DIRECTORY), ErrorKind::NotADirectory),
    ];
    for (result, kind) in failures {
        let error = result.unwrap_err();
        assert_eq!(error.kind(), kind);
        assert!(!error.to_string().contains(".part"), "{error}");
    }
    let mut abandoned = Draft::begin(&path("file"), SECRET).unwrap();
    abandoned.write_all(b"half").unwrap();
    drop(abandoned);

    assert_eq!(names(directory.path()), ["file", "folder", "link"]);
    assert_eq!(fs::read(path("file")).unwrap(), b"old");
}

#[test]
fn a_write_follows_links_and_a_revision_keeps_the_mode() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    make_directory(&path("repository"), SECRET_DIRECTORY).unwrap();
    for (target, link) in [("repository/link", "plan"), ("plan", "repository/link"), ("loop", "loop"), (".", "here")] {
        std::os::unix::fs::symlink(target, path(link)).unwrap();
    }
    replace(&path("plan"), b"first", SECRET).unwrap();
    assert_eq!(fs::read(path("repository/plan")).unwrap(), b"first");

    fs::set_permissions(path("plan"), fs::Permissions::from_mode(0o640)).unwrap();
    let mut draft = Draft::revise(&path("plan")).unwrap();
    draft.write_all(b"second").unwrap();
    draft.replace().unwrap();
    assert_eq!(fs::read(path("repository/plan")).unwrap(), b"second");
    assert_eq!(mode(&path("repository/plan")), 0o640);
    for link in ["loop", "here"] {
        assert_eq!(replace(&path(link), b"", SECRET).unwrap_err().kind(), ErrorKind::Other);
    }
    assert!(["plan", "repository/link", "loop", "here"].iter().all(|link| path(link).is_symlink()));
}

#[test]
fn a_link_that_another_user_may_have_made_redirects_no_write() {
    let directory = tempfile::tempdir().unwrap();
    let [shared, link, file] = ["shared", "shared/link", "file"].map(|name| directory.path().join(name));
    create(&file, b"old", SECRET).unwrap();
    make_directory(&shared, SECRET_DIRECTORY).unwrap();
    std::os::unix::fs::symlink(&file, &link).unwrap();
    let assert_refused = || {
        assert!(replace(&link, b"new", SECRET).unwrap_err().to_string().contains("another user"));
        assert!(Draft::revise(&link).is_err());
        assert_eq!(fs::read(&link).unwrap(), b"old");
    };

    fs::set_permissions(&shared, fs::Permissions::from_mode(0o777)).unwrap();
    assert_refused();
    fs::set_permissions(&shared, fs::Permissions::from_mode(0o1777)).unwrap();
    assert_eq!(follow(&link).unwrap(), file);
    // Only root can give a file away.
    if rustix::process::geteuid().is_root() {
        for foreign in [&link, &shared] {
            std::os::unix::fs::lchown(foreign, Some(65534), None).unwrap();
            assert_refused();
            std::os::unix::fs::lchown(foreign, Some(0), None).unwrap();
        }
    }
}

#[test]
fn two_writers_of_one_file_do_not_mix_their_drafts() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("file");
    let mut slow = Draft::begin(&path, SECRET).unwrap();
    slow.write_all(b"sl").unwrap();
    replace(&path, b"faster", SECRET).unwrap();
    slow.write_all(b"ow").unwrap();
    slow.replace().unwrap();
    assert_eq!(fs::read(&path).unwrap(), b"slow");
}

#[test]
fn only_new_directories_get_the_mode() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o750)).unwrap();
    make_secret_directories(&path("a/b/.")).unwrap();
    make_secret_directories(directory.path()).unwrap();
    make_directory(&path("c/d"), SECRET_DIRECTORY).unwrap();
    assert_eq!(["", "a", "a/b", "c/d"].map(|name| mode(&path(name))), [0o750, 0o700, 0o700, 0o700]);
}

#[test]
fn only_the_stale_drafts_of_killed_processes_are_removed() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("file");
    fs::File::create(&path).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    let stale = Draft::begin(&path, SECRET).unwrap();
    stale.file().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    std::mem::forget(stale);
    let recent = Draft::begin(&directory.path().join("recent"), SECRET).unwrap();

    remove_stale_drafts(directory.path());
    recent.create().unwrap();
    assert_eq!(names(directory.path()), ["file", "recent"]);
}

#[test]
fn a_read_takes_the_limit_and_refuses_one_byte_more() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("file");
    fs::write(&path, "12345").unwrap();
    assert_eq!(read(&path, 5).unwrap(), b"12345");
    assert_eq!(read(&path, 4).unwrap_err().kind(), ErrorKind::FileTooLarge);
    assert_eq!(read(Path::new("/dev/zero"), 4).unwrap_err().kind(), ErrorKind::FileTooLarge);
}
