//! Background tasks outside the broker whose panic must end the server.

use tokio::task::JoinHandle;

tokio::task_local! {
    static NAME: &'static str;
}

pub fn spawn<T: Send + 'static>(
    name: &'static str,
    work: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    tokio::spawn(NAME.scope(name, work))
}

/// The name of the current task if it is essential, for the panic hook.
pub fn current() -> Option<&'static str> {
    NAME.try_with(|name| *name).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_listener_is_essential_and_its_connections_are_not() {
        let names =
            spawn("listener", async { (current(), tokio::spawn(async { current() }).await.unwrap()) });
        assert_eq!(names.await.unwrap(), (Some("listener"), None));
    }
}
