//! Recovery on the simulated disk.

use bytes::Bytes;
use loggos_disk_sim::{Faults, SimDisk};
use loggos_protocol::ids::SessionId;
use loggos_protocol::zookeeper::Acl;

use super::*;
use crate::paxos::ballot::{Ballot, ServerId};
use crate::paxos::event::{LedgerWriteId, PaxosWrite};
use crate::tree::{ConnectionFence, CreateKind, SessionStamp, TreeWrite};

const DIR: &str = "/coordinator";
const OLD: EnsembleId = EnsembleId::new(9 << 64 | 1);
const STATE: &str = "/kafka/brokers/topics/t/partitions/0/state";
/// The survivor's nodes. The last node's creation has a vote, but is not known to be chosen.
const NODES: [(&str, &str); 11] = [
    ("/kafka", ""),
    ("/kafka/controller_epoch", "3"),
    ("/kafka/latest_producer_id_block", r#"{"version":1,"broker":1,"block_start":"0","block_end":"999"}"#),
    ("/kafka/brokers", ""),
    ("/kafka/brokers/topics", ""),
    ("/kafka/brokers/topics/t", ""),
    ("/kafka/brokers/topics/t/partitions", ""),
    ("/kafka/brokers/topics/t/partitions/0", ""),
    (STATE, r#"{"leader":2,"leader_epoch":7,"controller_epoch":3,"isr":[2,1],"later":true}"#),
    ("/ephemeral", ""),
    ("/last", "voted"),
];

fn open(disk: &SimDisk) -> Result<Survivor, RecoveryError> {
    Survivor::open(&(Arc::new(disk.clone()) as Arc<dyn Disk>), Path::new(DIR))
}

/// Server 2 of three, with one session that has created `NODES`.
fn survivor() -> SimDisk {
    let sim = SimDisk::new(1, Faults::default());
    let disk: Arc<dyn Disk> = Arc::new(sim.clone());
    let dir = Path::new(DIR);
    disk.create_dir_durably(dir).expect("a directory");
    IdentityFile::open(&disk, dir, 1).expect("a first start");
    let (ledger, _) = Ledger::open(Arc::clone(&disk), dir, 0, true).expect("a new ledger");
    disk.sync_dir(Path::new("/")).expect("a healthy disk");
    let member = |id| {
        let [peer, client, zone] = Default::default();
        EnsembleMember {
            id: ServerId::new(id),
            role: EnsembleRole::Voter,
            peer,
            bulk_port: 0,
            client,
            zone,
            token: 0,
            standing: Default::default(),
        }
    };
    let entry = EnsembleConfig::founding([1, 2, 3].map(member).into());
    let identity = StoredServerIdentity {
        ensemble: OLD,
        server: ServerId::new(2),
        founding: entry.clone(),
        entry,
        ..StoredServerIdentity::default()
    };
    IdentityFile::open(&disk, dir, 1).and_then(|mut file| file.store(identity)).expect("an identity");
    let fence = ConnectionFence(1);
    let session = SessionId::new(0x4c << 56 | 1);
    let creates = NODES.iter().zip(1..).map(|((path, data), number)| {
        let kind = if *path == "/ephemeral" { CreateKind::Ephemeral } else { CreateKind::Persistent };
        let write = TreeWrite::Create {
            path: (*path).to_owned(),
            data: Some(Bytes::from(*data)),
            acl: Acl::open(),
            kind,
        };
        TreeCommand::Write { session, stamp: SessionStamp { fence, number }, ids: Vec::new(), write }
    });
    let commands =
        [TreeCommand::CreateSession { timeout_ms: 600, password: [0; 16], fence }].into_iter().chain(creates);
    let ledger = Arc::new(ledger);
    let ballot = Ballot::of(1, ServerId::FIRST);
    for (command, slot) in commands.zip(1..) {
        let value = SlotValue::batch(Timestamp::new(1000), vec![command.encode()]);
        let write = PaxosWrite {
            ticket: LedgerWriteId(slot),
            promise: Some(ballot),
            records: vec![LedgerRecord::Accepted { ballot, slot: Slot::new(slot), value }],
            chosen_upto: Slot::new(slot - 1),
            uncertain: false,
        };
        ledger.persist(write, Arc::new(|result| assert!(result.is_ok())));
    }
    sim
}

#[test]
fn a_survivor_keeps_its_votes_ends_sessions_and_skips_counters() {
    let disk = survivor();
    let before = open(&disk).expect("a survivor");
    let preview = before.preview().clone();
    assert_eq!((preview.unconfirmed, preview.sessions, preview.partitions), (1, 1, 1));
    assert!(!before.is_standalone() && !before.has_majority(&[]));
    assert!(before.recover().expect("a healthy disk").succeeds(OLD));
    let after = open(&disk).expect("an ensemble");
    assert!(after.is_standalone() && after.preview().zxid > preview.zxid + (1 << 31));
    let text = |path| String::from_utf8(after.tree.data(path).expect(path).into()).expect("text");
    assert_eq!((text("/last").as_str(), text("/kafka/controller_epoch").as_str()), ("voted", "100003"));
    assert!(text(STATE).contains(r#""leader_epoch":100007"#) && text(STATE).contains(r#""later":true"#));
    assert!(text("/kafka/latest_producer_id_block").contains(r#""block_end":"4294968295""#));
    assert_eq!((after.tree.stat("/ephemeral"), after.tree.session_count()), (None, 0));
}

mod system_tests {
    use super::*;

    #[test]
    fn a_crash_at_any_step_loses_nothing_and_never_shrinks_the_old_ensemble() {
        let original = survivor();
        for step in 1.. {
            let disk = original.after_crash(step, Faults::default());
            let opened = open(&disk).expect("a survivor");
            disk.set_faults(Faults { crash_at: Some(disk.steps() + step), ..Faults::default() });
            let is_done = opened.recover().is_ok();
            let disk = disk.after_crash(step, Faults::default());
            let mut again = open(&disk).expect("it opens after a crash");
            if !again.is_standalone() {
                assert!(!is_done, "a finished recovery is durable");
                again.recover().expect("it is repeated");
                again = open(&disk).expect("an ensemble");
            }
            assert!(again.is_standalone() && again.preview().ensemble.succeeds(OLD), "step {step}");
            assert_eq!(again.tree.data("/last").as_deref(), Some(&b"voted"[..]), "step {step}");
            if is_done {
                return assert!(step > 5, "the crashes were injected");
            }
        }
    }
}

#[test]
fn corrupt_votes_are_reported_and_do_not_outlast_the_recovery() {
    let disk = survivor();
    let votes = Path::new(DIR).join("votes");
    let first = disk.list(&votes).expect("a journal").into_iter().find(|file| file.name.starts_with('0'));
    disk.rot(&votes.join(first.expect("a file").name), 100);
    let before = open(&disk).expect("a survivor");
    assert!(before.preview().has_lost_votes);
    before.recover().expect("a healthy disk");
    assert!(open(&disk).expect("an ensemble").is_standalone());
}

#[test]
fn the_last_voter_needs_a_recovery_until_its_membership_governs() {
    let disk = survivor();
    let Survivor { ledger, mut config, preview, .. } = open(&disk).expect("a survivor");
    config.members.retain(|member| member.id.raw() == preview.server);
    let slot = Slot::new(preview.slot).next();
    let value = SlotValue::Config { config: Arc::new(config), time: Timestamp::new(1000) };
    let records = vec![LedgerRecord::Learned { slot, value }];
    let write =
        PaxosWrite { ticket: LedgerWriteId(1), promise: None, records, chosen_upto: slot, uncertain: false };
    Arc::new(ledger).persist(write, Arc::new(|result| assert!(result.is_ok())));

    let stuck = open(&disk).expect("a survivor");
    assert!(!stuck.is_standalone() && !stuck.has_majority(&[]));
    stuck.recover().expect("a healthy disk");
    assert!(open(&disk).expect("an ensemble").is_standalone());
}
