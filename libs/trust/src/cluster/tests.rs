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
fn issued_keys_are_p256_whatever_the_librarys_default_is() {
    let issued = credentials(&ClusterSecret::generate()).authority().issue_server(&[]).unwrap();
    assert!(issued.certified.key.choose_scheme(&[rustls::SignatureScheme::ECDSA_NISTP256_SHA256]).is_some());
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
    let policy = Policy { epoch: 3, mode: Mode::Required, was_opened: false, secret: old.rotated() };
    assert_eq!(Policy::open(&policy.seal(), &old).as_ref(), Some(&policy));
    assert_eq!(Policy::open(&policy.seal(), &old.for_witness()), None);
    let by_old = Policy { epoch: 4, mode: Mode::Open, was_opened: false, secret: old };
    assert_eq!(Policy::open(&by_old.seal(), &policy.secret), None);
}

#[test]
fn only_an_opening_counts_as_one_also_in_a_policy_of_an_older_version() {
    let was_opened_by_old_version = |epoch: u64, secret: &ClusterSecret| {
        let bytes = [&[0][..], &epoch.to_be_bytes(), secret.to_text().as_bytes()].concat();
        Policy::decode(&bytes).unwrap().was_opened
    };

    let mut secret = ClusterSecret::generate();
    for epoch in 0..6 {
        assert!(!was_opened_by_old_version(epoch, &secret), "{epoch} steps of rotations");
        assert!(was_opened_by_old_version(epoch + 1, &secret), "and one other change");
        for was_opened in [false, true] {
            let policy = Policy { epoch: 3, mode: Mode::Open, was_opened, secret: secret.clone() };
            assert_eq!(Policy::decode(&policy.encode()), Some(policy));
        }
        secret = if secret.is_rotating() { secret.without_previous() } else { secret.rotated() };
    }
}

fn identify(secret: &ClusterSecret, certificate: &IssuedCertificate) -> Option<Subject> {
    credentials(secret).authority().identify(&certificate.certified.cert)
}

#[test]
fn a_certificate_says_which_kind_of_user_it_is_for() {
    let own = credentials(&ClusterSecret::generate());
    let authority = own.authority();
    let seen = own.authority().seen();
    let issued =
        [Authority::issue_client, Authority::issue_registry_client, Authority::issue_unmarked_client].map(
            |issue| authority.identify(&issue(authority, "ops").unwrap().certified.cert).unwrap().to_string(),
        );
    assert_eq!(issued, ["user ops", "registry user ops", "user or registry user ops"]);
    assert_eq!(authority.identify(&own.identity().certified.cert), Some(Subject::Server));
    assert_eq!(seen.borrow().len(), 3);
}

#[test]
fn a_replacement_opens_only_for_its_recipients() {
    let old = ClusterSecret::generate();
    let [server, witness, former] = [(); 3].map(|()| ExchangeKey::generate());
    let recipient = |key: &ExchangeKey, is_witness| Recipient { key: key.public().to_vec(), is_witness };
    let policy =
        Policy { epoch: 1, mode: Mode::Required, was_opened: false, secret: old.replacing([].into()) };
    let record = policy.seal_for(&[recipient(&server, false), recipient(&witness, true)]);
    assert_eq!(Policy::open_as(&record, &old, &server).as_ref(), Some(&policy));
    assert_eq!(Policy::open_as(&record, &old.for_witness(), &witness), Some(policy.for_witness()));
    assert_eq!(Policy::open(&record, &policy.secret).as_ref(), Some(&policy));
    assert!(Policy::is_replacement_of(&record, &old));
    assert!(!Policy::is_replacement_of(&record, &policy.secret));
    for record in [record, policy.seal(), policy.for_witness().seal()] {
        assert_eq!(Policy::open_as(&record, &old, &former), None);
        assert_eq!(Policy::open_as(&record, &old.for_witness(), &former), None);
        assert_eq!(Policy::open_as(&record, &old, &witness), None);
    }
    let forged = Policy { secret: ClusterSecret::generate().replacing([].into()), ..policy };
    assert_eq!(Policy::open_as(&forged.seal_for(&[recipient(&server, false)]), &old, &server), None);
}

#[test]
fn a_replacement_lists_its_recipients_for_holders_of_the_old_secret() {
    let old = ClusterSecret::generate();
    let [server, witness, restarted] = [(); 3].map(|()| ExchangeKey::generate());
    let recipient = |key: &ExchangeKey, is_witness| Recipient { key: key.public().to_vec(), is_witness };
    let policy =
        Policy { epoch: 1, mode: Mode::Required, was_opened: false, secret: old.replacing([].into()) };
    let record = policy.seal_for(&[recipient(&server, false), recipient(&witness, true)]);

    assert!(Policy::is_addressed_to(&record, &old, server.public()));
    assert!(Policy::is_addressed_to(&record, &old, witness.public()));
    assert!(!Policy::is_addressed_to(&record, &old, restarted.public()));
    assert!(!Policy::is_addressed_to(&record, &ClusterSecret::generate(), server.public()));
    assert!(!Policy::is_addressed_to(&record, &policy.secret, server.public()), "an applied step can resume");
    assert!(!String::from_utf8(policy.seal()).unwrap().contains("recipient_keys"));

    // An older version sees the list as an unknown field, and writes none.
    let unlisted = String::from_utf8(record).unwrap().replace("recipient_keys", "unknown").into_bytes();
    assert!(!Policy::is_addressed_to(&unlisted, &old, server.public()));
    assert_eq!(Policy::open_as(&unlisted, &old, &server), Some(policy));
}

#[test]
fn a_replaced_secret_keeps_its_clients_and_makes_no_new_ones() {
    let old = ClusterSecret::generate();
    let former = credentials(&old);
    let [known, forged] = [(); 2].map(|()| former.authority().issue_client("ops").unwrap());
    let pinned = || [Fingerprint::of(known.leaf())].into();
    let both = old.replacing(pinned());
    assert!(accepts(&old, &both) && accepts(&both, &old));
    let new = both.supersede_previous();
    let again = new.rotated().replacing(pinned()).supersede_previous();
    for secret in [&new, &new.rotated(), &again] {
        assert_eq!(ClusterSecret::parse(secret.to_text().as_bytes()).as_ref(), Ok(secret));
        assert!(accepts(&old, secret), "a client that has the old ca.pem trusts the servers");
        assert!(matches!(identify(secret, &known), Some(Subject::User { .. })));
        assert_eq!(identify(secret, &forged), Some(Subject::Superseded));
        assert_eq!(identify(secret, former.identity()), Some(Subject::Superseded));
        assert!(!accepts(&secret.for_witness(), &old.for_witness()), "the peer ports");
    }
    assert_eq!(credentials(&new).authority().pem().matches("BEGIN").count(), 1);
    assert_eq!(identify(&new.without_previous(), &known), None);
    assert_eq!(*new.unwrap("/a", &old.wrap("/a", b"value")).unwrap(), b"value");
}

#[test]
fn failed_logins_do_not_crowd_out_a_change_of_the_mode() {
    let trust = Trust::fixed(Mode::Required, ClusterSecret::generate());
    (0..5000).for_each(|_| trust.report_failed_login(([10, 0, 0, 1], 1).into(), "digest", None));
    trust.apply(&Policy { epoch: 1, mode: Mode::Open, ..trust.policy().unwrap() }).unwrap();
    let notices = trust.take_notices();
    assert!(notices.len() < 5000 && trust.take_notices().is_empty());
    assert!(matches!(
        notices.last(),
        Some(Notice::PolicyChanged { modes: [Mode::Required, Mode::Open], .. })
    ));
}

proptest! {
    #[test]
    fn only_its_recipient_opens_an_unchanged_message(plain: Vec<u8>, at: prop::sample::Index) {
        let key = ExchangeKey::generate();
        let mut sealed = ExchangeKey::seal(key.public(), &plain).unwrap();
        prop_assert_eq!(&*key.open(&sealed).unwrap(), &plain);
        prop_assert!(ExchangeKey::generate().open(&sealed).is_none());
        let at = at.index(sealed.len());
        prop_assert!(key.open(&sealed[..at]).is_none());
        sealed[at] ^= 1;
        prop_assert!(key.open(&sealed).is_none());
    }

    #[test]
    fn a_changed_character_is_noticed_and_not_quoted(at in 0..64_usize, character in b'0'..b'z') {
        let mut text = ClusterSecret::generate().to_text().as_bytes().to_vec();
        prop_assume!(std::mem::replace(&mut text[at], character) != character);
        let error = ClusterSecret::parse(&text).unwrap_err().to_string();
        prop_assert!(!error.contains(std::str::from_utf8(&text[30..40]).unwrap()));
    }
}

#[test]
fn random_bytes_are_a_secret_only_at_full_length() {
    let parse = |text: String| ClusterSecret::parse(format!("loggos-random-1:{text}").as_bytes());
    let secret = parse("+/".repeat(21) + "A=").expect("32 bytes");
    assert!(secret.to_text().starts_with("loggos-secret-1:-_-_"));
    assert!(parse("+/".repeat(20)).is_err() && parse(String::new()).is_err());
}
