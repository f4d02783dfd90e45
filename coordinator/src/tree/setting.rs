//! Per-session settings, which a client changes by writing a number to a virtual node. Such a node is in no
//! list of children, and shows each session its own setting.

use bytes::Bytes;
use loggos_protocol::ids::SessionId;
use loggos_protocol::zookeeper::{ErrorCode, Stat};

use super::Tree;

/// The longest lock-delay, which is the time for which a session's ephemeral nodes stay after the session has
/// expired. Chubby has the same limit.
const LINGER_MAX_MS: u32 = 60_000;

/// Something that a session can set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionSetting {
    /// The lock-delay: the session's ephemeral nodes stay for this many milliseconds after the session
    /// expires (see `lock_delay`).
    Linger,
    /// The id of the ensemble server in whose process the client runs, as the broker of a combined broker and
    /// coordinator does, or 0. Client and server fail together. So when that server was the leader and has
    /// fallen silent, the next leader may expire the session before its timeout.
    ///
    /// In return, the client promises to assume that its session is alive for at most three quarters of the
    /// session timeout after it has sent a successful `sync`.
    Beside,
}

impl SessionSetting {
    pub fn at(path: &str) -> Option<Self> {
        match path {
            "/zookeeper/loggos/linger" => Some(Self::Linger),
            "/zookeeper/loggos/beside" => Some(Self::Beside),
            _ => None,
        }
    }
}

impl Tree {
    /// The value of a session's setting, as the data (a decimal number) and stat that a read of the setting's
    /// virtual node returns.
    pub fn setting(&self, session: SessionId, setting: SessionSetting) -> (Bytes, Stat) {
        let number = self.sessions.get(&session).map_or(0, |session| match setting {
            SessionSetting::Linger => session.linger_ms,
            SessionSetting::Beside => session.beside.into(),
        });
        let text = number.to_string();
        let data_length = i32::try_from(text.len()).unwrap_or(i32::MAX);
        (text.into(), Stat { data_length, ..Stat::default() })
    }

    /// The id of the ensemble server in whose process the session's client runs, as the broker of a combined
    /// broker and coordinator does. 0 for any other client.
    pub fn server_beside(&self, session: SessionId) -> u16 {
        self.sessions.get(&session).map_or(0, |session| session.beside)
    }

    pub(super) fn change_setting(
        &mut self,
        session: SessionId,
        setting: SessionSetting,
        data: Option<&Bytes>,
    ) -> Result<Stat, ErrorCode> {
        let text = data.and_then(|data| std::str::from_utf8(data).ok());
        let number: u32 = text.and_then(|text| text.parse().ok()).ok_or(ErrorCode::BAD_ARGUMENTS)?;

        let known = self.sessions.get_mut(&session).ok_or(ErrorCode::SESSION_EXPIRED)?;
        match setting {
            SessionSetting::Linger if number > LINGER_MAX_MS => return Err(ErrorCode::BAD_ARGUMENTS),
            SessionSetting::Linger => known.linger_ms = number,
            SessionSetting::Beside => {
                known.beside = u16::try_from(number).map_err(|_| ErrorCode::BAD_ARGUMENTS)?
            }
        }
        Ok(self.setting(session, setting).1)
    }
}
