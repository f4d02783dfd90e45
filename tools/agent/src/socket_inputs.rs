//! The sockets of `[[lines]]` and `[[syslog]]`. They outlive a reload with their connections, so that senders
//! lose nothing to it.

use std::sync::Arc;

use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::config::{Config, Listener};
use crate::error::AgentError;
use crate::listener::{self, Format, ListenError, Socket};
use crate::sockets::{self, CurrentOutlet, Outlet};

/// The sockets, in the order of the configuration.
#[derive(Debug, Default)]
pub struct SocketInputs(Vec<SocketInput>);

#[derive(Debug)]
struct SocketInput {
    options: Listener,
    format: Format,
    address: String,
    /// The socket, until a task reads it.
    unread: Option<Socket>,
    /// The outlet of that task.
    outlet: Option<watch::Sender<Arc<Outlet>>>,
    task: JoinSet<()>,
}

impl SocketInputs {
    /// Keeps the sockets that `config` still names, closes the others, and binds the new ones. The kernel
    /// buffers what those receive until `serve`. After an error, the kept sockets are still open.
    pub async fn bind(&mut self, config: &Config) -> Result<(), ListenError> {
        let lines = config.lines.iter().map(|options| (options, Format::Lines));
        let syslog = config.syslog.iter().map(|options| (options, Format::Syslog));

        let mut old = std::mem::take(&mut self.0);
        let mut new = Vec::new();
        for (index, (options, format)) in lines.chain(syslog).enumerate() {
            let same =
                old.iter().position(|input| input.options.listen == options.listen && input.format == format);
            // A socket whose file has gone is bound again.
            if let Some(same) = same
                && listener::set_mode(&options.listen, options.mode, format).is_ok()
            {
                self.0.push(SocketInput { options: options.clone(), ..old.remove(same) });
            } else {
                new.push((index, options, format));
            }
        }

        // A new socket may need the address of a removed one.
        for mut removed in old {
            removed.task.shutdown().await;
        }

        for (index, options, format) in new {
            let socket = listener::bind(&options.listen, options.mode, format).await?;
            let input = SocketInput {
                options: options.clone(),
                format,
                address: socket.address(),
                unread: Some(socket),
                outlet: None,
                task: JoinSet::new(),
            };
            self.0.insert(index, input);
        }
        Ok(())
    }

    /// Directs each socket's records to a new outlet.
    pub fn serve(
        &mut self,
        outlet_for: impl Fn(&Listener) -> Result<Outlet, AgentError>,
    ) -> Result<(), AgentError> {
        for input in &mut self.0 {
            let outlet = Arc::new(outlet_for(&input.options)?);
            let sender = input.outlet.get_or_insert_with(|| watch::Sender::new(Arc::clone(&outlet)));
            sender.send_replace(outlet);

            if let Some(socket) = input.unread.take() {
                input.task.spawn(sockets::serve(socket, input.format, CurrentOutlet(sender.subscribe())));
            }
        }
        Ok(())
    }

    /// Lets each socket's task read what the kernel has received, and end.
    pub fn close(&mut self) {
        for input in &mut self.0 {
            input.outlet = None;
        }
    }

    pub fn addresses(&self) -> Vec<String> {
        self.0.iter().map(|input| input.address.clone()).collect()
    }
}
