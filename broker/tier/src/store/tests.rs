//! URLs, and the directory store with crashes, rivals and a missing volume.

use std::path::PathBuf;

use loggos_disk_sim::{Faults, SimDisk};
use loggos_storage::disk::Disk;

use super::*;
use crate::{LARGE_PART_BYTES, PartBuffer};

fn names(store: &dyn Store, directory: &str) -> Vec<String> {
    let mut names = Vec::new();
    store.list(directory, &mut |object| names.push(object.name)).expect("a listing");
    names.sort();
    names
}

#[test]
fn options_with_a_login_or_in_upper_case_are_hidden() {
    for (name, value) in [
        ("proxy_url", "http://user:hunter2@host"),
        ("endpoint", "http%3A%2F%2Fuser%3Ahunter2%40host"),
        ("AWS_SECRET_ACCESS_KEY", "hunter2"),
    ] {
        assert_eq!(without_secrets(&format!("s3://b?{name}={value}")), format!("s3://b?{name}=***"));
    }
}

#[test]
fn messages_have_no_credentials() {
    for url in [
        "s3://key:hunter2@bucket/prefix",
        "s3://key:hunter2/x@bucket/prefix",
        "s3://key:hunter2?x@bucket/prefix",
        "s3://bucket?secret_access_key=x@y&hunter2",
        "s4://bucket?secret_access_key=hunter2",
        "s3:/bucket?secret_access_key=hunter2",
    ] {
        let error = open(url).expect_err(url).to_string();
        assert!(!error.contains("hunter2"), "{error}");
    }
    assert_eq!(redacted("s3://bucket/prefix?secret_access_key=a@b"), "s3://bucket/prefix");
    assert_eq!(without_secrets("az://c?timeout=5s&sas_token=t"), "az://c?timeout=5s&sas_token=***");
    assert_eq!(redacted("/mnt/a@b?"), "/mnt/a@b?");
}

#[test]
fn a_crash_at_any_write_leaves_whole_objects_and_keeps_the_finished() {
    let content = |name: &str| Bytes::from(name.repeat(300));
    let written = ["parts/t/0/a", "snapshots/1", "parts/t/1/b"];
    let store_on = |disk: &SimDisk| DirectoryStore::new(Arc::new(disk.clone()), PathBuf::from("/mnt/store"));
    for crash_at in 1.. {
        let disk = SimDisk::new(crash_at, Faults { crash_at: Some(crash_at), ..Faults::default() });
        let store = store_on(&disk);
        let write = |name: &str| match name.starts_with("parts") {
            true => store.put(name, content(name)),
            false => store.create(name, content(name)),
        };
        let finished = written.iter().take_while(|name| write(name).is_ok()).count();
        let is_deleted = finished == written.len() && store.delete(&[written[0].to_owned()]).is_ok();
        let has_crashed = disk.has_crashed();
        for seed in 0..8 {
            let disk = disk.after_crash(seed, Faults::default());
            let store = store_on(&disk);
            let found = [names(&store, "parts"), names(&store, "snapshots")].concat();
            for name in &found {
                assert_eq!(store.get(name, None), Ok(content(name)), "step {crash_at}");
            }
            let has = |name: &&str| found.iter().any(|found| found == name);
            assert!(written[..finished].iter().skip(usize::from(finished == written.len())).all(has));
            assert!(!is_deleted || !has(&written[0]), "step {crash_at}");
            store.put("packs/next", content("next")).expect("a write");
            assert!(disk.list("/mnt/store/.incoming".as_ref()).expect("a listing").is_empty());
        }
        if !has_crashed {
            assert!(is_deleted && crash_at > 20);
            break;
        }
    }
}

#[test]
fn a_large_part_of_any_length_is_whole_after_a_crash() {
    for len in [LARGE_PART_BYTES, LARGE_PART_BYTES + 1, 2 * LARGE_PART_BYTES - 1] {
        let mut buffer = PartBuffer::for_batches(len);
        buffer.append(&Vec::from_iter((0..len).map(|position| (position % 251) as u8)));
        let content = Bytes::from(buffer);

        let disk = SimDisk::new(len as u64, Faults::default());
        let store_on = |disk: SimDisk| DirectoryStore::new(Arc::new(disk), PathBuf::from("/mnt/store"));
        store_on(disk.clone()).put("parts/t/0/a", content.clone()).expect("a write");

        let restarted = store_on(disk.after_crash(0, Faults::default()));
        assert!(restarted.get("parts/t/0/a", None) == Ok(content), "{len} bytes");
    }
}

#[test]
fn a_full_store_takes_snapshots_and_no_records_until_its_reserve_is_whole_again() {
    let disk = SimDisk::new(1, Faults::default());
    let store = DirectoryStore::new(Arc::new(disk.clone()), PathBuf::from("/mnt/store"));
    let content = |len: usize| Bytes::from(vec![1; len]);
    store.put("parts/t/0/a", content(500_000)).expect("a write");
    assert!(disk.used_bytes() < 1 << 20, "a store without snapshots has no reserve");

    store.create("snapshots/1", content(10_000)).expect("a write");
    disk.set_faults(Faults { capacity: Some(disk.used_bytes()), ..Faults::default() });
    for number in 2..30 {
        store.create(&format!("snapshots/{number}"), content(10_000)).expect("a write");
        assert!(matches!(store.put("packs/a", content(1)), Err(StoreError::Full(_))));
    }

    store.delete(&["parts/t/0/a".to_owned()]).expect("a deletion");
    store.put("packs/a", content(10_000)).expect("a write");
}

#[test]
fn one_of_racing_creates_wins() {
    let dir = tempfile::tempdir().expect("a directory");
    let root = dir.path().join("new/store");
    let create = |writer: u8| open_directory(&root)?.create("snapshots/1", Bytes::from(vec![writer; 10]));
    let outcomes: Vec<_> = std::thread::scope(|scope| {
        let writers: Vec<_> = (0..8).map(|writer| scope.spawn(move || create(writer))).collect();
        writers.into_iter().map(|writer| writer.join().expect("no panic")).collect()
    });
    let winner =
        open_directory(&root).and_then(|store| store.get("snapshots/1", None)).expect("an object")[0];
    for (writer, outcome) in (0..).zip(outcomes) {
        let expected =
            if writer == winner { Ok(()) } else { Err(StoreError::Exists("snapshots/1".to_owned())) };
        assert_eq!((outcome, create(writer)), (expected.clone(), expected));
    }
}

#[test]
fn a_directory_is_created_late_and_an_unmounted_one_is_not_empty() {
    let dir = tempfile::tempdir().expect("a directory");
    let root = dir.path().join("store");
    let away = dir.path().join("away");
    let store = open(&format!("file://{}", root.display())).expect("a store");
    assert!(names(&*store, "parts").is_empty() && !root.exists());
    let name = "parts/t/0/a".to_owned();
    store.put(&name, Bytes::from_static(b"content")).expect("a write");
    assert_eq!(store.get(&name, Some(3..99)).expect("a range"), "tent");
    assert_eq!(store.get("../store/parts/t/0/a", None).ok(), None);

    std::fs::rename(&root, &away).expect("unmounted");
    std::fs::create_dir(&root).expect("the mount point");
    let restarted = open_directory(&root).expect("a store");
    for outcome in [
        store.list("parts", &mut drop),
        store.put("parts/t/0/b", Bytes::new()),
        store.delete(std::slice::from_ref(&name)),
        store.get(&name, None).map(drop),
        restarted.get(&name, None).map(drop),
    ] {
        assert!(matches!(outcome, Err(StoreError::Unavailable(text)) if text.contains("mounted")));
    }

    std::fs::rename(&away, &root).expect("mounted on an empty directory");
    store.delete(&[name.clone(), "parts/u/0/absent".to_owned()]).expect("a deletion");
    assert_eq!(store.get(&name, None), Err(StoreError::NotFound(name)));
    assert!(!root.join("parts/t").exists());
}
