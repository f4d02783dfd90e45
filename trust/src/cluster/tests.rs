//! The secret, its authority and its policy, through their public items.

use proptest::prelude::*;

use super::*;

fn credentials(secret: &ClusterSecret) -> Credentials {
    Credentials::new(secret.clone(), &[]).unwrap()
}

fn accepts(verifier: &ClusterSecret, holder: &ClusterSecret) -> bool {
    credentials(verifier).authority().identify(&credentials(holder).identity().certified.cert)
        == Some(Subject::Server)
}

#[test]
fn a_secret_reads_back_however_an_editor_saved_it() {
    let secret = ClusterSecret::generate().rotated().rotated();
    let windows = format!("\u{feff}# ours\r\n{}\r\n", secret.to_text().replace('\n', " \r\n"));
    let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [secret.to_text().trim().as_bytes(), windows.as_bytes(), &utf16] {
        assert_eq!(ClusterSecret::parse(bytes).as_ref(), Ok(&secret));
    }
}

#[test]
fn servers_accept_each_other_during_a_rotation_and_not_across_its_end() {
    let old = ClusterSecret::generate();
    let both = old.rotated();
    let new = both.without_previous();
    assert!(accepts(&old, &both) && accepts(&both, &old) && accepts(&new, &both) && accepts(&both, &new));
    assert!(!accepts(&new, &old) && !accepts(&old, &new));
    assert!(!accepts(&old, &old.for_witness()), "a witness is no server to a broker");
    let wrapped = old.wrap("/a", b"value");
    assert_eq!(*new.unwrap("/a", &wrapped).unwrap(), b"value");
    assert!(new.unwrap("/b", &wrapped).is_none());
}

#[test]
fn no_user_name_makes_a_server() {
    let own = credentials(&ClusterSecret::generate());
    for user in ["app", "Loggos server", authority::SERVER_NAME, "zoë, O=x"] {
        let subject = own.authority().identify(&own.authority().issue_client(user).unwrap().certified.cert);
        assert!(matches!(subject, Some(Subject::User { name, .. }) if name == user));
    }
}

#[test]
fn a_policy_opens_only_for_the_secrets_that_it_trusts() {
    let old = ClusterSecret::generate();
    let policy = Policy { epoch: 3, mode: Mode::Required, secret: old.rotated() };
    assert_eq!(Policy::open(&policy.seal(), &old).as_ref(), Some(&policy));
    assert_eq!(Policy::open(&policy.seal(), &old.for_witness()), None);
    let by_old = Policy { epoch: 4, mode: Mode::Open, secret: old };
    assert_eq!(Policy::open(&by_old.seal(), &policy.secret), None);
}

#[test]
fn a_restart_keeps_the_policy_and_a_failed_write_never_opens_a_server() {
    let policy = Policy { epoch: 2, mode: Mode::Required, secret: ClusterSecret::generate() };
    for blocked in ["security.json.new", "secret.new"] {
        let dir = tempfile::tempdir().unwrap();
        let start = || {
            Trust::open(TrustOptions { data_dir: Some(dir.path().to_owned()), ..TrustOptions::default() })
                .unwrap()
        };
        std::fs::create_dir(dir.path().join(blocked)).unwrap();
        assert!(start().apply(&policy).is_err());
        assert_eq!(start().policy(), None);
        std::fs::remove_dir(dir.path().join(blocked)).unwrap();
        start().apply(&policy).unwrap();
        start().apply(&Policy { epoch: 1, mode: Mode::Open, ..policy.clone() }).unwrap();
        assert_eq!(start().policy().as_ref(), Some(&policy));
    }
}

proptest! {
    #[test]
    fn a_changed_character_is_noticed_and_not_quoted(at in 0..64_usize, character in b'0'..b'z') {
        let mut text = ClusterSecret::generate().to_text().as_bytes().to_vec();
        prop_assume!(std::mem::replace(&mut text[at], character) != character);
        let error = ClusterSecret::parse(&text).unwrap_err();
        prop_assert!(!error.contains(std::str::from_utf8(&text[30..40]).unwrap()));
    }
}
