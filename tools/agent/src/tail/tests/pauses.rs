//! Logs whose topic takes no records.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::agent::{Agent, agent_before_banner, assert_delivers_all};
use super::simulation::{LOG, Mode, Setup, Simulation, Step, copy};
use crate::config::{Config, Files};
use crate::tail::{Output, Save, Saved};

#[test]
fn a_paused_log_is_not_read_but_its_beginning_is_saved_at_once() {
    let mut disk = agent_before_banner().tail.disk;
    disk.perform(Step::Write(1));
    let mut tail = Agent::start(disk, BTreeMap::new(), Vec::new()).tail;
    tail.set_paused(&Config::default().topic_of(None), true);

    tail.notice(&LOG.into());
    assert!(!tail.step());
    assert!(matches!(
        tail.take_output()[..],
        [Output::Sighting(..), Output::Cursor(_, Some(_), Save::AtOnce)]
    ));
    assert!(!tail.is_idle());
}

/// An agent with a paused topic, which has seen `rotations` rotations that keep only the newest rotated file.
/// Each file has one line. Also returns the commit before them.
fn paused_over(rotations: usize) -> (Agent, (BTreeMap<Arc<str>, Saved>, usize)) {
    let setup =
        Setup { mode: Mode::Rename, pattern: LOG, has_birth: true, compresses: false, banner: 0, padding: 0 };
    let mut agent = Agent::start(Simulation::new(setup, 0), BTreeMap::new(), Vec::new());
    agent.poll(0, 1);
    let committed = agent.commit();

    agent.tail.set_paused(&Config::default().topic_of(None), true);
    for _ in 0..rotations {
        agent.tail.disk.perform(Step::Write(1));
        agent.tail.disk.perform(Step::Rename(LOG.into(), format!("{LOG}.1")));
        agent.tail.disk.perform(Step::Reopen);
        agent.poll(10, 1);
    }
    (agent, committed)
}

#[test]
fn a_paused_log_keeps_some_deleted_files_open_and_reports_each_other_one() {
    let (mut agent, _) = paused_over(20);
    agent.poll(4_000, 1);
    assert_eq!((agent.tail.disk.lost_files, agent.delivered.len()), (11, 0));

    agent.tail.set_paused(&Config::default().topic_of(None), false);
    agent.poll(10, 100);
    let expected = Vec::from_iter((0..8).chain([19]).map(|number| format!("{LOG} {number:06}")));
    assert_eq!((agent.tail.disk.lost_files, agent.delivered), (11, expected));
}

#[test]
fn files_that_only_a_killed_run_has_seen_are_reported_when_they_have_gone() {
    let (agent, mut committed) = paused_over(5);
    let mut agent = agent.restart(&mut committed);
    (0..3).for_each(|_| agent.poll(4_000, 10));
    assert_eq!((agent.tail.disk.lost_files, agent.delivered), (4, vec![format!("{LOG} 000004")]));
}

const FRONT: &str = "2025-06-01T10:00:00Z stdout P front\n";
const BACK: &str = "2025-06-01T10:00:01Z stdout F back\n";
const NEXT: &str = "2025-06-01T10:00:02Z stdout F next\n";

#[test]
fn a_partial_line_is_not_joined_with_the_first_line_after_a_lost_file() {
    let (mut agent, _) = paused_over(0);
    agent.tail.set_paused(&Config::default().topic_of(None), false);
    agent.tail.disk.perform(Step::WriteText(FRONT));
    agent.poll(10, 10);
    let mut committed = agent.commit();

    agent.tail.disk.perform(Step::WriteText(BACK));
    agent.tail.disk.perform(Step::Remove(LOG.into()));
    agent.tail.disk.perform(Step::Reopen);
    agent.tail.disk.perform(Step::WriteText(NEXT));
    let mut agent = agent.restart(&mut committed);
    (0..5).for_each(|_| agent.poll(4_000, 10));

    let expected = vec![format!("{LOG} front"), format!("{LOG} next")];
    assert_eq!((agent.tail.disk.lost_files, agent.delivered), (1, expected));
}

#[test]
fn a_partial_line_ends_at_a_gap_that_was_known_before_the_line_was_read() {
    let (mut agent, _) = paused_over(0);
    // The first eight stay open, and the ninth is lost.
    for text in [NEXT; 7].into_iter().chain([FRONT, BACK, NEXT]) {
        agent.tail.disk.perform(Step::WriteText(text));
        agent.tail.disk.perform(Step::Rename(LOG.into(), format!("{LOG}.1")));
        agent.tail.disk.perform(Step::Reopen);
        agent.poll(10, 1);
    }
    agent.poll(4_000, 1);
    assert_eq!(agent.tail.disk.lost_files, 1);

    agent.tail.set_paused(&Config::default().topic_of(None), false);
    agent.poll(10, 100);
    assert_eq!(agent.delivered[7..], [format!("{LOG} front"), format!("{LOG} next")]);
}

#[test]
fn an_unended_last_line_of_a_finished_file_begins_no_record_across_a_gap() {
    let files = || Files { multiline: Some("^begin".into()), ..Files::with_paths(vec![LOG.into()]) };
    let topic = Config::default().topic_of(None);
    let mut agent = Agent::start_with(files(), paused_over(0).0.tail.disk, BTreeMap::new(), Vec::new());

    agent.tail.disk.perform(Step::WriteText("begin of the first"));
    agent.poll(10, 10);
    agent.tail.disk.perform(Step::Rename(LOG.into(), format!("{LOG}.1")));
    agent.tail.disk.perform(Step::Reopen);
    agent.tail.disk.perform(Step::WriteText("begin of the lost\n"));
    agent.poll(10, 10);
    let (state, _) = agent.commit();

    let mut disk = agent.tail.disk;
    disk.perform(Step::Remove(LOG.into()));
    disk.perform(Step::Reopen);
    disk.perform(Step::WriteText("rest of the lost\n"));
    let mut agent = Agent::start_with(files(), disk, state, Vec::new());
    agent.tail.set_paused(&topic, true);
    (0..3).for_each(|_| agent.poll(4_000, 10));

    agent.tail.set_paused(&topic, false);
    (0..5).for_each(|_| agent.poll(4_000, 10));
    let expected = vec![format!("{LOG} begin of the first"), format!("{LOG} rest of the lost")];
    assert_eq!((agent.tail.disk.lost_files, agent.delivered), (1, expected));
}

#[test]
fn deleted_files_are_read_in_order_after_reloads_and_then_closed() {
    let (agent, mut committed) = paused_over(5);
    let mut agent = agent.reload(&mut committed).reload(&mut committed);
    (0..5).for_each(|_| agent.poll(4_000, 10));

    let expected = Vec::from_iter((0..5).map(|number| format!("{LOG} {number:06}")));
    assert_eq!((agent.tail.disk.lost_files, agent.delivered), (0, expected));
    assert_eq!(agent.tail.disk.open.len(), 1);
}

#[test]
fn the_deleted_copy_of_a_truncated_file_is_read_on_after_a_reload() {
    let (mut agent, _) = paused_over(0);
    agent.tail.set_paused(&Config::default().topic_of(None), false);
    agent.tail.disk.perform(Step::Write(1));
    agent.poll(10, 10);
    let mut committed = agent.commit();

    agent.tail.set_paused(&Config::default().topic_of(None), true);
    agent.tail.disk.perform(Step::Write(2));
    copy(&mut agent.tail.disk, "", ".1");
    agent.tail.disk.perform(Step::Truncate);
    agent.poll(10, 10);
    agent.tail.disk.perform(Step::Remove(format!("{LOG}.1")));
    agent.tail.disk.perform(Step::Write(1));

    assert_delivers_all(agent.reload(&mut committed));
}
