//! A boxed function behaves like the `async fn` that it was written as.

use std::num::ParseIntError;
use std::pin::pin;
use std::sync::Mutex;
use std::task::{Context, Poll, Waker};

use loggos_boxed::boxed;

fn poll_once<F: Future + Send + Sync>(future: F) -> Poll<F::Output> {
    pin!(future).poll(&mut Context::from_waker(Waker::noop()))
}

struct Logged<'a>(&'a Mutex<Vec<&'static str>>, &'static str);

impl Drop for Logged<'_> {
    fn drop(&mut self) {
        self.0.lock().expect("no panic").push(self.1);
    }
}

#[boxed]
async fn never_ends(first: Logged<'_>, _unused: Logged<'_>, _: Logged<'_>) {
    let _local = Logged(first.0, "local");
    std::future::pending::<()>().await;
}

#[test]
fn a_cancelled_call_drops_its_values_as_an_async_fn_does() {
    let log = Mutex::default();
    let future = never_ends(Logged(&log, "first"), Logged(&log, "unused"), Logged(&log, "unnamed"));
    assert!(log.lock().unwrap().is_empty());
    assert!(poll_once(future).is_pending());
    assert_eq!(*log.lock().unwrap(), ["local", "unnamed", "unused", "first"]);
}

#[boxed]
async fn keyword() -> &'static str {
    "Self"
}

#[test]
fn a_string_makes_no_method_of_a_function() {
    assert_eq!(poll_once(keyword()), Poll::Ready("Self"));
}

struct Sum(u32);

impl Sum {
    #[boxed]
    async fn add(&mut self, mut text: &str, (low, high): (u32, u32)) -> Result<&u32, ParseIntError> {
        text = text.trim();
        self.0 += text.parse::<u32>()?.clamp(low, high);
        Ok(&self.0)
    }
}

#[test]
fn a_method_runs_when_it_is_polled_and_may_borrow() {
    let mut sum = Sum(1);
    drop(sum.add("5", (0, 9)));
    assert_eq!(poll_once(sum.add(" 20", (0, 9))), Poll::Ready(Ok(&10)));
    assert!(matches!(poll_once(sum.add("x", (0, 9))), Poll::Ready(Err(_))));
}

struct Pair<'a> {
    used: Logged<'a>,
    _unused: Logged<'a>,
}

impl Pair<'_> {
    #[boxed]
    async fn close(self) -> usize {
        self.used.0.lock().expect("no panic").len()
    }
}

#[test]
fn all_of_self_lives_until_the_method_returns() {
    let log = Mutex::default();
    let pair = Pair { used: Logged(&log, "used"), _unused: Logged(&log, "unused") };
    assert_eq!(poll_once(pair.close()), Poll::Ready(0));
    assert_eq!(*log.lock().unwrap(), ["used", "unused"]);
}
