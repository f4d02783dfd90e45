//! A coordinator crashes at every step of writing a member that takes several nodes.

use std::pin::pin;
use std::sync::Arc;

use futures::FutureExt;
use loggos_protocol::ids::{GroupId, MemberId};
use loggos_protocol::registry::group::{GroupMark, RunBy};
use loggos_protocol::registry::path;
use loggos_protocol::registry::record::Record;
use loggos_registry::{Claim, GroupChange, GroupNodes, GroupStore};
use parking_lot::Mutex;

use super::registry::{Session, Tree};
use super::scheduler::Chance;

/// Runs `work` in a new session, and cancels it after so many steps.
fn run<T>(tree: &Arc<Mutex<Tree>>, steps: usize, work: impl AsyncFnOnce(&GroupStore) -> T) -> Option<T> {
    let chance = Chance::new(0);
    let store = GroupStore::new(Session::new(Arc::clone(tree), Arc::clone(&chance), false));
    let mut work = pin!(work(&store));
    (0..steps).find_map(|_| {
        // Concurrent reads yield without waiting for the registry.
        let done = (0..4).find_map(|_| work.as_mut().now_or_never());
        if done.is_none() {
            chance.resume_one();
        }
        done
    })
}

async fn claim(store: &GroupStore) -> GroupNodes {
    let Ok(Claim::New(nodes) | Claim::Ours { nodes, .. }) = store.claim_group(&"g".into()).await else {
        panic!("the claim fails")
    };
    nodes
}

#[test]
fn the_next_coordinator_reads_the_old_or_the_new_value_and_leaves_no_piece() {
    let value = |unit: &[u8]| Some(unit.repeat(400_000));
    let values = [None, value(b"abc"), value(b"defgh"), value(b"i"), value(b"jkl"), None];
    let member = MemberId::new("m");
    let write = async |store: &GroupStore, nodes: &mut GroupNodes, value: &Option<Vec<u8>>| {
        let (head, members) =
            (GroupMark::new(RunBy::Broker).to_bytes(), [(member.clone(), value.clone())].into());
        store
            .keep_group(nodes, &GroupChange { head, members, ..GroupChange::default() })
            .await
            .expect("written");
    };
    for (old, new) in values.iter().zip(&values[1..]) {
        for steps in 0.. {
            let tree = Arc::default();
            let mut nodes = run(&tree, usize::MAX, claim).expect("no crash");
            run(&tree, usize::MAX, async |store| write(store, &mut nodes, old).await);
            let is_done = run(&tree, steps, async |store| write(store, &mut nodes, new).await).is_some();
            run(&tree, usize::MAX, async |store| {
                let mut nodes = claim(store).await;
                let found = nodes.members().get(&member);
                assert!(found == new.as_ref() || !is_done && found == old.as_ref(), "after {steps} steps");
                write(store, &mut nodes, &None).await;
                let pieces = store.session().children(&path::member_pieces(&GroupId::new("g"))).await;
                assert_eq!(pieces.expect("listed"), [""; 0], "after {steps} steps");
                store.delete_group(&mut nodes).await.expect("deleted");
            });
            if is_done {
                break;
            }
        }
    }
}
